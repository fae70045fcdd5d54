//! The slot ownership advertised to clients. A group's leader owns its slots; while there is no
//! leader, a node with a replica advertises itself.
//!
//! Clients see each [`Endpoint`] as a Redis node: a FlareDB node, or one of its cores if each core
//! has its own port.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use engine::{GroupId, GroupSpec, NodeId, NodeView, shard_of};

use crate::kv::hash;
use crate::slots::{Assignment, SLOTS, SlotRange, SlotSet, SlotTable};

/// Where clients go for some of the slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) node: NodeId,
    /// The core; 0 if one port serves all.
    pub(crate) core: usize,
}

impl Endpoint {
    /// The endpoint of a node for the groups of this number.
    pub(crate) fn of(view: &NodeView, node: NodeId, group: GroupId) -> Self {
        let core =
            if view.has_port_per_shard() { shard_of(group, view.shards_of(node)) } else { 0 };
        Self { node, core }
    }

    /// Its address, or `None` if the node serves no clients.
    pub(crate) fn addr(self, view: &NodeView) -> Option<SocketAddr> {
        let spec = view.node_spec(self.node)?;
        let mut first = spec.client_addr?;
        if first.ip().is_unspecified() {
            // Only records that an earlier version stored have a wildcard.
            first.set_ip(Some(spec.peer_addr.ip()).filter(|ip| !ip.is_unspecified())?);
        }
        let port = first.port().checked_add(u16::try_from(self.core).ok()?)?;
        Some(SocketAddr::new(first.ip(), port))
    }

    /// Its name: 40 hexadecimal digits, from the identities of the cluster, the node and the core.
    pub(crate) fn name(self, view: &NodeView) -> String {
        name(view.cluster_id(), self, b"node")
    }

    /// The Redis Cluster shard ID: 40 hexadecimal digits, distinct from the node ID.
    pub(crate) fn shard_id(self, view: &NodeView) -> String {
        name(view.cluster_id(), self, b"part")
    }
}

/// A slot range and the endpoint that serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnedRange {
    pub(crate) first: u16,
    pub(crate) last: u16,
    pub(crate) endpoint: Endpoint,
}

/// The owner of each slot range, in slot order; neighbouring ranges of one node are joined. Slots
/// of nodes that do not serve clients are left out.
pub(crate) fn owners(view: &NodeView, table: &SlotTable) -> Vec<OwnedRange> {
    let mut owners: Vec<OwnedRange> = Vec::new();
    let groups = view.groups();
    for (range, group) in with_groups(&table.assignments(), &groups) {
        let Some(node) = owner(view, group) else {
            continue;
        };
        let endpoint = Endpoint::of(view, node, group.id);
        if endpoint.addr(view).is_none() {
            continue;
        }
        match owners.last_mut() {
            Some(last) if last.endpoint == endpoint && last.last + 1 == range.first => {
                last.last = range.last;
            }
            _ => owners.push(OwnedRange { first: range.first, last: range.last, endpoint }),
        }
    }
    owners
}

/// Pairs each range with its group. Ranges of unknown or destroyed groups are left out.
fn with_groups<'a>(
    assignments: &'a [Assignment],
    groups: &'a [GroupSpec],
) -> impl Iterator<Item = (SlotRange, &'a GroupSpec)> {
    assignments.iter().filter_map(|assignment| {
        let index = groups.binary_search_by_key(&assignment.group, |spec| spec.id.number()).ok()?;
        Some((assignment.slots, &groups[index]))
    })
}

/// Whether the table assigns slots to a group that is unknown or destroyed.
pub(crate) fn has_unknown_owner(view: &NodeView, table: &SlotTable) -> bool {
    let assignments = table.assignments();
    with_groups(&assignments, &view.groups()).count() < assignments.len()
}

/// Whether this node leads the owner of some slots, although the view does not list that group.
pub(crate) fn leads_unknown_owner(view: &NodeView, table: &SlotTable) -> bool {
    table.assignments().iter().map(|assignment| GroupId(assignment.group)).any(|group| {
        view.leader(group) == Some(view.node()) && view.with_group(group, |_| ()).is_none()
    })
}

/// The leader of a group, if it is known and reachable. For a group without a local replica whose
/// leader has not been announced yet, a reachable replica stands in.
fn leader(view: &NodeView, group: &GroupSpec) -> Option<NodeId> {
    let known = view.leader(group.id).filter(|node| view.is_connected(*node));
    if known.is_some() || group.replicas.contains(&view.node()) {
        return known;
    }
    group.replicas.iter().copied().find(|node| view.is_connected(*node))
}

/// The node that clients should contact for a group: its leader, and between leaders this node if
/// it has a replica, which lets requests wait for the next one. Clients give up on a cluster whose
/// slots are not all owned.
fn owner(view: &NodeView, group: &GroupSpec) -> Option<NodeId> {
    let here = group.replicas.contains(&view.node());
    leader(view, group).or(if here { Some(view.node()) } else { group.replicas.first().copied() })
}

