//! A node's view of the cluster: nodes, groups and leaders. Any thread may read it; the owning
//! shard writes it. Nodes and groups change rarely and each core reads them under its own lock.
//!
//! Leaders are hints, stored as one atomic word per group. A stale hint causes a redirect, never a
//! wrong reply.

pub(crate) mod leases;
mod security;
mod versions;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use net::transfers::{SnapshotTransfer, TransferTable};
use net::{NodeCondition, PortSecurity};
use raft_core::{GroupId, NodeId};

use super::log_sync::LogSync;
use super::read_mostly::ReadMostly;
use super::splits::parts::DetachedParts;
use crate::telemetry::events::EventBus;
use crate::telemetry::metrics::ShardMetrics;

/// A cluster node and its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    /// The node ID.
    pub id: NodeId,
    /// The address for peer connections.
    pub peer_addr: SocketAddr,
    /// The address for client connections, if the node serves clients.
    pub client_addr: Option<SocketAddr>,
}

/// A group and its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSpec {
    /// The group; groups are numbered from 1.
    pub id: GroupId,
    /// The voters. In an initial group, the first voter campaigns first.
    pub replicas: Vec<NodeId>,
}

/// The leader hints for one chunk of group numbers.
type Leaders = [AtomicU64; CHUNK];
/// Group numbers per chunk.
const CHUNK: usize = 1024;
/// The number of chunks.
const CHUNKS: usize = 1024;

/// The highest valid group number.
pub const GROUP_NUMBER_MAX: u64 = (CHUNK * CHUNKS) as u64;

/// The cluster's nodes and their connection state.
#[derive(Clone, Debug)]
struct Nodes {
    specs: Arc<Vec<NodeSpec>>,
    connected: Vec<NodeId>,
    /// The command version of each peer, as last known.
    command_versions: BTreeMap<NodeId, u8>,
    /// Peers with a lower version are refused, so any that returns has at least this one.
    oldest_command_version: u8,
    /// The peers that ran release 0.1.4 when they were last seen.
    old_peers: Vec<NodeId>,
    /// The shard count of each peer, from its last handshake.
    shards: BTreeMap<NodeId, usize>,
    /// The addresses from [`NodeView::set_peer_addrs`].
    peer_addrs: BTreeMap<NodeId, Vec<SocketAddr>>,
}

/// A node's view of the cluster, and its metrics. Readable from any thread.
#[derive(Debug)]
pub struct NodeView {
    node: NodeId,
    cluster_id: u128,
    cluster_uuid: OnceLock<u128>,
    peer_addr: Option<SocketAddr>,
    nodes: ReadMostly<Nodes>,
    /// These two are derived from `nodes`, so that a request can read them without the lock.
    lowest_peer_command_version: AtomicU8,
    has_old_peers: AtomicBool,
    groups: ReadMostly<Vec<GroupSpec>>,
    /// Indexed by group number, starting at 1. Chunks are allocated on first use.
    leaders: Vec<OnceLock<Box<Leaders>>>,
    shards: Vec<Arc<ShardMetrics>>,
    /// What each shard knew at its last health check.
    conditions: Vec<RwLock<Vec<NodeCondition>>>,
    /// Each shard has its own client port.
    port_per_shard: bool,
    fsync: Option<Duration>,
    started: Instant,
    events: EventBus,
    transfers: TransferTable,
    detached_parts: DetachedParts,
    leases: leases::LeaseStatus,
    security: RwLock<PortSecurity>,
}

