//! A cluster of `flaredb` processes, three by default, each with its own data directory.

pub(crate) mod groups;
mod settings;

use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use engine::Engine;
use flaredb::config::Config;
use tempfile::TempDir;
use test_support::disks::{Disk, Disks};
use test_support::hosts::{Hosts, PASSWORD};
use test_support::ports::addresses;
use test_support::process::Process;
use test_support::resp::{Reply, ask};
use test_support::temp_dir;
use test_support::wait::wait_for;

use self::groups::check_leaders;
use super::node::{PROGRAM, info_number, wait_until_up};
use super::tools::{admin, without_settings};

/// The number of nodes that a cluster usually begins with.
const FOUNDERS: usize = 3;

/// The settings of a cluster under test.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(crate) cluster_id: String,
    pub(crate) cores: usize,
    /// Zero leaves the setting out.
    pub(crate) groups: usize,
    pub(crate) replicas: usize,
    /// Small by default, so that tests take and transfer snapshots.
    pub(crate) snapshot_log_bytes: u64,
    /// The size of a WAL segment; `None` for the default.
    pub(crate) segment_bytes: Option<u64>,
    /// The WAL sync method. With `auto`, a node benchmarks its disk at its first start.
    pub(crate) log_sync: &'static str,
    pub(crate) read_leases: bool,
    pub(crate) connections_max: Option<u64>,
    pub(crate) peers: Vec<SocketAddr>,
    pub(crate) clients: Vec<SocketAddr>,
    /// The standalone ports; empty for none.
    pub(crate) standalone: Vec<SocketAddr>,
    /// The number of nodes that the cluster begins with.
    pub(crate) founders: usize,
    /// Extra lines of TOML for each node.
    pub(crate) settings: Vec<String>,
}

impl Layout {
    /// Three nodes with one core and six groups.
    pub(crate) fn new(cluster_id: &str) -> Self {
        let mut addresses = addresses(6);
        let clients = addresses.split_off(3);
        Self {
            cluster_id: cluster_id.to_owned(),
            cores: 1,
            groups: 6,
            replicas: 3,
            snapshot_log_bytes: 64 << 10,
            // The least that allows entries of full size. Each node zeroes four segments at first.
            segment_bytes: Some(16 << 20),
            log_sync: "dsync",
            read_leases: false,
            connections_max: None,
            peers: addresses,
            clients,
            standalone: Vec::new(),
            founders: FOUNDERS,
            settings: Vec::new(),
        }
    }

    /// Returns `node.toml` for a node, numbered from 1. Pinning is off, or the first cores of all
    /// nodes would share one CPU.
    pub(crate) fn toml(&self, node: usize, data: &Path) -> String {
        let Self { cluster_id, cores, groups, replicas, snapshot_log_bytes, log_sync, .. } = self;
        let mut text = format!(
            "node = {node}\ncluster = \"{cluster_id}\"\ndata = \"{}\"\ncores = {cores}\n\
             pin = false\nreplicas = {replicas}\n\
             snapshot_log_bytes = {snapshot_log_bytes}\nlog_sync = \"{log_sync}\"\n",
            data.display()
        );
        if *groups > 0 {
            text.push_str(&format!("groups = {groups}\n"));
        }
        if self.clients.iter().any(|client| !client.ip().is_loopback()) {
            text.push_str(&format!("password = \"{PASSWORD}\"\n"));
        }
        if let Some(addr) = self.standalone.get(node - 1) {
            text.push_str(&format!("standalone = \"{addr}\"\n"));
        }
        text.extend(self.settings.get(node - 1).cloned());
        if self.read_leases {
            text.push_str("read_leases = true\n");
        }
        if let Some(bytes) = self.segment_bytes {
            text.push_str(&format!("segment_bytes = {bytes}\n"));
        }
        if let Some(connections) = self.connections_max {
            text.push_str(&format!("limits.connections_max = {connections}\n"));
        }
        if node > self.founders {
            text.push_str("join = true\n");
        }
        for (place, (peer, client)) in self.peers.iter().zip(&self.clients).enumerate() {
            let id = place + 1;
            // A node's file lists only the initial nodes and the node itself.
            if id > self.founders && id != node {
                continue;
            }
            text.push_str(&format!(
                "\n[[nodes]]\nid = {id}\npeer = \"{peer}\"\nclient = \"{client}\"\n"
            ));
        }
        text
    }
}

