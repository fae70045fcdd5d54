//! Configuration of a Raft node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use net::{ClusterSecret, OpenPeerPort, Tls};
use raft_core::{Config, GroupId, NodeId};

use super::error::StartError;

/// Configuration of a [`RaftNode`](crate::RaftNode). Create it with [`NodeConfig::new`], then
/// override individual fields.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This node's ID; must not be zero. Give a node that lost its data a new ID.
    pub node: NodeId,
    /// Cluster ID. Peers with a different one are rejected, and so are those with another
    /// [UUID](crate::RaftNode::cluster_uuid). Default: 0.
    pub cluster_id: u128,
    /// Raft group ID, used in the WAL and on the wire. Default: 1.
    pub group: GroupId,
    /// Initial members and their peer addresses, including this node. Later members are learned
    /// from the log, and their addresses from [`crate::StateMachine::address`].
    pub members: BTreeMap<NodeId, SocketAddr>,
    /// Join a running group instead of forming a new one: the node starts empty and waits to be
    /// added. `members` must then list this node and every current member, because any of them may
    /// be the leader and unknown peers are rejected. Default: `false`.
    pub join: bool,
    /// Data directory for the WAL, snapshots and node identity. Created if missing.
    pub data: PathBuf,
    /// Authenticates the members to each other, and encrypts their connections. A peer port beyond
    /// loopback needs this or `tls`. A group in plaintext gets it by one rolling restart. Default:
    /// none.
    pub cluster_secret: Option<ClusterSecret>,
    /// Mutual TLS between peers, in place of `cluster_secret`. Enable it on all members or on none.
    /// Default: none.
    pub tls: Option<Tls>,
    /// Lets anyone who reaches the peer port connect in plaintext, and so read and change all data,
    /// also if `cluster_secret` or `tls` is set. Default: `false`.
    pub insecure_peers: bool,
    /// Duration of a Raft tick; at least 1 ms. Default: 10 ms.
    pub tick: Duration,
    /// Minimum election timeout, in ticks. Each timeout is drawn from `n..2n`. Default: 100.
    pub election_timeout_ticks: u64,
    /// Heartbeat interval, in ticks. Default: 10.
    pub heartbeat_interval_ticks: u64,
    /// Timeout of a proposal or linearizable read, including the wait for a leader. Default: 5 s.
    pub request_timeout: Duration,
    /// Maximum command size, in bytes; at most 4 MiB. A quarter of `segment_bytes` applies instead
    /// if that is smaller. Default: 2 MiB.
    pub command_bytes_max: usize,
    /// Bytes of commands applied between snapshots, or the size of the last snapshot if that is
    /// larger. After each snapshot, the log is purged up to the previous one. Default: 64 MiB.
    pub snapshot_log_bytes: u64,
    /// WAL segment size, in bytes. Segments grow if the leader sends a larger entry. Default:
    /// 64 MiB.
    pub segment_bytes: u64,
}

impl NodeConfig {
    /// Returns defaults for a local network, with an election timeout of one to two seconds.
    #[must_use]
    pub fn new(
        node: NodeId,
        members: BTreeMap<NodeId, SocketAddr>,
        data: impl Into<PathBuf>,
    ) -> Self {
        Self {
            node,
            cluster_id: 0,
            group: GroupId(1),
            members,
            join: false,
            data: data.into(),
            cluster_secret: None,
            tls: None,
            insecure_peers: false,
            tick: Duration::from_millis(10),
            election_timeout_ticks: 100,
            heartbeat_interval_ticks: 10,
            request_timeout: Duration::from_secs(5),
            command_bytes_max: 2 << 20,
            snapshot_log_bytes: 64 << 20,
            segment_bytes: 64 << 20,
        }
    }

    /// Returns this node's peer address.
    pub(crate) fn address(&self) -> Result<SocketAddr, StartError> {
        let unknown = StartError::Config("`members` must include this node's ID");
        self.members.get(&self.node).copied().ok_or(unknown)
    }

    /// Returns the configuration of the connections to peers, which are accepted at `listen`.
    pub(crate) fn peer_tls(&self, listen: SocketAddr) -> Result<Option<Tls>, StartError> {
        let (certificates, secret) = (self.tls.clone(), self.cluster_secret.as_ref());
        let tls = Tls::for_peers(self.node, certificates, secret, self.insecure_peers);
        let tls = tls.map_err(StartError::Tls)?;
        OpenPeerPort::check(listen, tls.is_some() || self.insecure_peers)?;
        Ok(tls)
    }

    pub(crate) fn request_ticks(&self) -> u64 {
        (self.request_timeout.as_nanos() / self.tick.as_nanos().max(1)) as u64
    }

    /// Validates the settings and returns the Raft core's configuration. The caller sets the seed.
    pub(crate) fn core(&self) -> Result<Config, StartError> {
        if self.node == NodeId(0) {
            return Err(StartError::Config("the node ID must not be zero"));
        }
        if self.tick < Duration::from_millis(1) {
            return Err(StartError::Config("`tick` must be at least 1 ms"));
        }
        if self.command_bytes_max > 4 << 20 {
            return Err(StartError::Config("`command_bytes_max` must be at most 4 MiB"));
        }
        Ok(Config {
            election_timeout_ticks: self.election_timeout_ticks,
            heartbeat_interval_ticks: self.heartbeat_interval_ticks,
            entry_bytes_max: self.command_bytes_max.min(self.segment_bytes as usize / 4),
            uncommitted_bytes_max: 16 << 20,
            ..Config::new(self.node)
        })
    }
}