impl NodeView {
    /// Creates a view with no known leaders. `fsync` is the measured latency of a durable 4 KiB
    /// write.
    #[must_use]
    pub fn new(
        node: NodeId,
        cluster_id: u128,
        nodes: Vec<NodeSpec>,
        groups: Vec<GroupSpec>,
        shards: usize,
        fsync: Option<Duration>,
    ) -> Self {
        let nodes = Nodes {
            specs: Arc::new(nodes),
            connected: vec![node],
            command_versions: BTreeMap::new(),
            oldest_command_version: 0,
            old_peers: Vec::new(),
            shards: BTreeMap::new(),
            peer_addrs: BTreeMap::new(),
        };
        Self {
            node,
            cluster_id,
            cluster_uuid: OnceLock::new(),
            peer_addr: nodes.specs.iter().find(|spec| spec.id == node).map(|spec| spec.peer_addr),
            lowest_peer_command_version: nodes.lowest_command_version(node).into(),
            has_old_peers: AtomicBool::default(),
            nodes: ReadMostly::new(nodes, shards),
            groups: ReadMostly::new(groups, shards),
            leaders: (0..CHUNKS).map(|_| OnceLock::new()).collect(),
            shards: (0..shards).map(|_| Arc::new(ShardMetrics::default())).collect(),
            conditions: (0..shards).map(|_| RwLock::default()).collect(),
            port_per_shard: false,
            fsync,
            started: Instant::now(),
            events: EventBus::default(),
            transfers: TransferTable::default(),
            detached_parts: DetachedParts::default(),
            leases: leases::LeaseStatus::default(),
            security: RwLock::default(),
        }
    }

    /// Sets whether each shard has its own client port.
    #[must_use]
    pub(crate) fn with_port_per_shard(self, port_per_shard: bool) -> Self {
        Self { port_per_shard, ..self }
    }

    /// Returns whether each shard has its own client port: the node's port plus the shard index.
    #[must_use]
    pub fn has_port_per_shard(&self) -> bool {
        self.port_per_shard
    }

    /// Returns the snapshots that this node is creating, sending, receiving or restoring, in
    /// ascending order of group. Those that wait for their turn are not listed.
    #[must_use]
    pub fn transfers(&self) -> Vec<SnapshotTransfer> {
        self.transfers.list()
    }

    pub(crate) fn detached_parts(&self) -> &DetachedParts {
        &self.detached_parts
    }

    pub(crate) fn transfer_table(&self) -> TransferTable {
        self.transfers.clone()
    }

    /// The node's event bus.
    pub(crate) fn events(&self) -> &EventBus {
        &self.events
    }

    /// Returns the ID of this node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the cluster ID.
    #[must_use]
    pub fn cluster_id(&self) -> u128 {
        self.cluster_id
    }

    /// Returns the random UUID that tells this cluster from others with the same ID. It is `None`
    /// until the nodes of a new or upgraded cluster have agreed on it, and then never changes.
    #[must_use]
    pub fn cluster_uuid(&self) -> Option<u128> {
        self.cluster_uuid.get().copied()
    }

    pub(crate) fn set_cluster_uuid(&self, uuid: u128) {
        self.cluster_uuid.get_or_init(|| uuid);
    }

    /// Reports a wildcard that the node listens on as its peer address.
    pub(crate) fn with_listen_peer(self, listen: Option<SocketAddr>) -> Self {
        let wildcard = listen.filter(|addr| addr.ip().is_unspecified());
        Self { peer_addr: wildcard.or(self.peer_addr), ..self }
    }