/// A cluster of three processes.
pub(crate) struct Cluster {
    pub(crate) layout: Layout,
    /// The binary for nodes started from now on.
    pub(crate) program: PathBuf,
    /// Whether nodes started from now on keep the defaults of the autopilot and of repair.
    pub(crate) is_self_healing: bool,
    // Dropped before the directory that they work in.
    nodes: Vec<Option<Process>>,
    pub(crate) hosts: Option<Hosts>,
    pub(crate) disks: Option<Disks>,
    /// The mount point of a shared disk, and the first node on it.
    shared_disk: Option<(PathBuf, usize)>,
    directory: TempDir,
    starts: usize,
    /// The nodes that were killed and have not been started since.
    killed: BTreeSet<usize>,
}

impl Cluster {
    /// Starts three nodes and waits until the cluster is [settled](Self::wait_until_settled).
    pub(crate) fn start(cluster_id: &str) -> Self {
        Self::prepare(cluster_id).started()
    }

    /// Like [`Self::start`], with smaller WAL segments to zero.
    pub(crate) fn start_small(cluster_id: &str) -> Self {
        Self::prepare_small(cluster_id).started()
    }

    /// Like [`Self::start`], with standalone ports.
    pub(crate) fn start_standalone(cluster_id: &str) -> Self {
        Self::prepare(cluster_id).with_standalone().started()
    }

    /// Starts a cluster of one node with two groups, whose cluster port redirects nothing.
    pub(crate) fn start_single(cluster_id: &str) -> Self {
        let mut cluster =
            Self::prepare(cluster_id).with_standalone().with_groups(2).with_one_node();
        cluster.start_node(1);
        wait_for("the node is ready", || is_ready(cluster.client(1)));
        cluster
    }

    /// Returns the cluster after [`Self::start_all`].
    pub(crate) fn started(mut self) -> Self {
        self.start_all();
        self
    }

    /// Starts every node and waits until the cluster is [settled](Self::wait_until_settled).
    pub(crate) fn start_all(&mut self) {
        for node in 1..=3 {
            self.start_node(node);
        }
        self.wait_until_settled();
    }

    /// Starts every node on its existing data and waits until every slot is led, but not for the
    /// balancer.
    pub(crate) fn restart_all(&mut self) {
        (1..=3).for_each(|node| self.start_node(node));
        self.wait_until_ready();
    }

    /// Directories and settings for three nodes, none of which runs yet.
    pub(crate) fn prepare(cluster_id: &str) -> Self {
        Self {
            layout: Layout::new(cluster_id),
            program: PROGRAM.into(),
            is_self_healing: false,
            hosts: None,
            disks: None,
            shared_disk: None,
            directory: temp_dir(),
            nodes: vec![None, None, None],
            starts: 0,
            killed: BTreeSet::new(),
        }
    }

    /// Like [`Self::prepare`], with smaller WAL segments to zero.
    pub(crate) fn prepare_small(cluster_id: &str) -> Self {
        let mut cluster = Self::prepare(cluster_id);
        cluster.layout.segment_bytes = Some(4 << 20);
        cluster
    }

    pub(crate) fn with_groups(mut self, groups: usize) -> Self {
        self.layout.groups = groups;
        self
    }

    pub(crate) fn with_one_node(mut self) -> Self {
        self.layout.peers.truncate(1);
        self.layout.replicas = 1;
        self
    }

    /// Puts each node in its own network namespace, if the test runs under [`Hosts::rerun`].
    pub(crate) fn with_hosts(mut self) -> Self {
        self.hosts = Hosts::of_this_process();
        if self.hosts.is_some() {
            (self.layout.peers, self.layout.clients) = (Hosts::peers(), Hosts::clients());
        }
        self
    }

    /// Gives each node a small disk, if one can be mounted.
    pub(crate) fn with_disks(mut self) -> Self {
        self.disks = Disks::mount(self.directory.path());
        self
    }

    /// Puts the data of the nodes from `first` on onto one disk.
    pub(crate) fn with_shared_disk(mut self, disk: &Disk, first: usize) -> Self {
        self.shared_disk = Some((disk.path().to_owned(), first));
        self
    }

