//! A cluster in one process, for the tests of embedders.

mod delay_line;
mod network;

use std::collections::BTreeMap;
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use raft_core::{GroupId, NodeId};

use self::network::Network;
use super::builder::EngineBuilder;
use super::client::Client;
use super::engine::Engine;
use crate::api::admin_step::AdminStep;
use crate::api::config::EngineConfig;
use crate::api::report::GroupReport;
use crate::api::view::{GroupSpec, NodeSpec};
use crate::host::sync_delay::SyncDelays;

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// How long the groups of a new cluster may take to elect leaders and reach their voters.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The replicas of one group, by node.
type Reports = BTreeMap<NodeId, GroupReport>;

/// Whether some voter of a new group has yet to store the first entry of a leader. It is false for
/// a group with an absent or stopped voter, which a test may have set up on purpose.
fn awaits_first_entry(reports: &Reports) -> bool {
    let is_incomplete = |report: &GroupReport| {
        report.stopped || report.conf.voters.iter().any(|voter| !reports.contains_key(voter))
    };
    let has_replicated = |report: &GroupReport| {
        report.established && report.peers.iter().all(|peer| peer.matched >= report.commit)
    };
    !reports.values().any(|report| is_incomplete(report) || has_replicated(report))
}

/// Real nodes in one process, with real files and loopback sockets, that a test can kill and
/// partition. Peer TLS is not supported. `docs/GUIDE.md` has an example.
///
/// Dropping it kills the nodes, and leaves their directories.
pub struct TestCluster {
    engines: BTreeMap<NodeId, Engine>,
    network: Network,
    sync_delays: SyncDelays,
    founders: Vec<NodeId>,
    groups: u64,
    dir: PathBuf,
    build: Box<dyn Fn(EngineConfig) -> EngineBuilder + Send + Sync>,
}

impl TestCluster {
    /// Starts nodes `1..=nodes` under `dir`, each with a replica of groups `1..=groups`.
    ///
    /// `build` is called at every start of a node. It gets a configuration with one unpinned shard
    /// and small WAL segments, and may change all but the node's ID, directory and peer addresses.
    ///
    /// If no node has a directory yet, it waits until every replica has an entry of its leader.
    /// Only then does a group survive the loss of any minority; see
    /// [`ReplicaFault::CannotVote`](crate::ReplicaFault::CannotVote).
    ///
    /// # Errors
    /// If a node fails to start, or that wait takes over two minutes.
    pub fn new(
        dir: impl Into<PathBuf>,
        nodes: u64,
        groups: u64,
        build: impl Fn(EngineConfig) -> EngineBuilder + Send + Sync + 'static,
    ) -> Result<Self> {
        let mut cluster = Self {
            engines: BTreeMap::new(),
            network: Network::default(),
            sync_delays: SyncDelays::default(),
            founders: (1..=nodes).map(NodeId).collect(),
            groups,
            dir: dir.into(),
            build: Box::new(build),
        };
        let is_new = cluster.founders.iter().all(|node| !cluster.data_dir(*node).exists());
        (1..=nodes).try_for_each(|node| cluster.start(NodeId(node)))?;
        if is_new {
            cluster.wait_for_first_entries()?;
        }
        Ok(cluster)
    }