    /// Returns the peer address with which this node was started. The node table may hold another.
    #[must_use]
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        self.peer_addr
    }

    /// Sets addresses at which a peer is dialed, in turn with the one in the node table: for
    /// example, those of its host name. They are not stored, and do not close a connection.
    ///
    /// Normally only the node with the lower ID dials. After this call, even with no addresses,
    /// this node also dials `node` if it is not dialed by it, as happens after its address changed.
    pub(crate) fn set_peer_addrs(&self, node: NodeId, addrs: Vec<SocketAddr>) {
        if self.nodes.read().peer_addrs.get(&node) != Some(&addrs) {
            self.nodes.update(|nodes| nodes.peer_addrs.insert(node, addrs));
        }
    }

    /// Like [`NodeView::addrs_of`], but returns none if it is up to `node` to dial.
    pub(crate) fn dial_addrs(&self, node: NodeId, listed: SocketAddr) -> Vec<SocketAddr> {
        let dials = node > self.node || self.nodes.read().peer_addrs.contains_key(&node);
        if dials { self.addrs_of(node, listed) } else { Vec::new() }
    }

    /// Returns the addresses to try for `node`, which the node table lists at `listed`.
    pub(crate) fn addrs_of(&self, node: NodeId, listed: SocketAddr) -> Vec<SocketAddr> {
        let nodes = self.nodes.read();
        let all = &nodes.peer_addrs;
        let mut addrs = all.get(&node).cloned().unwrap_or_default();
        // A listed address that is now another node's would displace the connection to that node.
        let is_known = all.values().flatten().any(|addr| *addr == listed);
        if listed.port() != 0 && (addrs.is_empty() || !is_known) {
            addrs.push(listed);
        }
        let connected = nodes.specs.iter().filter(|n| nodes.connected.contains(&n.id));
        for other in connected.filter(|other| other.id != node && other.id != self.node) {
            addrs.retain(|addr| *addr != other.peer_addr);
        }
        addrs
    }

    /// Returns the current nodes, in ascending order of ID.
    #[must_use]
    pub fn nodes(&self) -> Arc<Vec<NodeSpec>> {
        Arc::clone(&self.nodes.read().specs)
    }

    /// Replaces the node list. Called by shard 0 and by tests.
    pub fn note_nodes(&self, nodes: Vec<NodeSpec>) {
        self.nodes.update(|all| {
            all.connected.retain(|id| nodes.iter().any(|node| node.id == *id));
            all.specs = Arc::new(nodes);
            self.update_versions(all);
        });
    }

    /// Returns the known groups in ascending order of number: those with a local replica and those
    /// announced by peers.
    #[must_use]
    pub fn groups(&self) -> Arc<Vec<GroupSpec>> {
        Arc::clone(&self.groups.read())
    }

    /// Calls `look` with the group that has this number, in any generation. Returns `None` if there
    /// is none.
    pub fn with_group<R>(&self, group: GroupId, look: impl FnOnce(&GroupSpec) -> R) -> Option<R> {
        let groups = self.groups.read();
        let place = search(&groups, group).ok()?;
        Some(look(&groups[place]))
    }

    /// Records the voters of a group. Called by the owning shard and by tests.
    pub fn note_group(&self, new: GroupSpec) {
        if self.with_group(new.id, |known| *known == new) == Some(true) {
            return;
        }
        self.groups.update(|groups| match search(groups, new.id) {
            Ok(place) => groups[place] = new,
            Err(place) => groups.insert(place, new),
        });
    }

    /// Removes a destroyed group, unless its number already has a later generation.
    pub fn note_gone(&self, group: GroupId) {
        if self.with_group(group, |known| known.id <= group) != Some(true) {
            return;
        }
        self.groups.update(|groups| {
            let found = search(groups, group);
            if let Some(place) = found.ok().filter(|place| groups[*place].id <= group) {
                groups.remove(place);
            }
        });
    }

    /// Returns the addresses of a node, if it is in the cluster.
    #[must_use]
    pub fn node_spec(&self, id: NodeId) -> Option<NodeSpec> {
        self.nodes.read().specs.iter().find(|n| n.id == id).cloned()
    }

    /// Returns the last known leader of a group. The hint may be stale.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        let (chunk, place) = place(group)?;
        let word = self.leaders.get(chunk)?.get()?[place].load(Ordering::Relaxed);
        (word != 0).then_some(NodeId(word))
    }

    /// Records the leader of a group. Called by the owning shard and by tests.
    pub fn note_leader(&self, group: GroupId, leader: Option<NodeId>) {
        let Some((chunk, place)) = place(group) else { return };
        if let Some(chunk) = self.leaders.get(chunk) {
            let words = chunk.get_or_init(|| Box::new([const { AtomicU64::new(0) }; CHUNK]));
            words[place].store(leader.map_or(0, |n| n.0), Ordering::Relaxed);
        }
    }

    /// Returns whether the peer connection to a node is up. Always true for this node.
    #[must_use]
    pub fn is_connected(&self, id: NodeId) -> bool {
        self.nodes.read().connected.contains(&id)
    }

    /// Returns the number of nodes, including this one.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.read().specs.len()
    }

    /// Returns the number of peers whose connection is down.
    #[must_use]
    pub fn disconnected_count(&self) -> usize {
        let nodes = self.nodes.read();
        nodes.specs.len().saturating_sub(nodes.connected.len())
    }

    /// Records whether a node is connected. Called by shard 0, whose connection represents the
    /// node, and by tests.
    pub fn note_connected(&self, id: NodeId, up: bool) {
        self.nodes.update(|nodes| {
            let known = nodes.specs.iter().any(|node| node.id == id);
            nodes.connected.retain(|other| *other != id || id == self.node);
            if up && known && id != self.node {
                nodes.connected.push(id);
            }
        });
    }

    /// Records the shard count of a peer.
    pub(crate) fn note_shards(&self, id: NodeId, shards: usize) {
        if self.nodes.read().shards.get(&id) != Some(&shards) {
            self.nodes.update(|nodes| nodes.shards.insert(id, shards));
        }
    }

    /// Returns whether a peer has been connected at any time since this node started.
    #[must_use]
    pub fn has_connected(&self, id: NodeId) -> bool {
        self.nodes.read().shards.contains_key(&id)
    }

    /// Returns the shard count of a node. For a peer that has not connected since this node
    /// started, it returns the local count.
    #[must_use]
    pub fn shards_of(&self, id: NodeId) -> usize {
        self.nodes.read().shards.get(&id).copied().unwrap_or(self.shards.len())
    }

    /// Returns the current measurements of this node and of its connected peers, in ascending order
    /// of ID. Each has the worst value of any shard.
    #[must_use]
    pub fn conditions(&self) -> Vec<NodeCondition> {
        let mut nodes = BTreeMap::new();
        for new in self.conditions.iter().flat_map(|shard| read(shard).clone()) {
            nodes.entry(new.node).and_modify(|all| *all = new.worst(*all)).or_insert(new);
        }
        nodes.into_values().filter(|condition| self.is_connected(condition.node)).collect()
    }

    pub(crate) fn note_conditions(&self, shard: usize, new: impl Iterator<Item = NodeCondition>) {
        let mut conditions = write(&self.conditions[shard]);
        conditions.clear();
        conditions.extend(new);
    }

    /// Returns the metrics of each shard.
    #[must_use]
    pub fn shards(&self) -> &[Arc<ShardMetrics>] {
        &self.shards
    }

    /// Returns the method that makes this node's WAL writes durable. It is never [`LogSync::Auto`].
    #[must_use]
    pub fn log_sync(&self) -> LogSync {
        LogSync::from_number(self.shards.first().map_or(0, |shard| shard.wal_sync.read()))
    }

    /// Returns the index of the shard that owns a group.
    #[must_use]
    pub fn shard_of(&self, group: GroupId) -> usize {
        shard_of(group, self.shards.len())
    }

    /// Returns the latency of a durable 4 KiB write to the data directory, measured at startup, or
    /// `None` if the disk was full.
    #[must_use]
    pub fn fsync(&self) -> Option<Duration> {
        self.fsync
    }

    /// Returns the time since the node started.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }
}

/// Returns the index of the shard that owns a group on a node with `shards` shards.
#[must_use]
pub fn shard_of(group: GroupId, shards: usize) -> usize {
    (group.number() % shards.max(1) as u64) as usize
}

fn search(groups: &[GroupSpec], group: GroupId) -> Result<usize, usize> {
    groups.binary_search_by_key(&group.number(), |spec| spec.id.number())
}

/// Returns the chunk and offset of a group's leader hint.
fn place(group: GroupId) -> Option<(usize, usize)> {
    let place = usize::try_from(group.number().checked_sub(1)?).ok()?;
    Some((place / CHUNK, place % CHUNK))
}

/// Ignores poisoning: each update is one assignment, so a panic leaves the data consistent.
fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

fn write<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