    /// Gives every node, including later joiners, a standalone port. Call it before they start.
    pub(crate) fn with_standalone(mut self) -> Self {
        self.layout.standalone = match self.hosts {
            Some(_) => self.layout.clients.iter().map(|c| SocketAddr::new(c.ip(), 6379)).collect(),
            None => addresses(self.nodes.len()),
        };
        self
    }

    /// Starts another node, which waits to be added. Returns its number.
    pub(crate) fn start_joiner(&mut self) -> usize {
        let node = self.prepare_joiner();
        self.start_node(node);
        wait_until_up(self.client(node));
        node
    }

    /// Reserves the addresses of another node. Returns its number.
    pub(crate) fn prepare_joiner(&mut self) -> usize {
        let addresses = addresses(3);
        self.layout.peers.push(addresses[0]);
        self.layout.clients.push(addresses[1]);
        if !self.layout.standalone.is_empty() {
            self.layout.standalone.push(addresses[2]);
        }
        self.nodes.push(None);
        self.nodes.len()
    }

    /// Runs [`admin`] through a node.
    pub(crate) fn admin(&self, by: usize, words: &str) -> Result<String, String> {
        admin(self.client(by), words)
    }

    /// Repeats [`Self::admin`] until it succeeds.
    #[track_caller]
    pub(crate) fn retry_admin(&self, by: usize, words: &str) -> String {
        wait_for(&format!("`{words}` succeeds"), || self.admin(by, words))
    }

    /// Returns the `admin` command that adds a node.
    pub(crate) fn add_command(&self, node: usize) -> String {
        format!("node add {node} --peer {} --client {}", self.peer(node), self.client(node))
    }

    /// Starts another node and adds it to the cluster. Returns its number.
    pub(crate) fn add_node(&mut self) -> usize {
        let node = self.start_joiner();
        self.admin(1, &self.add_command(node)).unwrap();
        node
    }

    /// Returns the sum of an INFO field over the first three nodes.
    pub(crate) fn total(&self, field: &str) -> u64 {
        (1..=3).map(|node| info_number(self.client(node), field)).sum()
    }

    /// Fills `disk` once each WAL has a spare segment beside its reserve. A WAL without a reserve
    /// would refuse even the first write.
    pub(crate) fn fill_disk(&self, disk: &Disk) {
        let has_spares = |node| info_number(self.client(node), "wal_spares") >= 2;
        wait_for("each node has spare segments", || (1..=3).all(has_spares));
        disk.fill();
    }

    /// Runs a CONFIG SET, which must succeed.
    pub(crate) fn configure(&self, node: usize, name: &str, value: impl ToString) {
        let reply = ask(self.client(node), &["CONFIG", "SET", name, &value.to_string()]);
        assert_eq!(reply.unwrap().text(), "OK");
    }

    /// The data directory of a node.
    pub(crate) fn data(&self, node: usize) -> PathBuf {
        match (&self.disks, &self.shared_disk) {
            (Some(disks), _) => disks.data(node),
            (_, Some((disk, first))) if node >= *first => disk.join(format!("node-{node}")),
            _ => self.directory.path().join(format!("node-{node}")),
        }
    }

    /// The cluster port of a node.
    pub(crate) fn client(&self, node: usize) -> SocketAddr {
        self.layout.clients[node - 1]
    }

    /// The standalone port of a node; see [`Self::with_standalone`].
    pub(crate) fn standalone_addr(&self, node: usize) -> SocketAddr {
        self.layout.standalone[node - 1]
    }

    /// The peer address of a node.
    pub(crate) fn peer(&self, node: usize) -> SocketAddr {
        self.layout.peers[node - 1]
    }

    /// Writes a node's configuration, and returns the command that starts it.
    pub(crate) fn command(&self, node: usize) -> Command {
        let path = self.directory.path().join(format!("node-{node}.toml"));
        let toml = self.layout.toml(node, &self.data(node));
        fs::write(&path, self.further_settings(&toml) + &toml).unwrap();
        let mut command = match &self.hosts {
            Some(hosts) => hosts.at(node, &self.program),
            None => Command::new(&self.program),
        };
        command.arg("start").arg("--config").arg(path);
        without_settings(command)
    }

    /// Starts a node, or starts it again on the data it had.
    pub(crate) fn start_node(&mut self, node: usize) {
        self.start_with(node, &[]);
    }

