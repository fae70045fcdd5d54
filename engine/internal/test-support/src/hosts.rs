//! Three network namespaces on one bridge. The link between two nodes can be cut in one direction
//! or both, while clients still reach every node.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::process::{die_with_thread, run, try_run};

/// Holds the prefix of the namespaces' names, in a process that [`Hosts::rerun`] started.
pub(crate) const INSIDE: &str = "FLAREDB_TEST_HOSTS";
/// The common prefix of the namespaces of all test runs.
const FAMILY: &str = "flaredb-test-";
/// The nftables table with a host's drop rules.
const TABLE: &str = "flaredb_test";
const PEER_PORT: u16 = 7100;
const CLIENT_PORT: u16 = 7000;
/// The clients' password. Without one, a node refuses clients on other hosts.
pub const PASSWORD: &str = "open, sesame";

/// Returns a host's address in the benchmarking range of RFC 2544. Clients run on host 0.
fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, 0, if host == 0 { 254 } else { host as u8 })
}

fn relay_port(host: usize) -> u16 {
    PEER_PORT + host as u16
}

/// Three hosts, numbered from 1 as nodes are, and one for the test itself.
#[derive(Clone, Debug)]
pub struct Hosts {
    prefix: String,
}

impl Hosts {
    /// Returns the hosts, in a process that [`Self::rerun`] started.
    pub fn of_this_process() -> Option<Self> {
        std::env::var(INSIDE).ok().map(|prefix| Self { prefix })
    }

    /// Runs the calling test again on host 0 of new hosts, and returns its exit status. Returns
    /// `None` in that run, and after a [skip](crate::skip) if no namespaces can be created.
    pub fn rerun() -> Option<ExitStatus> {
        Self::rerun_on(3)
    }

    /// Like [`Self::rerun`], with `count` hosts for nodes. Only the first three can be cut off.
    pub fn rerun_on(count: usize) -> Option<ExitStatus> {
        if Self::of_this_process().is_some() {
            return None;
        }
        let owned = Owned::new(count)?;
        let mut command = owned.0.at(0, &std::env::current_exe().unwrap());
        command.args(crate::own_arguments()).env(INSIDE, &owned.0.prefix);
        die_with_thread(&mut command);
        Some(command.status().unwrap())
    }

    /// Combines the two: returns the hosts in the second run, and `None` once that has passed.
    ///
    /// # Panics
    /// If the second run fails.
    pub fn enter() -> Option<Self> {
        assert!(
            Self::rerun().is_none_or(|status| status.success()),
            "the test failed on the hosts"
        );
        Self::of_this_process()
    }

    /// Returns a command that executes a program on a host, without forking.
    pub fn at(&self, host: usize, program: &Path) -> Command {
        let mut command = Command::new("/sbin/ip");
        command.args(["netns", "exec", &self.name(host)]).arg(program);
        command
    }

    /// Returns the peer address of each node.
    pub fn peers() -> Vec<SocketAddr> {
        (1..=3).map(|host| SocketAddr::from((address(host), PEER_PORT))).collect()
    }

    /// Returns an address on host 0 for a [relay](crate::slow_links) to each node.
    pub fn relays() -> Vec<SocketAddr> {
        (1..=3).map(|host| SocketAddr::from((address(0), relay_port(host)))).collect()
    }

    /// Returns the client address of each node.
    pub fn clients() -> Vec<SocketAddr> {
        (1..=3).map(|host| SocketAddr::from((address(host), CLIENT_PORT))).collect()
    }

    /// Drops all packets from one host to another. The opposite direction is unaffected.
    pub fn cut(&self, from: usize, to: usize) {
        self.drop_packets(from, to, "");
        // A relayed connection is cut between the node that opened it and the other one's relay.
        self.drop_packets(from, 0, &format!("tcp dport {}", relay_port(to)));
        self.drop_packets(0, to, &format!("tcp sport {}", relay_port(from)));
    }

