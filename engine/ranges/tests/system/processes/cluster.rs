//! Processes of the example, with a delay between them. Each is a copy of the test's binary.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{env, fs, thread};

use ranges::Status;
use tempfile::TempDir;
use test_support::hosts::Hosts;
use test_support::ports::{address, addresses};
use test_support::process::{Process, peak_bytes};
use test_support::settings::scaled;
use test_support::slow_links::SlowLinks;
use test_support::wait::wait_for;

use super::connection::Connection;

/// The path of the configuration, in a node's process.
const CONFIG_VARIABLE: &str = "RANGE_STORE_CONFIG";
const NODES_MAX: usize = 5;
const ROUND_TRIP: Duration = Duration::from_millis(2);
const HOSTS_ROUND_TRIP: Duration = Duration::from_millis(10);

/// Every test calls this first. In a node's process, it never returns.
pub(super) fn serve_if_node() {
    if let Ok(path) = env::var(CONFIG_VARIABLE) {
        panic!("the node has stopped: {:?}", super::range_store::run(&path));
    }
}

/// Waits until no other test puts load on a cluster. The load of one occupies two CPUs, and every
/// request must succeed.
pub(super) fn take_turn() -> MutexGuard<'static, ()> {
    static LOAD: Mutex<()> = Mutex::new(());
    LOAD.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Node {
    process: Process,
    client: SocketAddr,
    admin: SocketAddr,
}

pub(super) struct Cluster {
    nodes: BTreeMap<usize, Node>,
    founders: usize,
    /// Further lines of the table `[ranges]`.
    settings: String,
    peers: Vec<SocketAddr>,
    links: SlowLinks,
    /// `None` on loopback.
    hosts: Option<Hosts>,
    dir: TempDir,
}

impl Cluster {
    pub(super) fn start(founders: usize, settings: String) -> Self {
        Self::start_program(None, founders, settings)
    }

    /// Like [`Cluster::start`], with another build of the example if `program` is set.
    pub(super) fn start_program(program: Option<&Path>, founders: usize, settings: String) -> Self {
        let (peers, dir) = (addresses(NODES_MAX), test_support::temp_dir());
        let (links, nodes) = (SlowLinks::with_round_trip(&peers, ROUND_TRIP), BTreeMap::new());
        Self { nodes, founders, settings, peers, links, hosts: None, dir }.bootstrap(program)
    }

    /// Starts a node on each host, behind links of 100 Mbit/s.
    pub(super) fn start_on(hosts: &Hosts, settings: String) -> Self {
        let (peers, dir) = (Hosts::relays(), test_support::temp_dir());
        let links = SlowLinks::in_front_of(Hosts::peers(), &peers, HOSTS_ROUND_TRIP);
        links.limit_rate();
        let (nodes, hosts) = (BTreeMap::new(), Some(hosts.clone()));
        Self { nodes, founders: peers.len(), settings, peers, links, hosts, dir }.bootstrap(None)
    }

    fn bootstrap(mut self, program: Option<&Path>) -> Self {
        (1..=self.founders).for_each(|id| self.spawn(id, program));
        (1..=self.founders).for_each(|id| self.wait_for_start(id));
        self.wait_until_healthy();
        self
    }

    /// Starts a further node, adds it to the cluster, and returns its client address.
    pub(super) fn add(&mut self, id: usize) -> SocketAddr {
        self.spawn(id, None);
        self.wait_for_start(id);
        self.admin(&format!("add {id} {}", self.peers[id - 1])).unwrap();
        self.nodes[&id].client
    }

    /// Starts a node that was killed, and returns its new client address.
    pub(super) fn restart(&mut self, id: usize, program: Option<&Path>) -> SocketAddr {
        self.spawn(id, program);
        self.wait_for_start(id);
        self.nodes[&id].client
    }

