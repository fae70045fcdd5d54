//! What a node knows of the cluster: nodes, groups, leaders. Read by anyone, written by the owning
//! shard. Nodes and groups come and go rarely: they are behind locks, and the way of a request that
//! is led here takes none.
//!
//! Leaders are hints: one atomic word per group, stored by the shard that owns the replica. A stale
//! hint costs a redirect, never a wrong answer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use raft_core::{GroupId, NodeId};

use crate::telemetry::events::EventBus;
use crate::telemetry::metrics::ShardMetrics;

/// A node of the cluster and where it is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    /// The node.
    pub id: NodeId,
    /// Where its peers reach it.
    pub peer_addr: SocketAddr,
    /// Where its clients reach it, if it serves any.
    pub client_addr: Option<SocketAddr>,
}

/// A group and its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSpec {
    /// The group; groups are numbered from 1.
    pub id: GroupId,
    /// The nodes whose replica votes. Of a group that a node starts with the first one campaigns
    /// first.
    pub replicas: Vec<NodeId>,
}

/// Leader hints of one part of the group numbers.
type Leaders = [AtomicU64; CHUNK];
/// Group numbers per part.
const CHUNK: usize = 1024;
/// Parts: the largest group number that can be used is their product.
const CHUNKS: usize = 1024;

/// The largest number that a group may have.
pub const GROUP_NUMBER_MAX: u64 = (CHUNK * CHUNKS) as u64;

/// The nodes of the cluster, and which of them can be reached.
#[derive(Debug)]
struct Nodes {
    specs: Arc<Vec<NodeSpec>>,
    connected: Vec<NodeId>,
    /// Which version of commands each other node understood when it was met last.
    command_versions: BTreeMap<NodeId, u8>,
}

/// What a node knows of itself and of the cluster.
#[derive(Debug)]
pub struct NodeView {
    node: NodeId,
    cluster_id: u128,
    peer_addr: Option<SocketAddr>,
    nodes: RwLock<Nodes>,
    groups: RwLock<Arc<Vec<GroupSpec>>>,
    /// By group number, from 1; made as numbers come to be used.
    leaders: Vec<OnceLock<Box<Leaders>>>,
    shards: Vec<Arc<ShardMetrics>>,
    /// Clients reach each shard on a port of its own.
    port_per_shard: bool,
    fsync: Option<Duration>,
    started: Instant,
    events: EventBus,
}