    /// Drops the packets of over 1,400 bytes between two hosts, as a link with a wrong MTU does.
    pub fn drop_large_packets(&self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            self.drop_packets(from, to, "meta length > 1400");
        }
    }

    /// Drops a fifth of the packets between a node and the other nodes, in both directions.
    pub fn lose_packets(&self, host: usize) {
        for other in (1..=3).filter(|other| *other != host) {
            for (from, to) in [(host, other), (other, host)] {
                self.drop_packets(from, to, "numgen random mod 5 == 0");
            }
        }
    }

    fn drop_packets(&self, from: usize, to: usize, filter: &str) {
        let from = address(from);
        self.nft(
            to,
            &format!(
                "add table ip {TABLE}\n\
                 add chain ip {TABLE} incoming {{ type filter hook input priority 0; }}\n\
                 add rule ip {TABLE} incoming ip saddr {from} {filter} drop\n"
            ),
        );
    }

    /// Replaces the addresses of a node's host with `network`, such as `198.18.0.9/24`.
    pub fn set_address(&self, host: usize, network: &str) {
        ip(&["-n", &self.name(host), "addr", "flush", "dev", "up0", "scope", "global"]).unwrap();
        self.add_address(host, network).unwrap();
    }

    /// Adds an address to a host. Fails for IPv6 if the kernel lacks it.
    pub fn add_address(&self, host: usize, network: &str) -> Result<(), String> {
        let (name, device) = (self.name(host), if host == 0 { "switch" } else { "up0" });
        let mut arguments = vec!["-n", &name, "addr", "add", network, "dev", device];
        arguments.extend(network.contains(':').then_some("nodad"));
        ip(&arguments)
    }

    /// Undoes every [cut](Self::cut) and all packet loss.
    pub fn heal(&self) {
        for host in 0..=3 {
            // Adding the table first avoids an error if nothing was cut.
            self.nft(host, &format!("add table ip {TABLE}\ndelete table ip {TABLE}\n"));
        }
    }

    fn name(&self, host: usize) -> String {
        format!("{}-{host}", self.prefix)
    }

    fn nft(&self, host: usize, script: &str) {
        let file = std::env::temp_dir().join(format!("{}.nft", self.name(host)));
        fs::write(&file, script).unwrap();
        let mut command = self.at(host, Path::new("/usr/sbin/nft"));
        run(command.arg("-f").arg(&file));
        fs::remove_file(&file).unwrap();
    }

    /// Creates the namespaces, a bridge on host 0, and a veth pair to each other host.
    fn create(&self, count: usize) -> Result<(), String> {
        if !Path::new("/usr/sbin/nft").exists() {
            return Err("nft is not installed".to_owned());
        }
        for host in 0..=count {
            ip(&["netns", "add", &self.name(host)])?;
        }
        let hub = self.name(0);
        ip(&["-n", &hub, "link", "set", "lo", "up"])?;
        ip(&["-n", &hub, "link", "add", "switch", "type", "bridge"])?;
        ip(&["-n", &hub, "addr", "add", &format!("{}/24", address(0)), "dev", "switch"])?;
        ip(&["-n", &hub, "link", "set", "switch", "up"])?;
        for host in 1..=count {
            let (name, cable) = (self.name(host), format!("to-{host}"));
            let peer = ["peer", "name", "up0", "netns", &name];
            ip(&[&["-n", &hub, "link", "add", &cable, "type", "veth"][..], &peer[..]].concat())?;
            ip(&["-n", &hub, "link", "set", &cable, "master", "switch", "up"])?;
            ip(&["-n", &name, "link", "set", "lo", "up"])?;
            ip(&["-n", &name, "addr", "add", &format!("{}/24", address(host)), "dev", "up0"])?;
            ip(&["-n", &name, "link", "set", "up0", "up"])?;
        }
        Ok(())
    }
}

/// Hosts that are deleted on drop, and the number of those for nodes.
struct Owned(Hosts, usize);

impl Owned {
    fn new(count: usize) -> Option<Self> {
        remove_leftovers();
        static NETWORKS: AtomicUsize = AtomicUsize::new(0);
        let network = NETWORKS.fetch_add(1, Ordering::Relaxed);
        let owned =
            Self(Hosts { prefix: format!("{FAMILY}{}-{network}", std::process::id()) }, count);
        match owned.0.create(count) {
            Ok(()) => Some(owned),
            Err(error) => {
                crate::skip(format!("cannot create network namespaces: {error}"));
                None
            }
        }
    }
}

impl Drop for Owned {
    fn drop(&mut self) {
        for host in 0..=self.1 {
            // The namespace may not have been created.
            let _ = ip(&["netns", "delete", &self.0.name(host)]);
        }
    }
}

/// Deletes the namespaces of test runs that were killed.
fn remove_leftovers() {
    let names = fs::read_dir("/run/netns").into_iter().flatten().flatten();
    for name in names.filter_map(|entry| entry.file_name().into_string().ok()) {
        let Some((pid, _)) = name.strip_prefix(FAMILY).and_then(|rest| rest.split_once('-')) else {
            continue;
        };
        if !Path::new("/proc").join(pid).exists() {
            let _ = ip(&["netns", "delete", &name]);
        }
    }
}

fn ip(arguments: &[&str]) -> Result<(), String> {
    try_run(Command::new("/sbin/ip").args(arguments)).map(drop)
}