    /// Like [`Self::start_node`], with further flags.
    pub(crate) fn start_with(&mut self, node: usize, flags: &[&str]) {
        let mut start = self.command(node);
        start.args(flags);
        self.run(node, start);
    }

    /// Starts a node in this process that announces command version 1.
    pub(crate) fn start_old_version(&self, node: usize) -> Engine {
        let config = Config::from_toml(&[&self.layout.toml(node, &self.data(node))]).unwrap();
        let (server, mut older) = (flaredb::Server::new(config.settings()), config.engine());
        older.command_version = 1;
        let machine = move |group| Box::new(server.state_machine(group, config.cluster_id())) as _;
        Engine::builder(older).state_machine(machine).start().unwrap()
    }

    /// Runs a command as a node.
    pub(crate) fn run(&mut self, node: usize, command: Command) {
        // The kernel tears down the io_uring of a killed process later. Until then its listener
        // accepts connections, which a test would take for those of the new process.
        if self.killed.remove(&node) {
            wait_for("the listener of the killed node closes", || {
                TcpStream::connect_timeout(&self.client(node), Duration::from_secs(1)).is_err()
            });
        }
        self.starts += 1;
        let log = format!("node-{node}-{}.log", self.starts);
        let log = self.directory.path().join(log);
        self.nodes[node - 1] = Some(Process::spawn(command, &log));
    }

    /// The process of a node.
    pub(crate) fn process(&mut self, node: usize) -> &mut Process {
        self.nodes[node - 1].as_mut().unwrap()
    }

    pub(crate) fn pid(&self, node: usize) -> u32 {
        self.nodes[node - 1].as_ref().unwrap().pid()
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node - 1].take().unwrap().kill();
        self.killed.insert(node);
    }

    /// Kills the first three nodes.
    pub(crate) fn kill_all(&mut self) {
        (1..=3).for_each(|node| self.kill(node));
    }

    /// Kills a node and deletes its data.
    pub(crate) fn wipe(&mut self, node: usize) {
        self.kill(node);
        fs::remove_dir_all(self.data(node)).unwrap();
    }

    /// Waits until all three nodes report a reachable leader for every slot.
    pub(crate) fn wait_until_ready(&mut self) {
        wait_for("every slot is led", || {
            (1..=3).all(|node| {
                let process = self.process(node);
                assert!(process.is_running(), "node {node}: {}", process.output());
                is_ready(self.client(node))
            })
        });
    }

    /// Waits until the cluster is ready, every node knows the command versions of its peers and has
    /// confirmed its users, and every replica has the first entry, without which a new group
    /// survives no failure.
    pub(crate) fn wait_until_connected(&mut self) {
        self.wait_until_ready();
        for node in 1..=3 {
            wait_for(&format!("node {node} is connected"), || check_connected(self, node));
        }
    }

    /// Waits until the nodes are [connected](Self::wait_until_connected) and agree on leaders that
    /// will not move. A new cluster starts balanced; otherwise this takes about four seconds.
    pub(crate) fn wait_until_settled(&mut self) {
        self.wait_until_connected();
        wait_for("the leaders are balanced", || {
            let mut all = Vec::new();
            for node in 1..=3 {
                all.extend(self.replicas(node)?);
            }
            check_leaders(&all, self.layout.cores)
        });
    }
}

fn check_connected(cluster: &Cluster, node: usize) -> Result<(), String> {
    let at = cluster.client(node);
    let call = |words: &[&str]| ask(at, words).map_err(|error| format!("{at}: {error}"));
    // The handshake carries the peer's command version.
    let nodes = call(&["CLUSTER", "NODES"])?;
    if nodes.text().contains("disconnected") {
        return Err(format!("{at}: {nodes:?}"));
    }
    // A release without users replies with another error.
    match call(&["ACL", "USERS"])? {
        Reply::Error(text) if text.starts_with("CLUSTERDOWN") => return Err(text),
        _ => {}
    }
    let empty = cluster.replicas(node)?.into_iter().find(|replica| replica.last.0 == 0);
    empty.map_or(Ok(()), |replica| Err(format!("no entry: {replica:?}")))
}

/// Returns whether a node reports a reachable leader for every slot.
pub(crate) fn is_ready(client: SocketAddr) -> bool {
    let reply = ask(client, &["CLUSTER", "INFO"]);
    matches!(reply, Ok(Reply::Text(text)) if text.contains("cluster_state:ok"))
}
