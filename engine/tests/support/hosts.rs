//! Three hosts of their own on one switch: network namespaces, where the way between two nodes can
//! be cut in one direction or both while clients still reach everybody.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

/// In the environment of whoever runs inside: how the hosts are called.
const INSIDE: &str = "FLAREDB_TEST_HOSTS";
/// What the namespaces of all test runs are called.
const FAMILY: &str = "flaredb-test-";
/// The table of a host that holds what it does not hear.
const TABLE: &str = "flaredb_test";
/// Where peers and clients reach a node on its host.
const PEER_PORT: u16 = 7100;
const CLIENT_PORT: u16 = 7000;
/// Of the clients: without one a node serves nobody from another host.
pub(crate) const PASSWORD: &str = "open, sesame";

/// The address of a host in a network that is set aside for tests of devices (RFC 2544): nothing
/// else is there, and no way leads out of it. Host 0 is where the clients are.
fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, 0, if host == 0 { 254 } else { host as u8 })
}

/// Three hosts, numbered from 1 as nodes are, and one for the test itself.
#[derive(Clone, Debug)]
pub(crate) struct Hosts {
    prefix: String,
}

impl Hosts {
    /// The hosts that this process was started among, if it was.
    pub(crate) fn of_this_process() -> Option<Self> {
        std::env::var(INSIDE).ok().map(|prefix| Self { prefix })
    }

    /// Runs this test once more, among hosts made for it, and says how it ended. Nothing if it is
    /// there already, or if no hosts can be made; then it says why.
    pub(crate) fn rerun() -> Option<ExitStatus> {
        if Self::of_this_process().is_some() {
            return None;
        }
        let made = Made::new()?;
        let mut command = made.0.at(0, &std::env::current_exe().unwrap());
        command.args(test_support::own_arguments()).env(INSIDE, &made.0.prefix);
        // SAFETY: between fork and exec only this one system call is made.
        unsafe {
            command.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) {
                0 => Ok(()),
                _ => Err(std::io::Error::last_os_error()),
            });
        }
        Some(command.status().unwrap())
    }

    /// A command that runs a program on a host, as the same process.
    pub(crate) fn at(&self, host: usize, program: &Path) -> Command {
        let mut command = Command::new("/sbin/ip");
        command.args(["netns", "exec", &self.name(host)]).arg(program);
        command
    }

    /// Where peers reach each node.
    pub(crate) fn peers() -> Vec<SocketAddr> {
        (1..=3).map(|host| SocketAddr::from((address(host), PEER_PORT))).collect()
    }

    /// Where clients reach each node.
    pub(crate) fn clients() -> Vec<SocketAddr> {
        (1..=3).map(|host| SocketAddr::from((address(host), CLIENT_PORT))).collect()
    }

    /// From now on nothing that a host sends reaches the other; the way back is another way.
    pub(crate) fn cut(&self, from: usize, to: usize) {
        let from = address(from);
        self.nft(
            to,
            &format!(
                "add table ip {TABLE}\n\
                 add chain ip {TABLE} heard {{ type filter hook input priority 0; }}\n\
                 add rule ip {TABLE} heard ip saddr {from} drop\n"
            ),
        );
    }

    /// Replaces the addresses of a node's host with `network`, such as `198.18.0.9/24`.
    pub(crate) fn set_address(&self, host: usize, network: &str) {
        ip(&["-n", &self.name(host), "addr", "flush", "dev", "up0", "scope", "global"]).unwrap();
        self.add_address(host, network).unwrap();
    }

    /// Adds an address to a host. Fails for IPv6 if the kernel lacks it.
    pub(crate) fn add_address(&self, host: usize, network: &str) -> Result<(), String> {
        let (name, device) = (self.name(host), if host == 0 { "switch" } else { "up0" });
        let mut arguments = vec!["-n", &name, "addr", "add", network, "dev", device];
        arguments.extend(network.contains(':').then_some("nodad"));
        ip(&arguments)
    }

    /// Everybody hears everybody again.
    pub(crate) fn heal(&self) {
        for host in 1..=3 {
            // Adding first makes it no error if nothing was cut.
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
        let output = command.arg("-f").arg(&file).output().unwrap();
        fs::remove_file(&file).unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "nft on host {host}: {said}");
    }

    /// Makes namespaces, a bridge in the one of the clients, and a cable to each of the others.
    fn make(&self) -> Result<(), String> {
        if !Path::new("/usr/sbin/nft").exists() {
            return Err("nft is not there".to_owned());
        }
        for host in 0..=3 {
            ip(&["netns", "add", &self.name(host)])?;
        }
        let hub = self.name(0);
        ip(&["-n", &hub, "link", "set", "lo", "up"])?;
        ip(&["-n", &hub, "link", "add", "switch", "type", "bridge"])?;
        ip(&["-n", &hub, "addr", "add", &format!("{}/24", address(0)), "dev", "switch"])?;
        ip(&["-n", &hub, "link", "set", "switch", "up"])?;
        for host in 1..=3 {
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

/// Hosts that are taken down again at the end.
struct Made(Hosts);

impl Made {
    fn new() -> Option<Self> {
        remove_leftovers();
        static NETWORKS: AtomicUsize = AtomicUsize::new(0);
        let network = NETWORKS.fetch_add(1, Ordering::Relaxed);
        let made = Self(Hosts { prefix: format!("{FAMILY}{}-{network}", std::process::id()) });
        match made.0.make() {
            Ok(()) => Some(made),
            Err(why) => {
                test_support::skip(format!("cannot create network namespaces: {why}"));
                None
            }
        }
    }
}

impl Drop for Made {
    fn drop(&mut self) {
        for host in 0..=3 {
            // It may not have come to be.
            let _ = ip(&["netns", "delete", &self.0.name(host)]);
        }
    }
}

/// Takes down what a run that was killed has left behind.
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

/// Runs `ip`.
fn ip(arguments: &[&str]) -> Result<(), String> {
    let mut command = Command::new("/sbin/ip");
    let output = command.args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("/sbin/ip: {error}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    let failed = || format!("ip {}: {}", arguments.join(" "), said.trim());
    output.status.success().then_some(()).ok_or_else(failed)
}