/// The other node that leads a group, if one does and can be reached.
#[inline(always)]
pub(crate) fn remote_leader(view: &NodeView, group: GroupId) -> Option<NodeId> {
    if view.leader(group) == Some(view.node()) {
        return None;
    }
    view.with_group(group, |spec| leader(view, spec))?.filter(|node| *node != view.node())
}

/// Whether this node serves a group, as `CLUSTER SLOTS` reports it. A leader that is removing
/// itself does, although it is no longer listed as a voter.
pub(crate) fn serves_locally(view: &NodeView, group: &GroupSpec) -> bool {
    owner(view, group) == Some(view.node())
}

/// The groups whose slots this node serves.
pub(crate) fn local_groups(view: &NodeView, table: &SlotTable) -> Vec<GroupId> {
    let (assignments, groups) = (table.assignments(), view.groups());
    let local = with_groups(&assignments, &groups).filter(|(_, g)| serves_locally(view, g));
    local.map(|(_, group)| group.id).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The groups that own slots.
pub(crate) fn owning_groups(table: &SlotTable) -> Vec<GroupId> {
    let owners: BTreeSet<_> = table.assignments().iter().map(|a| GroupId(a.group)).collect();
    owners.into_iter().collect()
}

/// The slots that this node serves.
pub(crate) fn local_slots(view: &NodeView, table: &SlotTable) -> SlotSet {
    let (assignments, groups) = (table.assignments(), view.groups());
    let local = with_groups(&assignments, &groups).filter(|(_, g)| serves_locally(view, g));
    local.map(|(range, _)| range).collect()
}

/// All endpoints with their addresses.
pub(crate) fn endpoints(view: &NodeView) -> Vec<(Endpoint, SocketAddr)> {
    let cores = |node| if view.has_port_per_shard() { view.shards_of(node) } else { 1 };
    let nodes = view.nodes();
    let endpoints = nodes
        .iter()
        .flat_map(|node| (0..cores(node.id)).map(move |core| Endpoint { node: node.id, core }));
    endpoints.filter_map(|endpoint| Some((endpoint, endpoint.addr(view)?))).collect()
}

fn name(cluster: u128, endpoint: Endpoint, kind: &[u8]) -> String {
    let mut identity = cluster.to_le_bytes().to_vec();
    identity.extend_from_slice(&endpoint.node.0.to_le_bytes());
    identity.extend_from_slice(kind);
    // The first core has the node's own name.
    if endpoint.core > 0 {
        identity.extend_from_slice(&(endpoint.core as u64).to_le_bytes());
    }
    let words = [1, 2, 3].map(|seed| hash(seed, &identity));
    format!("{:016x}{:016x}{:08x}", words[0], words[1], words[2] >> 32)
}

/// The health of the cluster as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Health {
    /// Slots whose group has a leader.
    pub(crate) assigned: u16,
    /// Slots whose group has a leader on a connected node.
    pub(crate) reachable: u16,
    /// Nodes that lead at least one group.
    pub(crate) leaders: usize,
}

impl Health {
    /// Computes the health from this node's current view.
    pub(crate) fn of(view: &NodeView, table: &SlotTable) -> Self {
        let mut health = Self { assigned: 0, reachable: 0, leaders: 0 };
        let mut leaders: Vec<NodeId> = Vec::new();
        let groups = view.groups();
        for (range, group) in with_groups(&table.assignments(), &groups) {
            let length = range.len() as u16;
            let leader = leader(view, group);
            if leader.is_some() || view.leader(group.id).is_some() {
                health.assigned += length;
            }
            let serves = |node: &NodeId| Endpoint::of(view, *node, group.id).addr(view).is_some();
            if let Some(node) = leader.filter(serves) {
                health.reachable += length;
                leaders.push(node);
            }
        }
        leaders.sort_unstable();
        leaders.dedup();
        health.leaders = leaders.len();
        health
    }

    /// Whether every slot has a leader that can be reached.
    pub(crate) fn is_ok(self) -> bool {
        self.reachable == SLOTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::SlotMap;

    /// The view of node 1, which leads both groups and lists those with these voters.
    fn leader_view(listed: &[(u64, u64)]) -> NodeView {
        let spec = |&(id, voter)| GroupSpec { id: GroupId(id), replicas: vec![NodeId(voter)] };
        let view = NodeView::new(NodeId(1), 0, vec![], listed.iter().map(spec).collect(), 1, None);
        (1..=2).for_each(|group| view.note_leader(GroupId(group), Some(NodeId(1))));
        view
    }

    #[test]
    fn a_leader_that_is_removing_itself_serves_its_slots() {
        let (view, table) = (leader_view(&[(1, 1), (2, 2)]), SlotTable::new(SlotMap::new(2)));
        assert_eq!(local_slots(&view, &table), SlotSet::all());
        assert!(!leads_unknown_owner(&view, &table));
    }

    #[test]
    fn a_led_group_that_the_view_lacks_is_noticed() {
        assert!(leads_unknown_owner(&leader_view(&[(1, 1)]), &SlotTable::new(SlotMap::new(2))));
    }
}
