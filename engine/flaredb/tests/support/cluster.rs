//! Three nodes of one cluster, each a process of its own on a directory of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use engine::{GroupReport, shard_of};
use tempfile::TempDir;
use test_support::disks::Disks;
use test_support::hosts::{Hosts, PASSWORD};
use test_support::ports::addresses;
use test_support::process::Process;
use test_support::temp_dir;
use test_support::wait::wait_for;

use super::node::{PROGRAM, ask, info};
use super::resp::{Reply, slot};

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
    /// Small, so that what happens around snapshots happens in tests.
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
    /// Further lines for the first nodes.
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

    /// The text of `node.toml` for a node, numbered from 1. All are on one machine: pinned, their
    /// first cores would share one of its processors.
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
            // Who was there from the start has not heard of the others.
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

/// What a node says about a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupInfo {
    pub(crate) first_slot: u16,
    pub(crate) last_slot: u16,
    pub(crate) leader: u64,
    pub(crate) keys: u64,
}

/// A cluster of three processes.
pub(crate) struct Cluster {
    pub(crate) layout: Layout,
    /// The binary for nodes started from now on.
    pub(crate) program: PathBuf,
    // Dropped before the directory that they work in.
    nodes: Vec<Option<Process>>,
    pub(crate) hosts: Option<Hosts>,
    pub(crate) disks: Option<Disks>,
    directory: TempDir,
    starts: usize,
    /// The nodes that were killed and have not been started since.
    killed: BTreeSet<usize>,
}

impl Cluster {
    /// Starts three nodes and waits until the cluster is [settled](Self::wait_until_settled).
    pub(crate) fn start(cluster_id: &str) -> Self {
        let mut cluster = Self::prepare(cluster_id);
        cluster.start_all();
        cluster
    }

