//! Node configuration.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use net::{ClientTlsFiles, ClusterSecret, Tls, TlsError, TlsFiles};
use raft_core::{GroupId, NodeId};
use wal::OnCorruption;

use super::error::StartError;
use super::limits::Limits;
use super::log_sync::LogSync;
use super::view::{GroupSpec, NodeSpec};

/// The configuration of a node. Start from [`EngineConfig::new`] and override the defaults.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// The ID of this node. Must be nonzero and listed in `nodes`.
    pub node: NodeId,
    /// The cluster ID. Peers with a different ID are refused, and so are those with another
    /// [UUID](crate::NodeView::cluster_uuid). Default: 0.
    pub cluster_id: u128,
    /// All nodes of the cluster, in ascending order of ID.
    pub nodes: Vec<NodeSpec>,
    /// The initial groups, numbered from 1 without gaps. Replicas are created from this list only
    /// on the first start; later starts use the catalogue in the data directory. Default: none.
    pub groups: Vec<GroupSpec>,
    /// The number of groups that the embedder partitions keys over, if the group of a key depends
    /// on it. It can never change: the data directory stores it ([`key_groups_of`]), and peers with
    /// a different value are refused. Default: 0, for no such partitioning.
    ///
    /// [`key_groups_of`]: crate::key_groups_of
    pub key_groups: u32,
    /// Joins a running cluster: the node starts without replicas and gets them through
    /// administrative operations. A node on an empty data directory also joins if it
    /// [finds](crate::find_cluster) a running cluster, unless it is a founder that starts late.
    /// Default: `false`.
    pub join: bool,
    /// Lets a majority of the initial voters found a new cluster. By default they wait for all,
    /// because they may have replaced lost disks while the node with the data is down. With
    /// [`auto_repair`](crate::EngineBuilder::auto_repair), they always wait. Default: `false`.
    pub bootstrap_with_majority: bool,
    /// The data directory, which holds all persistent state of the node.
    pub data: PathBuf,
    /// The number of shards, one thread each, from 1 to 1024. Nodes may differ; see
    /// [`shard_counts_fit`](crate::shard_counts_fit). Starting with another count than before
    /// rewrites the WALs. Default: 1.
    pub shards: usize,
    /// Pins each shard to its own CPU, as far as there are enough CPUs.
    /// [`EngineBuilder::cpus`](crate::EngineBuilder::cpus) chooses them. Default: `true`.
    pub pin: bool,
    /// How WAL writes are made durable. Default: [`LogSync::Auto`].
    pub log_sync: LogSync,
    /// The action at startup if WAL corruption affects acknowledged data. Default:
    /// [`OnCorruption::Fail`].
    pub on_wal_corruption: OnCorruption,
    /// The size of a WAL segment file, in bytes; a multiple of 4096. Default: 64 MiB.
    pub segment_bytes: u64,
    /// Soft limit on the WAL size of a shard, in bytes. Above it, live entries are compacted as
    /// fast as the WAL is written; writes are not rejected. Default: no limit.
    pub log_space_bytes_max: u64,
    /// Bytes of log that a group applies between snapshots, or the size of its last snapshot if
    /// that is larger. The log is retained back to the previous snapshot, so a busy group uses up
    /// to about three times as much WAL. The small groups of a shard take snapshots sooner once
    /// they have 16 times this much log together. Default: 64 MiB.
    pub snapshot_log_bytes: u64,
    /// The maximum rate at which each shard sends snapshots to followers. Default: 256 MiB/s.
    pub snapshot_bytes_per_second: u64,
    /// The length of a Raft tick; at least 1 ms. Default: 10 ms.
    pub tick: Duration,
    /// Ticks without a leader before a replica campaigns. The actual timeout is randomized in
    /// `n..2n`. Default: 80.
    pub election_timeout_ticks: u64,
    /// Ticks between heartbeats. Default: 12.
    pub heartbeat_interval_ticks: u64,
    /// Lets every voter serve linearizable reads without a message, under a lease: leaders, and
    /// followers with [`Client::read_on_follower`](crate::Client::read_on_follower). Writes then
    /// wait for the followers that are being read. Safe as long as no node's clock runs twice as
    /// fast as another's, which a paused virtual machine can violate; see `docs/engine/READS.md`. A
    /// rolling restart changes it. Default: `false`.
    pub read_leases: bool,
    /// How long a request waits for a leader to be elected. Default: 700 ms.
    pub leaderless_wait: Duration,
    /// The maximum size of a command, in bytes. At most 4 MiB, and capped at a quarter of
    /// `segment_bytes`. Default: 4 MiB.
    pub entry_bytes_max: usize,
    /// The highest command version that this program's state machines support; see
    /// [`StateMachine::command_version`](crate::StateMachine::command_version). Default: 0.
    pub command_version: u8,
    /// The command version that FlareDB had in release 0.1.4. A peer with a lower one is refused.
    #[doc(hidden)]
    pub oldest_command_version: u8,
    /// Limits on connections, requests and buffers.
    pub limits: Limits,
    /// Authenticates the nodes to each other, and encrypts their connections. A peer port beyond
    /// loopback needs this or `tls`. A cluster in plaintext gets it by one rolling restart.
    /// Default: none.
    pub cluster_secret: Option<ClusterSecret>,
    /// TLS files for peer connections, in place of `cluster_secret`. Enable TLS on all nodes, or
    /// [node by node](crate::EngineBuilder::optional_tls). Default: none.
    pub tls: Option<TlsFiles>,
    /// Lets anyone who reaches the peer port connect in plaintext, and so read and change all data,
    /// also if `cluster_secret` or `tls` is set. Default: `false`.
    pub insecure_peers: bool,
    /// Gives each shard its own client port: shard `i` listens on the node's client port plus `i`.
    /// Must be equal on all nodes. Default: `false`.
    pub client_port_per_shard: bool,
    /// TLS files for client connections. Default: plaintext.
    pub client_tls: Option<ClientTlsFiles>,
    /// The reply sent to a plaintext client that is refused because of [`Limits::connections`],
    /// encoded in the client protocol. Default: empty.
    pub max_clients_reply: &'static [u8],
}