impl NodeView {
    /// A view in which no leader is known yet. `fsync` is the measured time of one durable 4 KiB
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
        Self {
            node,
            cluster_id,
            peer_addr: nodes.iter().find(|spec| spec.id == node).map(|spec| spec.peer_addr),
            nodes: RwLock::new(Nodes {
                specs: Arc::new(nodes),
                connected: vec![node],
                command_versions: BTreeMap::new(),
            }),
            groups: RwLock::new(Arc::new(groups)),
            leaders: (0..CHUNKS).map(|_| OnceLock::new()).collect(),
            shards: (0..shards).map(|_| Arc::new(ShardMetrics::default())).collect(),
            port_per_shard: false,
            fsync,
            started: Instant::now(),
            events: EventBus::default(),
        }
    }

    /// The same, if clients reach each shard on a port of its own.
    #[must_use]
    pub fn with_port_per_shard(self, port_per_shard: bool) -> Self {
        Self { port_per_shard, ..self }
    }

    /// Whether clients reach each shard on a port of its own: the node's for shard 0, and for each
    /// further one the next.
    #[must_use]
    pub fn has_port_per_shard(&self) -> bool {
        self.port_per_shard
    }

    /// Where events are told and heard.
    pub(crate) fn events(&self) -> &EventBus {
        &self.events
    }

    /// This node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The identity of the cluster.
    #[must_use]
    pub fn cluster_id(&self) -> u128 {
        self.cluster_id
    }

    /// Where this node listens for its peers. What the cluster knows may be older.
    #[must_use]
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        self.peer_addr
    }

    /// All nodes, in ascending order of id, as they are now.
    #[must_use]
    pub fn nodes(&self) -> Arc<Vec<NodeSpec>> {
        Arc::clone(&read(&self.nodes).specs)
    }

    /// Takes these for the nodes of the cluster (called by shard 0, and by tests).
    pub fn note_nodes(&self, nodes: Vec<NodeSpec>) {
        let mut all = write(&self.nodes);
        all.connected.retain(|id| nodes.iter().any(|node| node.id == *id));
        all.specs = Arc::new(nodes);
    }

    /// All groups that are known here, in ascending order of number, as they are now: those with a
    /// replica here, and those of which others have told.
    #[must_use]
    pub fn groups(&self) -> Arc<Vec<GroupSpec>> {
        Arc::clone(&read(&self.groups))
    }

    /// Looks at the group of a number, whatever its life.
    pub fn with_group<R>(&self, group: GroupId, look: impl FnOnce(&GroupSpec) -> R) -> Option<R> {
        let groups = read(&self.groups);
        let place = groups.binary_search_by_key(&group.number(), |spec| spec.id.number()).ok()?;
        Some(look(&groups[place]))
    }

    /// Notes the members of a group. Called by the shard that owns its number (and by tests).
    pub fn note_group(&self, new: GroupSpec) {
        let mut groups = write(&self.groups);
        match groups.binary_search_by_key(&new.id.number(), |spec| spec.id.number()) {
            Ok(place) if groups[place] == new => {}
            Ok(place) => Arc::make_mut(&mut groups)[place] = new,
            Err(place) => Arc::make_mut(&mut groups).insert(place, new),
        }
    }

    /// Notes that a group is gone, unless its number has a later life already.
    pub fn note_gone(&self, group: GroupId) {
        let mut groups = write(&self.groups);
        let found = groups.binary_search_by_key(&group.number(), |spec| spec.id.number());
        if let Some(place) = found.ok().filter(|place| groups[*place].id <= group) {
            Arc::make_mut(&mut groups).remove(place);
        }
    }

    /// The node with this id.
    #[must_use]
    pub fn node_spec(&self, id: NodeId) -> Option<NodeSpec> {
        read(&self.nodes).specs.iter().find(|n| n.id == id).cloned()
    }

    /// The leader of a group, as far as this node knows.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        let (chunk, place) = place(group)?;
        let word = self.leaders.get(chunk)?.get()?[place].load(Ordering::Relaxed);
        (word != 0).then_some(NodeId(word))
    }

    /// Notes the leader of a group. Called by the shard that owns the replica (and by tests).
    pub fn note_leader(&self, group: GroupId, leader: Option<NodeId>) {
        let Some((chunk, place)) = place(group) else { return };
        if let Some(chunk) = self.leaders.get(chunk) {
            let words = chunk.get_or_init(|| Box::new([const { AtomicU64::new(0) }; CHUNK]));
            words[place].store(leader.map_or(0, |n| n.0), Ordering::Relaxed);
        }
    }

    /// Whether a lane to the node is up; true for this node itself.
    #[must_use]
    pub fn is_connected(&self, id: NodeId) -> bool {
        read(&self.nodes).connected.contains(&id)
    }

    /// Notes whether a lane to the node is up (called by shard 0, whose lane stands for the node,
    /// and by tests).
    pub fn note_connected(&self, id: NodeId, up: bool) {
        let mut nodes = write(&self.nodes);
        let known = nodes.specs.iter().any(|node| node.id == id);
        nodes.connected.retain(|other| *other != id || id == self.node);
        if up && known && id != self.node {
            nodes.connected.push(id);
        }
    }

    /// Notes which version of commands a node understands.
    pub fn note_command_version(&self, id: NodeId, version: u8) {
        write(&self.nodes).command_versions.insert(id, version);
    }

    /// Which version of commands another node understood when it was met last; none if it was not
    /// met since this one started.
    #[must_use]
    pub fn command_version(&self, id: NodeId) -> Option<u8> {
        read(&self.nodes).command_versions.get(&id).copied()
    }

    /// The counters of each shard.
    #[must_use]
    pub fn shards(&self) -> &[Arc<ShardMetrics>] {
        &self.shards
    }

    /// The shard of this node that owns a group.
    #[must_use]
    pub fn shard_of(&self, group: GroupId) -> usize {
        shard_of(group, self.shards.len())
    }

    /// The measured time of one durable 4 KiB write to the data folder; `None` if it was full.
    #[must_use]
    pub fn fsync(&self) -> Option<Duration> {
        self.fsync
    }

    /// How long the node has been up.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }
}