    /// Like [`Self::start`], with smaller WAL segments to zero.
    pub(crate) fn start_small(cluster_id: &str) -> Self {
        let mut cluster = Self::prepare(cluster_id);
        cluster.layout.segment_bytes = Some(4 << 20);
        cluster.start_all();
        cluster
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
            hosts: None,
            disks: None,
            directory: temp_dir(),
            nodes: vec![None, None, None],
            starts: 0,
            killed: BTreeSet::new(),
        }
    }

    /// The same, on hosts of their own if this process runs among such, and on small disks if such
    /// can be made.
    pub(crate) fn prepare_on_hosts(cluster_id: &str) -> Self {
        let mut cluster = Self::prepare(cluster_id);
        cluster.hosts = Hosts::of_this_process();
        if cluster.hosts.is_some() {
            cluster.layout.peers = Hosts::peers();
            cluster.layout.clients = Hosts::clients();
        }
        cluster.disks = Disks::mount(cluster.directory.path());
        cluster
    }

    /// Gives every node, including later joiners, a standalone port. Call it before they start.
    pub(crate) fn with_standalone(mut self) -> Self {
        self.layout.standalone = match self.hosts {
            Some(_) => self.layout.clients.iter().map(|c| SocketAddr::new(c.ip(), 6379)).collect(),
            None => addresses(self.nodes.len()),
        };
        self
    }

    /// Starts one node more, which waits to be told to take part. Returns its number.
    pub(crate) fn start_joiner(&mut self) -> usize {
        let node = self.prepare_joiner();
        self.start_node(node);
        wait_for("the new node answers", || ask(self.client(node), &["PING"]).is_ok());
        node
    }

    /// Gives one node more its addresses. Returns its number.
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

    /// Runs `flaredb admin` by way of a node. What it printed, if it went well or if it did not.
    pub(crate) fn admin(&self, by: usize, words: &str) -> Result<String, String> {
        admin(self.client(by), words)
    }

    /// Repeats [`Self::admin`] until it succeeds.
    #[track_caller]
    pub(crate) fn retry_admin(&self, by: usize, words: &str) -> String {
        wait_for(&format!("`{words}` succeeds"), || self.admin(by, words))
    }

    /// The data directory of a node.
    pub(crate) fn data(&self, node: usize) -> PathBuf {
        match &self.disks {
            Some(disks) => disks.data(node),
            None => self.directory.path().join(format!("node-{node}")),
        }
    }

    /// Where clients reach a node.
    pub(crate) fn client(&self, node: usize) -> SocketAddr {
        self.layout.clients[node - 1]
    }

    /// The standalone port of a node; see [`Self::with_standalone`].
    pub(crate) fn standalone_addr(&self, node: usize) -> SocketAddr {
        self.layout.standalone[node - 1]
    }

    /// Where peers reach a node.
    pub(crate) fn peer(&self, node: usize) -> SocketAddr {
        self.layout.peers[node - 1]
    }

    /// The command that starts a node, with its settings written.
    pub(crate) fn command(&self, node: usize) -> Command {
        let path = self.directory.path().join(format!("node-{node}.toml"));
        fs::write(&path, self.layout.toml(node, &self.data(node))).unwrap();
        let mut command = match &self.hosts {
            Some(hosts) => hosts.at(node, &self.program),
            None => Command::new(&self.program),
        };
        command.arg("start").arg("--config").arg(path);
        // What is meant for a test is no setting of the program.
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("FLAREDB_")) {
            command.env_remove(name);
        }
        command
    }

    /// Starts a node, or starts it again on the data it had.
    pub(crate) fn start_node(&mut self, node: usize) {
        let command = self.command(node);
        self.run(node, command);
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

    /// The id of the process of a node, as text.
    pub(crate) fn pid(&self, node: usize) -> String {
        self.nodes[node - 1].as_ref().unwrap().pid().to_string()
    }

    /// Forgets a process that has ended.
    pub(crate) fn forget_process(&mut self, node: usize) {
        drop(self.nodes[node - 1].take());
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node - 1].take().unwrap().kill();
        self.killed.insert(node);
    }

    /// Waits until all three nodes say that every slot has a leader that can be reached.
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
            wait_for(&format!("node {node} is connected"), || check_connected(self.client(node)));
        }
    }

    /// Waits until the nodes are [connected](Self::wait_until_connected) and agree on leaders that
    /// will not move. A new cluster starts balanced; otherwise this takes about four seconds.
    pub(crate) fn wait_until_settled(&mut self) {
        self.wait_until_connected();
        wait_for("the leaders are balanced", || {
            let mut all = Vec::new();
            for node in 1..=3 {
                all.extend(replicas(self.client(node))?);
            }
            check_leaders(&all, self.layout.cores)
        });
    }

    /// What a node says about every group; nothing if it does not answer.
    pub(crate) fn groups(&self, node: usize) -> Option<BTreeMap<u64, GroupInfo>> {
        let fields = info(self.client(node)).ok()?;
        Some(fields.iter().filter_map(|(n, v)| group_info(n, v)).collect())
    }

    /// Waits until each of the three nodes leads a group, so that the balancer of a cluster with
    /// three groups has no more work.
    pub(crate) fn wait_until_each_node_leads(&self) {
        wait_for("each node leads a group", || {
            let groups = self.groups(1).unwrap();
            (1..=3).all(|node| groups.values().any(|group| group.leader == node))
        });
    }

    /// Waits until a node leads a group, and returns the keys with this prefix that it leads.
    pub(crate) fn keys_led_by(
        &self,
        node: usize,
        prefix: &str,
    ) -> impl Iterator<Item = String> + use<> {
        let mut led = Vec::new();
        wait_for(&format!("node {node} leads a group"), || {
            let groups = self.groups(node).unwrap().into_values();
            let own = groups.filter(|group| group.leader == node as u64);
            led.extend(own.map(|group| group.first_slot..=group.last_slot));
            !led.is_empty()
        });
        let prefix = prefix.to_owned();
        let keys = (0..).map(move |number| format!("{prefix}-{number}"));
        keys.filter(move |key| led.iter().any(|slots| slots.contains(&slot(key))))
    }

    /// The node that leads most groups, and those groups.
    pub(crate) fn busiest_leader(&self) -> (usize, BTreeMap<u64, GroupInfo>) {
        let groups = self.groups(1).unwrap();
        let led = |node: usize| groups.values().filter(|g| g.leader == node as u64).count();
        let busiest = (1..=3).max_by_key(|&node| led(node)).unwrap();
        let groups = groups.into_iter();
        (busiest, groups.filter(|(_, g)| g.leader == busiest as u64).collect())
    }
}

