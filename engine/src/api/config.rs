//! The settings of a node.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use net::{ClientTlsFiles, TlsFiles};
use raft_core::{GroupId, NodeId};
use wal::OnDamage;

use super::error::StartError;
use super::limits::Limits;
use super::log_sync::LogSync;
use super::view::{GroupSpec, NodeSpec};

/// The settings of a node. Make one with [`EngineConfig::new`] and change what differs.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// This node; it must be among `nodes`.
    pub node: NodeId,
    /// The identity of the cluster: nodes of another cluster are refused.
    pub cluster_id: u128,
    /// All nodes of the cluster.
    pub nodes: Vec<NodeSpec>,
    /// The groups that the cluster begins with, numbered from 1 without gaps. Taken over at the
    /// first start of a data folder: what there is afterwards the folder remembers.
    pub groups: Vec<GroupSpec>,
    /// Over how many groups the embedder spreads keys, if the group of a key follows from that
    /// number: the same on every node, for ever. A folder remembers it ([`key_groups_of`]), and
    /// nodes that differ do not talk. Zero if it does not matter.
    ///
    /// [`key_groups_of`]: crate::key_groups_of
    pub key_groups: u32,
    /// This node comes to a cluster that runs: it begins without replicas, and holds a group when
    /// it is told to.
    pub join: bool,
    /// The folder that holds everything this node must not forget.
    pub data: PathBuf,
    /// Shards of this node, one thread each; the same number on every node, for ever.
    pub shards: usize,
    /// Pin each shard to a processor of its own, as far as there are enough.
    pub pin: bool,
    /// How the logs become durable.
    pub log_sync: LogSync,
    /// What to do when a log has lost what was acknowledged.
    pub on_log_damage: OnDamage,
    /// Size of a WAL segment file, in bytes; a multiple of 4096.
    pub segment_bytes: u64,
    /// What the WAL of a shard should not take more than, in bytes. Above it living entries are
    /// copied together as fast as the log is written; nothing is refused.
    pub log_space_bytes_max: u64,
    /// A group takes a snapshot when so many bytes of its log were applied since the last one; its
    /// log is then kept back to the snapshot before. The WAL holds up to about three times this for
    /// a busy group.
    pub snapshot_log_bytes: u64,
    /// Snapshots leave for followers no faster than this, from each shard.
    pub snapshot_bytes_per_second: u64,
    /// The unit of Raft's time.
    pub tick: Duration,
    /// Ticks without a leader before a replica campaigns; the real timeout is drawn from `n..2n`.
    pub election_timeout_ticks: u64,
    /// Ticks between heartbeats.
    pub heartbeat_interval_ticks: u64,
    /// For a third of an election timeout after a quorum has answered a leader serves reads without
    /// asking again. Safe while no node's clock runs at twice the speed of another's. The same
    /// choice on every node.
    pub read_leases: bool,
    /// How long a request may wait for a leader to be elected.
    pub leaderless_wait: Duration,
    /// The largest command, in bytes; at most 4 MiB, and never more than a quarter of a segment.
    pub entry_bytes_max: usize,
    /// The newest version of commands that this program's state machines understand: see
    /// [`StateMachine::command_version`](crate::StateMachine::command_version).
    pub command_version: u8,
    /// What may be under way.
    pub limits: Limits,
    /// Lanes are secured with these; without it they are plain. The same choice on every node.
    pub tls: Option<TlsFiles>,
    /// Clients reach each shard on a port of its own: the node's for shard 0, and for each further
    /// one the next. The same choice on every node.
    pub client_port_per_shard: bool,
    /// Clients speak TLS with these; without it plainly.
    pub client_tls: Option<ClientTlsFiles>,
    /// What a client is told that is one too many, in the words of its protocol.
    pub client_farewell: &'static [u8],
}

impl EngineConfig {
    /// How long a lease lasts; 0 without leases. A follower keeps still for an election timeout
    /// after it heard the leader. One that had stood still passes over one tick more than a lease
    /// then: what is left is two leases, for clocks that do not run at one speed.
    pub(crate) fn lease_ticks(&self) -> u64 {
        if self.read_leases { (self.election_timeout_ticks - 1) / 3 } else { 0 }
    }

    /// The usual settings: one shard, no groups yet.
    #[must_use]
    pub fn new(node: NodeId, nodes: Vec<NodeSpec>, data: impl Into<PathBuf>) -> Self {
        Self {
            node,
            cluster_id: 0,
            nodes,
            groups: Vec::new(),
            key_groups: 0,
            join: false,
            data: data.into(),
            shards: 1,
            pin: true,
            log_sync: LogSync::Auto,
            on_log_damage: OnDamage::Fail,
            segment_bytes: 64 << 20,
            log_space_bytes_max: u64::MAX,
            snapshot_log_bytes: 64 << 20,
            snapshot_bytes_per_second: 256 << 20,
            tick: Duration::from_millis(10),
            election_timeout_ticks: 80,
            heartbeat_interval_ticks: 12,
            read_leases: false,
            leaderless_wait: Duration::from_millis(700),
            entry_bytes_max: 4 << 20,
            command_version: 0,
            limits: Limits::default(),
            tls: None,
            client_port_per_shard: false,
            client_tls: None,
            client_farewell: b"",
        }
    }

    /// A cluster of one node that talks to nobody, with this many groups: for embedding and for
    /// trying things.
    #[must_use]
    pub fn single(data: impl Into<PathBuf>, groups: u64) -> Self {
        let node = NodeId(1);
        let peer_addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let nodes = vec![NodeSpec { id: node, peer_addr, client_addr: None }];
        Self {
            groups: (1..=groups)
                .map(|id| GroupSpec { id: GroupId(id), replicas: vec![node] })
                .collect(),
            ..Self::new(node, nodes, data)
        }
    }

    /// Whether a node can have these settings. It is asked at every start as well.
    ///
    /// # Errors
    /// [`StartError::Config`].
    pub fn validate(&self) -> Result<(), StartError> {
        let bad = |what| Err(StartError::Config(what));
        if self.node == NodeId(0) || self.nodes.iter().all(|n| n.id != self.node) {
            return bad("the node's own id must be among the nodes, and not zero");
        }
        if self.nodes.windows(2).any(|pair| pair[0].id >= pair[1].id) {
            return bad("the nodes must be listed in ascending order of id, each once");
        }
        if self.shards == 0 || self.shards > 1024 {
            return bad("shards must be between 1 and 1024");
        }
        if self.entry_bytes_max > 4 << 20 {
            return bad("entry_bytes_max must be at most 4 MiB");
        }
        self.limits.validate()?;
        if self.snapshot_log_bytes == 0 || self.snapshot_bytes_per_second == 0 {
            return bad("snapshot_log_bytes and snapshot_bytes_per_second must be at least 1");
        }
        if self.tick < Duration::from_millis(1) {
            return bad("a tick must be at least one millisecond");
        }
        for (place, group) in self.groups.iter().enumerate() {
            if group.id != GroupId(place as u64 + 1) {
                return bad("groups must be numbered from 1 without gaps");
            }
            if group.replicas.is_empty() {
                return bad("every group needs at least one replica");
            }
            let mut sorted = group.replicas.clone();
            sorted.sort_unstable();
            sorted.dedup();
            if sorted.len() != group.replicas.len() {
                return bad("a group has two replicas on one node");
            }
            let known = |id: &NodeId| self.nodes.iter().any(|n| n.id == *id);
            if !group.replicas.iter().all(known) {
                return bad("a group has a replica on a node that is not in the cluster");
            }
        }
        Ok(())
    }
}