    fn wait_for_first_entries(&self) -> Result {
        let started = Instant::now();
        let mut waiting = Vec::from_iter(self.reports().into_keys());
        loop {
            let reports = self.reports();
            waiting.retain(|group| reports.get(group).is_some_and(awaits_first_entry));
            let Some(group) = waiting.first() else { return Ok(()) };
            if started.elapsed() > FOUNDING_TIMEOUT {
                let error = format!(
                    "failed to start a test cluster: no leader of group {group} has reached all \
                     its voters within {FOUNDING_TIMEOUT:?}; see the nodes' log output"
                );
                return Err(error.into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the status of the replicas on all shards that run.
    fn reports(&self) -> BTreeMap<GroupId, Reports> {
        let mut groups: BTreeMap<GroupId, Reports> = BTreeMap::new();
        for (node, engine) in &self.engines {
            // Consecutive group numbers belong to different shards.
            for number in 1..=engine.view().shards().len() as u64 {
                let shard = engine.client().admin_step(GroupId(number), AdminStep::groups()).wait();
                for report in shard.map(|shard| shard.groups).unwrap_or_default() {
                    groups.entry(report.group).or_default().insert(*node, report);
                }
            }
        }
        groups
    }

    /// Starts a node that is not running. One with a new ID [joins](EngineConfig::join): pass its
    /// [`TestCluster::spec`] to [`ClusterAdmin`](crate::ClusterAdmin).
    ///
    /// # Errors
    /// If the node is running or fails to start.
    pub fn start(&mut self, node: NodeId) -> Result {
        if self.engines.contains_key(&node) {
            return Err(format!("node {node} is running already").into());
        }
        let ids = (1..=node.0.max(self.founders.len() as u64)).map(NodeId);
        let nodes = ids.map(|id| self.spec(id)).collect::<Result<_>>()?;
        let group = |id| GroupSpec { id: GroupId(id), replicas: self.founders.clone() };
        let builder = (self.build)(EngineConfig {
            groups: (1..=self.groups).map(group).collect(),
            join: !self.founders.contains(&node),
            pin: false,
            segment_bytes: 4 << 20,
            ..EngineConfig::new(node, nodes, self.data_dir(node))
        });
        let listener = net::bind_listener(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
        self.network.attach(node, listener.local_addr()?);
        let started = builder.in_test_cluster(listener, self.sync_delays.clone()).start();
        self.engines.insert(node, started.inspect_err(|_| self.network.detach(node))?);
        Ok(())
    }

    /// Shuts a node down [gracefully](Engine::shutdown), if it is running.
    pub fn stop(&mut self, node: NodeId) {
        drop(self.engines.remove(&node));
        self.network.detach(node);
    }

    /// Stops a node at once, if it is running. It sends nothing more, transfers no leadership, and
    /// does not sync its on-disk state machines. They are dropped, though, and writes that have
    /// reached the kernel survive: this is no power loss.
    pub fn kill(&mut self, node: NodeId) {
        self.network.detach(node);
        self.engines.remove(&node).into_iter().for_each(Engine::abort);
    }

    /// Holds back all traffic between these nodes and the others, without closing a connection.
    /// Replaces any earlier partition.
    pub fn partition(&self, nodes: &[NodeId]) {
        self.network.separate(nodes);
    }

    /// Delays all traffic between nodes by half of `round_trip` in each direction.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.network.set_latency(round_trip / 2);
    }

    /// Delays every WAL sync of every node by a random time of up to `longest`, also after a
    /// restart. That exposes races, such as a quorum that stores an entry before its leader does.
    /// Zero ends the delays.
    ///
    /// The seed fixes each shard's series of delays. Threads still run in any order, so it makes a
    /// failure more likely to recur, but not certain to. Delays near the election timeout cause
    /// elections.
    pub fn delay_wal_syncs(&self, seed: u64, longest: Duration) {
        self.sync_delays.set(seed, longest);
    }

    /// Ends the partition.
    pub fn heal(&self) {
        self.network.separate(&[]);
    }

    /// Returns a running node.
    ///
    /// # Panics
    /// If the node is not running.
    #[must_use]
    pub fn engine(&self, node: NodeId) -> &Engine {
        self.engines.get(&node).unwrap_or_else(|| panic!("node {node} is not running"))
    }

    /// Returns a [forwarding](Client::forwarding) client of a node. It works until that stops.
    ///
    /// # Panics
    /// If the node is not running.
    #[must_use]
    pub fn client(&self, node: NodeId) -> Client {
        self.engine(node).client().forwarding()
    }

    /// Waits until a node leads the group, and returns the one with the highest term. Just after a
    /// partition, that may be the old leader.
    #[must_use]
    pub fn leader(&self, group: GroupId, timeout: Duration) -> Option<NodeId> {
        let started = Instant::now();
        loop {
            let leaders = self.engines.iter().filter_map(|(node, engine)| {
                let status = engine.client().admin_step(group, AdminStep::status()).wait().ok()?;
                (status.leads && status.established).then_some((status.term, *node))
            });
            match leaders.max() {
                None if started.elapsed() < timeout => std::thread::sleep(POLL_INTERVAL),
                leader => return leader.map(|(_, node)| node),
            }
        }
    }

    /// Returns the ID and address of any node, running or not.
    ///
    /// # Errors
    /// If no port can be bound.
    pub fn spec(&mut self, id: NodeId) -> Result<NodeSpec> {
        Ok(NodeSpec { id, peer_addr: self.network.address_of(id)?, client_addr: None })
    }

    /// Returns a node's data directory. Delete it while the node is down to simulate a lost disk.
    #[must_use]
    pub fn data_dir(&self, node: NodeId) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        Vec::from_iter(self.engines.keys().copied()).into_iter().for_each(|node| self.kill(node));
    }
}

impl std::fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TestCluster").field("running", &self.engines.keys()).finish_non_exhaustive()
    }
}