/// A promise outlasts its lease although its clock runs twice as fast and its first tick is
/// partial.
pub(crate) const fn promise_ticks(lease_ticks: u64) -> u64 {
    2 * lease_ticks + 1
}

impl EngineConfig {
    /// Loads the configuration of peer connections. `is_optional` applies to `tls`.
    pub(crate) fn peer_tls(&self, is_optional: bool) -> Result<Option<Tls>, TlsError> {
        let certificates = self.tls.as_ref().map(|files| files.load_as(self.node)).transpose()?;
        let certificates = certificates.map(|tls| tls.optional(is_optional));
        Tls::for_peers(self.node, certificates, self.cluster_secret.as_ref(), self.insecure_peers)
    }

    /// Returns how long a lease promise lasts, or zero without leases.
    pub(crate) fn promise_length(&self) -> Duration {
        let ticks = if self.read_leases { promise_ticks(self.lease_ticks()) } else { 0 };
        self.tick.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX))
    }

    /// Returns the lease length, or 0 without leases. Its promise must end well within an election
    /// timeout.
    pub(crate) fn lease_ticks(&self) -> u64 {
        if self.read_leases { self.election_timeout_ticks.saturating_sub(1) / 3 } else { 0 }
    }

    /// Returns the size of the largest command that the engine accepts, in bytes:
    /// `entry_bytes_max`, capped at a quarter of `segment_bytes`.
    #[must_use]
    pub fn effective_entry_bytes_max(&self) -> usize {
        self.entry_bytes_max.min(self.segment_bytes as usize / 4)
    }

    /// Returns the default configuration: one shard and no groups.
    #[must_use]
    pub fn new(node: NodeId, nodes: Vec<NodeSpec>, data: impl Into<PathBuf>) -> Self {
        Self {
            node,
            cluster_id: 0,
            nodes,
            groups: Vec::new(),
            key_groups: 0,
            join: false,
            bootstrap_with_majority: false,
            data: data.into(),
            shards: 1,
            pin: true,
            log_sync: LogSync::Auto,
            on_wal_corruption: OnCorruption::Fail,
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
            oldest_command_version: 0,
            limits: Limits::default(),
            cluster_secret: None,
            tls: None,
            insecure_peers: false,
            client_port_per_shard: false,
            client_tls: None,
            max_clients_reply: b"",
        }
    }

    /// Returns the configuration of a single-node cluster with `groups` groups, for embedding and
    /// experiments.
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

    /// Checks the configuration. Every start runs this check too.
    ///
    /// # Errors
    /// [`StartError::Config`], with the first invalid setting.
    pub fn validate(&self) -> Result<(), StartError> {
        let bad = |what| Err(StartError::Config(what));
        if self.node == NodeId(0) || self.nodes.iter().all(|n| n.id != self.node) {
            return bad("the node ID must be nonzero and listed among the cluster's nodes");
        }
        if self.nodes.windows(2).any(|pair| pair[0].id >= pair[1].id) {
            return bad("nodes must be listed in ascending order of ID, without duplicates");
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
            return bad("tick must be at least 1 ms");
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