    fn spawn(&mut self, id: usize, program: Option<&Path>) {
        let [client, admin] = [address(), address()].map(|local| match self.hosts {
            Some(_) => SocketAddr::new(Hosts::clients()[id - 1].ip(), local.port()),
            None => local,
        });
        let data = self.data_dir(id);
        let peers = (1..=id.max(self.founders)).zip(&self.peers);
        let peers = Vec::from_iter(peers.map(|(id, peer)| format!("{id} = '{peer}'"))).join(", ");
        let (listen, join) = (self.links.targets()[id - 1], id > self.founders);
        let (insecure, secret) = match self.hosts {
            Some(_) => ("insecure_clients = true", self.secret_setting()),
            None => ("", String::new()),
        };
        let config = format!(
            "client_address = '{client}'
            admin_address = '{admin}'
            {insecure}
            [ranges]
            {secret}
            node = {id}
            data = {data:?}
            nodes = {{ {peers} }}
            listen = '{listen}'
            join = {join}
            {}",
            self.settings
        );
        let path = data.with_extension("toml");
        fs::write(&path, config).unwrap();
        let executable = program.map_or_else(|| env::current_exe().unwrap(), Path::to_owned);
        let mut command = match &self.hosts {
            Some(hosts) => hosts.at(id, &executable),
            None => Command::new(executable),
        };
        match program {
            Some(_) => command.arg(path),
            None => command.args(test_support::own_arguments()).env(CONFIG_VARIABLE, path),
        };
        command.env("NO_COLOR", "1");
        command.env("RUST_LOG", env::var("RUST_LOG").as_deref().unwrap_or("info"));
        let process =
            Process::spawn(command, &data.with_extension(format!("{}.log", client.port())));
        self.nodes.insert(id, Node { process, client, admin });
    }

    fn secret_setting(&self) -> String {
        let path = self.dir.path().join("cluster.secret");
        if !path.exists() {
            fs::write(&path, "0123456789abcdef".repeat(4)).unwrap();
        }
        format!("cluster_secret_file = {path:?}")
    }

    pub(super) fn data_dir(&self, id: usize) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    fn wait_for_start(&mut self, id: usize) {
        self.nodes.get_mut(&id).unwrap().process.wait_for_output("serving clients");
    }

    /// Sends SIGKILL, and returns the node's client address.
    pub(super) fn kill(&mut self, id: usize) -> SocketAddr {
        let mut node = self.nodes.remove(&id).unwrap();
        node.process.kill();
        node.client
    }

    /// Stops a node's process for some time.
    pub(super) fn pause(&mut self, id: usize, duration: Duration) {
        let process = &mut self.nodes.get_mut(&id).unwrap().process;
        process.pause();
        thread::sleep(duration);
        process.resume();
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.nodes.values().map(|node| node.process.pid()).collect()
    }

    /// Returns the client addresses of the running nodes.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.values().map(|node| node.client).collect()
    }

    /// Returns the peak resident memory of each running node since its start.
    pub(super) fn peak_bytes(&self) -> BTreeMap<usize, u64> {
        self.nodes.iter().map(|(id, node)| (*id, peak_bytes(node.process.pid()))).collect()
    }

    /// Sends a command to the admin port of the first running node.
    pub(super) fn admin(&self, request: &str) -> Result<Vec<u8>, String> {
        Connection::open(self.nodes.values().next().unwrap().admin).call(request)
    }

    /// Returns the sum of a metric without labels over the running nodes.
    pub(super) fn metric(&self, name: &str) -> u64 {
        let prefix = format!("range_store_{name} ");
        let of_node = |node: &Node| {
            let mut stream = test_support::connect(node.admin);
            stream.write_all(b"metrics\n").unwrap();
            let lines = BufReader::new(stream).lines().map(Result::unwrap);
            let value = |line: String| line.strip_prefix(&prefix)?.parse::<u64>().ok();
            lines.take_while(|line| line != "ok").find_map(value).unwrap()
        };
        self.nodes.values().map(of_node).sum()
    }

    pub(super) fn status(&self) -> Status {
        serde_json::from_slice(&self.admin("status").unwrap()).unwrap()
    }

    /// Waits until every range can lose a node. A node that falls behind during a split lacks the
    /// new range until the autopilot has rebuilt its replica.
    #[track_caller]
    pub(super) fn wait_until_healthy(&self) {
        self.wait_until("the cluster is healthy", |status| status.warnings.is_empty());
    }

    /// Waits for a status that `accepts`, in which every range has a leader.
    #[track_caller]
    pub(super) fn wait_until(&self, what: &str, accepts: impl Fn(&Status) -> bool) -> Status {
        wait_for(what, || {
            let status = self.status();
            if status.ranges.iter().all(|range| range.leader.is_some()) && accepts(&status) {
                return Ok(status);
            }
            // A status costs a read of every range.
            thread::sleep(Duration::from_millis(scaled(200).min(2000)));
            Err(status.to_string())
        })
    }
}