/// The shard that owns a group on a node with this many shards: the same on every node, so that
/// lane `i` joins shard `i` with shard `i`.
#[must_use]
pub fn shard_of(group: GroupId, shards: usize) -> usize {
    (group.number() % shards.max(1) as u64) as usize
}

/// The part and the place in it of a group's leader hint.
fn place(group: GroupId) -> Option<(usize, usize)> {
    let place = usize::try_from(group.number().checked_sub(1)?).ok()?;
    Some((place / CHUNK, place % CHUNK))
}

/// A thread that panicked with the lock has left it whole: each change is one assignment.
fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

fn write<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(id: u64, replicas: &[u64]) -> GroupSpec {
        GroupSpec { id: GroupId(id), replicas: replicas.iter().copied().map(NodeId).collect() }
    }

    #[test]
    fn groups_come_change_and_go() {
        let view = NodeView::new(NodeId(1), 0, Vec::new(), vec![spec(2, &[1])], 1, None);
        view.note_group(spec(1, &[1, 2]));
        view.note_group(spec(2, &[1, 3]));
        let ids = || view.groups().iter().map(|g| g.id).collect::<Vec<_>>();
        assert_eq!(ids(), [GroupId(1), GroupId(2)]);
        assert_eq!(
            view.with_group(GroupId(2), |g| g.replicas.clone()).unwrap(),
            [NodeId(1), NodeId(3)]
        );
        let later = GroupId(2).reborn().unwrap();
        view.note_group(GroupSpec { id: later, replicas: vec![NodeId(1)] });
        assert_eq!(ids(), [GroupId(1), later]);
        view.note_gone(GroupId(2));
        assert_eq!(ids(), [GroupId(1), later], "the later life stays");
        view.note_gone(later);
        assert_eq!(ids(), [GroupId(1)]);
    }

    #[test]
    fn only_known_nodes_are_connected() {
        let peer_addr = SocketAddr::from(([127, 0, 0, 1], 1));
        let node = |id| NodeSpec { id: NodeId(id), peer_addr, client_addr: None };
        let nodes = vec![node(1), node(2)];
        let view = NodeView::new(NodeId(1), 0, nodes, Vec::new(), 1, None);
        let up = || [1, 2, 3].map(|id| view.is_connected(NodeId(id)));
        assert_eq!(up(), [true, false, false]);
        (1..=3).for_each(|id| view.note_connected(NodeId(id), true));
        assert_eq!(up(), [true, true, false]);
        view.note_nodes(vec![node(1), node(3)]);
        assert_eq!(up(), [true, false, false]);
        view.note_connected(NodeId(1), false);
        view.note_connected(NodeId(3), true);
        assert_eq!(up(), [true, false, true]);
    }

    #[test]
    fn leaders_are_hints_by_number() {
        let view = NodeView::new(NodeId(1), 0, Vec::new(), Vec::new(), 1, None);
        for number in [1, 1024, 1025, GROUP_NUMBER_MAX] {
            view.note_leader(GroupId(number), Some(NodeId(number)));
        }
        for number in [1, 1024, 1025, GROUP_NUMBER_MAX] {
            assert_eq!(view.leader(GroupId(number)), Some(NodeId(number)));
        }
        for number in [0, 2, GROUP_NUMBER_MAX + 1] {
            view.note_leader(GroupId(number), None);
            assert_eq!(view.leader(GroupId(number)), None);
        }
    }
}