fn replicas(at: SocketAddr) -> Result<Vec<GroupReport>, String> {
    let groups = ask(at, &["FLARE.ADMIN", "GROUPS"]).map_err(|error| format!("{at}: {error}"))?;
    Ok(groups.text().lines().filter_map(GroupReport::parse).collect())
}

fn check_connected(at: SocketAddr) -> Result<(), String> {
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
    let empty = replicas(at)?.into_iter().find(|replica| replica.last.0 == 0);
    empty.map_or(Ok(()), |replica| Err(format!("no entry: {replica:?}")))
}

/// Checks that the replicas follow established leaders, which the balancer will not move. It
/// compares the same core of each node, and acts on a difference of two groups.
fn check_leaders(replicas: &[GroupReport], cores: usize) -> Result<(), String> {
    let leaders = || replicas.iter().filter(|it| it.leads && it.established);
    for replica in replicas {
        let is_led = leaders().any(|it| (it.group, it.leader) == (replica.group, replica.leader));
        if !is_led {
            return Err(format!("no leader: {replica:?}"));
        }
    }
    // A group with fewer voters may be unable to move to the least loaded node.
    for leader in leaders().filter(|it| it.conf.voters.len() == FOUNDERS) {
        let core = shard_of(leader.group, cores);
        let on_core = || leaders().filter(move |it| shard_of(it.group, cores) == core);
        let led = |node| on_core().filter(|it| it.leader == node).count();
        if leader.conf.voters.iter().any(|voter| led(leader.leader) >= led(Some(*voter)) + 2) {
            return Err(format!("the leader has too many groups: {leader:?}"));
        }
    }
    Ok(())
}

/// Runs `flaredb admin` by way of the node at this address.
pub(crate) fn admin(at: SocketAddr, words: &str) -> Result<String, String> {
    let mut all = vec!["admin", "--at"];
    let at = at.to_string();
    all.push(&at);
    all.extend(words.split(' '));
    flaredb(&all)
}

/// Runs the program to its end. What it printed, if it went well or if it did not.
pub(crate) fn flaredb(words: &[&str]) -> Result<String, String> {
    let output = Command::new(PROGRAM).args(words).env_remove("FLAREDB_PASSWORD").output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    if output.status.success() { Ok(out) } else { Err(format!("{out}{err}")) }
}

/// Whether a node says that every slot has a leader that can be reached.
pub(crate) fn is_ready(client: SocketAddr) -> bool {
    let reply = ask(client, &["CLUSTER", "INFO"]);
    matches!(reply, Ok(Reply::Text(text)) if text.contains("cluster_state:ok"))
}

/// `group3` and `slots=0-99,leader=2,core=0,keys=7` as a number and what it says.
fn group_info(name: &str, value: &str) -> Option<(u64, GroupInfo)> {
    let number = name.strip_prefix("group")?.parse().ok()?;
    let field = |wanted: &str| {
        let pairs = value.split(',').filter_map(|pair| pair.split_once('='));
        pairs.clone().find(|(n, _)| *n == wanted).map(|(_, v)| v)
    };
    let (first, last) = field("slots")?.split_once('-')?;
    Some((
        number,
        GroupInfo {
            first_slot: first.parse().ok()?,
            last_slot: last.parse().ok()?,
            leader: field("leader")?.parse().ok()?,
            keys: field("keys")?.parse().ok()?,
        },
    ))
}
