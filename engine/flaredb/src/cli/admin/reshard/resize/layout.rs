//! Plans a resize without I/O: equal slot ranges, and a group for each.
//!
//! The ranges are filled in ascending order. A filled range has only one candidate, so a repeated
//! command keeps the finished work.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use engine::{GroupId, NodeId, shard_of};

use crate::register::may_be_home;
use crate::slots::{SlotMap, SlotRange, SlotSet};

/// A group that owns slots.
#[derive(Clone, Debug)]
pub(super) struct Owner {
    pub(super) id: GroupId,
    pub(super) slots: SlotSet,
    pub(super) voters: BTreeSet<NodeId>,
}

/// The nodes that may receive replicas, and the zones of all nodes that have one.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    pub(super) available: BTreeSet<NodeId>,
    pub(super) zones: BTreeMap<NodeId, String>,
}

/// One group of the resized cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Share {
    pub(super) range: SlotRange,
    /// `None` if the group must be created.
    pub(super) group: Option<GroupId>,
    pub(super) voters: BTreeSet<NodeId>,
    /// Groups that are not kept, and whose last slots are in `range`.
    pub(super) merged: Vec<GroupId>,
}

/// Divides the slots of `owners` among `count` groups.
pub(super) fn plan(owners: &[Owner], count: u16, cores: usize, nodes: &Nodes) -> Vec<Share> {
    let map = SlotMap::new(count.into());
    let mut unused: Vec<&Owner> = owners.iter().collect();
    let mut groups_by_core = vec![0usize; cores.max(1)];
    let mut replicas = ReplicaCounts::default();
    let mut shares = Vec::new();
    for range in (1..=count).filter_map(|number| map.range_of(GroupId(number.into()))) {
        let slots = SlotSet::from(range);
        let overlap = |owner: &Owner| owner.slots.intersection(&slots).len();
        let candidates = || unused.iter().copied().filter(|owner| overlap(owner) > 0);
        let largest = candidates().map(overlap).max().unwrap_or(0);
        // Prefer the home group, and then more voters. Among groups that save a similar amount of
        // copying, prefer the least used core and nodes.
        let kept = candidates().min_by_key(|owner| {
            let on_core = groups_by_core[shard_of(owner.id, cores)];
            let on_nodes: usize = owner.voters.iter().map(|node| replicas.on(*node)).sum();
            let size = overlap(owner);
            let voters = Reverse(owner.voters.len());
            (!may_be_home(owner.id), voters, 2 * size < largest, on_core, on_nodes, Reverse(size))
        });
        if let Some(kept) = kept {
            unused.retain(|owner| owner.id != kept.id);
            groups_by_core[shard_of(kept.id, cores)] += 1;
            replicas.add(&kept.voters);
        }
        let ends_here = |owner: &&Owner| owner.slots.bounds().is_none_or(|b| b.last <= range.last);
        let merged = unused.iter().copied().filter(ends_here).map(|owner| owner.id).collect();
        unused.retain(|owner| !ends_here(owner));
        let voters = kept.map(|kept| kept.voters.clone()).unwrap_or_default();
        shares.push(Share { range, group: kept.map(|kept| kept.id), voters, merged });
    }
    for share in shares.iter_mut().filter(|share| share.group.is_none()) {
        if let Some(source) = owners.iter().find(|owner| owner.slots.contains(share.range.first)) {
            share.voters = choose_voters(&source.voters, nodes, &replicas);
            replicas.add(&share.voters);
        }
    }
    shares
}

#[derive(Default)]
struct ReplicaCounts(BTreeMap<NodeId, usize>);

impl ReplicaCounts {
    fn on(&self, node: NodeId) -> usize {
        self.0.get(&node).copied().unwrap_or(0)
    }

    fn add(&mut self, voters: &BTreeSet<NodeId>) {
        voters.iter().for_each(|node| *self.0.entry(*node).or_default() += 1);
    }
}

/// Returns as many voters as `source` has: in different zones, on the nodes with the fewest
/// replicas. An unavailable voter of `source` is the last resort.
fn choose_voters(
    source: &BTreeSet<NodeId>,
    nodes: &Nodes,
    replicas: &ReplicaCounts,
) -> BTreeSet<NodeId> {
    let mut voters = BTreeSet::new();
    for _ in source {
        let candidates = nodes.available.union(source).filter(|node| !voters.contains(*node));
        let best = candidates.copied().min_by_key(|node| {
            let zones = voters.iter().filter_map(|voter| nodes.zones.get(voter));
            let in_zone = zones.filter(|zone| Some(*zone) == nodes.zones.get(node)).count();
            (in_zone, !nodes.available.contains(node), replicas.on(*node))
        });
        voters.extend(best);
    }
    voters
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::placement;

    const CORES: usize = 4;

    fn cluster(nodes: u64, groups: usize) -> (Vec<Owner>, Nodes) {
        let ids: Vec<NodeId> = (1..=nodes).map(NodeId).collect();
        let owners = placement(&ids, CORES, groups, 3).into_iter().map(|spec| Owner {
            id: spec.id,
            slots: SlotMap::new(groups).range_of(spec.id).into_iter().collect(),
            voters: spec.replicas.iter().copied().collect(),
        });
        (owners.collect(), Nodes { available: ids.into_iter().collect(), ..Nodes::default() })
    }

    fn replicas<const N: usize>(shares: &[Share]) -> [usize; N] {
        let on = |node| shares.iter().filter(|share| share.voters.contains(&node)).count();
        std::array::from_fn(|index| on(NodeId(index as u64 + 1)))
    }

    #[test]
    fn a_resize_that_is_planned_again_after_each_range_keeps_its_plan() {
        for (from, to) in [(24, 1), (24, 7), (24, 23), (6, 6), (6, 7), (5, 24), (1, 9)] {
            let (mut owners, nodes) = cluster(5, from);
            let shares = plan(&owners, to, CORES, &nodes);
            assert_eq!(shares[0].group, Some(GroupId(1)));
            for (index, share) in shares.iter().enumerate() {
                assert_eq!(plan(&owners, to, CORES, &nodes)[index..], shares[index..]);
                let id = share.group.unwrap_or(GroupId(100 + index as u64));
                if share.group.is_none() {
                    owners.push(Owner {
                        id,
                        slots: SlotSet::default(),
                        voters: share.voters.clone(),
                    });
                }
                for owner in &mut owners {
                    let change = if owner.id == id { SlotSet::union } else { SlotSet::difference };
                    owner.slots = change(&owner.slots, &share.range.into());
                    assert_eq!(owner.slots.is_empty(), share.merged.contains(&owner.id));
                }
                owners.retain(|owner| !owner.slots.is_empty());
            }
            assert_eq!(owners.len(), usize::from(to));
            assert!(owners.iter().all(|it| it.slots.len().abs_diff(16384 / owners.len()) <= 1));
        }
    }

    #[test]
    fn kept_groups_are_spread_over_the_cores() {
        let (owners, nodes) = cluster(3, 24);
        for count in [4, 8, 12] {
            let mut by_core = [0; CORES];
            for share in plan(&owners, count, CORES, &nodes) {
                by_core[shard_of(share.group.unwrap(), CORES)] += 1;
            }
            assert_eq!(by_core, [count / 4; CORES]);
        }
    }

    #[test]
    fn new_groups_are_spread_over_zones_and_available_nodes() {
        let (owners, mut nodes) = cluster(5, 1);
        assert_eq!(replicas(&plan(&owners, 10, CORES, &nodes)), [6; 5]);
        nodes.zones = (1..).map(NodeId).zip(["a", "b", "c", "b", "c"].map(String::from)).collect();
        assert_eq!(replicas(&plan(&owners, 10, CORES, &nodes)), [10, 5, 5, 5, 5]);
        nodes.available.remove(&NodeId(3));
        assert_eq!(replicas(&plan(&owners, 10, CORES, &nodes)), [10, 5, 1, 5, 9]);
    }
}
