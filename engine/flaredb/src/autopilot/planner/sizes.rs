//! Chooses a group to split or merge.
//!
//! A merge leaves a group at no more than half of either split threshold, and a split leaves about
//! twice the merge threshold or more, so neither undoes the other.

use std::collections::{BTreeMap, BTreeSet};

use engine::{GROUP_NUMBER_MAX, GroupId, shard_of};

use super::layout::Layout;
use super::{GroupState, Proposal, SETTLE_MS, Status};
use crate::plant::AutopilotPlant;
use crate::register::may_be_home;

pub(super) fn propose(layout: &Layout<'_>) -> Option<Proposal> {
    remove_abandoned(layout).or_else(|| split(layout)).or_else(|| merge(layout))
}

/// The groups that are healthy and have been unchanged for `quiet_ms`.
fn settled<'a>(
    layout: &'a Layout<'_>,
    quiet_ms: u64,
) -> impl Iterator<Item = (usize, &'a GroupState)> {
    let groups = layout.observation.groups.iter().enumerate();
    groups.filter(move |(index, group)| layout.is_free(*index) && group.quiet_ms >= quiet_ms)
}

fn has_room(layout: &Layout<'_>, group: usize, bytes: u64) -> bool {
    layout.voters(group).iter().all(|node| layout.accepts(*node, bytes))
}

/// Returns the number of groups that may own slots, and the number that keeps all cores busy.
fn counts(layout: &Layout<'_>) -> (u64, u64) {
    let groups = layout.observation.groups.iter();
    let owners = groups.filter(|group| !group.has_leader || !group.slots.is_empty()).count() as u64;
    let up = layout.observation.nodes.iter().filter(|node| node.status == Status::Up);
    match layout.record.policy.min_groups {
        0 => (owners, 2 * up.map(|node| node.cores).sum::<u64>()),
        wanted => (owners, wanted),
    }
}

fn remove_abandoned(layout: &Layout<'_>) -> Option<Proposal> {
    let is_abandoned = |group: &GroupState| layout.record.abandoned.contains(&group.id);
    let (_, group) =
        settled(layout, SETTLE_MS).find(|(_, g)| is_abandoned(g) && g.slots.is_empty())?;
    let home = layout.observation.groups.iter().find(|group| may_be_home(GroupId(group.id)))?;
    Some(Proposal::Merge { from: group.id, to: home.id })
}

fn split(layout: &Layout<'_>) -> Option<Proposal> {
    let policy = &layout.record.policy;
    let (groups, wanted) = counts(layout);
    let exceeds = |value: u64, limit: u64| limit > 0 && value > limit;
    let is_due = |(index, group): &(usize, &GroupState)| {
        let is_too_big = exceeds(group.bytes, policy.split_bytes)
            || exceeds(group.ops_per_second.unwrap_or(0), policy.split_ops)
            || groups < wanted && exceeds(group.bytes, policy.merge_bytes.saturating_mul(4));
        is_too_big && group.slots.len() > 1 && has_room(layout, *index, group.bytes / 2)
    };
    // A failed split is not repeated until its group has been removed.
    let exists = |group: &GroupState| layout.record.abandoned.contains(&group.id);
    if layout.observation.groups.iter().any(|group| group.has_leader && exists(group)) {
        return None;
    }
    // The choice must last while the split is prepared, so sizes count only by their magnitude.
    let rank = |(_, group): &(usize, &GroupState)| (group.bytes.checked_ilog2(), group.quiet_ms);
    let (index, group) = settled(layout, policy.cooldown_ms).filter(is_due).max_by_key(rank)?;
    Some(Proposal::Split { from: group.id, number: new_number(layout, index)? })
}

/// The number of groups on the core of `node` that runs group `id`.
fn groups_on_core(layout: &Layout<'_>, node: usize, id: u64) -> usize {
    let cores = layout.observation.nodes[node].cores as usize;
    let core = |id: u64| shard_of(GroupId(id), cores);
    layout.groups_on(node).filter(|g| core(layout.observation.groups[*g].id) == core(id)).count()
}

/// One of the next unused numbers: the one on the least used cores of the voters of `group`.
fn new_number(layout: &Layout<'_>, group: usize) -> Option<u64> {
    let (observation, voters) = (layout.observation, layout.voters(group));
    if AutopilotPlant::GroupNumberIssuedTwice.is_enabled() {
        return Some(observation.initial_groups + 1);
    }
    let used: BTreeSet<u64> = observation.groups.iter().map(|g| GroupId(g.id).number()).collect();
    let first = layout.record.last_number.max(observation.initial_groups).saturating_add(1);
    let cores = voters.iter().map(|node| observation.nodes[*node].cores).max()?;
    let sharing = |id: &u64| voters.iter().map(|n| groups_on_core(layout, *n, *id)).sum::<usize>();
    let free = (first..=GROUP_NUMBER_MAX).filter(|number| !used.contains(number));
    let free = free.filter(|number| !may_be_home(GroupId(*number)));
    free.take(cores as usize).min_by_key(sharing)
}

/// Merges the smallest group that can be merged into the owner of adjacent slots.
fn merge(layout: &Layout<'_>) -> Option<Proposal> {
    let policy = &layout.record.policy;
    let (groups, wanted) = counts(layout);
    if groups <= wanted {
        return None;
    }
    let mut owners = BTreeMap::new();
    let mut small = Vec::new();
    for (index, group) in settled(layout, policy.cooldown_ms) {
        for range in group.slots.ranges() {
            owners.extend([range.first, range.last].map(|slot| (slot, (index, group))));
        }
        let is_small = group.bytes < policy.merge_bytes && !may_be_home(GroupId(group.id));
        small.extend(is_small.then_some(index));
    }
    small.sort_by_key(|index| layout.observation.groups[*index].bytes);
    let is_within = |sum: u64, limit: u64| limit == 0 || sum <= limit / 2;
    small.into_iter().find_map(|index| {
        let from = &layout.observation.groups[index];
        let fits = |(other, to): &&(usize, &GroupState)| {
            let ops = from.ops_per_second.zip(to.ops_per_second).map(|(one, other)| one + other);
            to.voters.len() >= from.voters.len()
                && is_within(from.bytes + to.bytes, policy.split_bytes)
                && ops.is_some_and(|ops| is_within(ops, policy.split_ops))
                && has_room(layout, *other, from.bytes)
        };
        let beside = from.slots.ranges().iter().flat_map(|r| [r.first.wrapping_sub(1), r.last + 1]);
        let adjacent = beside.filter_map(|slot| owners.get(&slot));
        let (_, to) = adjacent.filter(fits).min_by_key(|(_, to)| to.bytes)?;
        let keeps_work = |node: &usize| groups_on_core(layout, *node, from.id) > 1;
        let merge = Proposal::Merge { from: from.id, to: to.id };
        layout.voters(index).iter().all(keeps_work).then_some(merge)
    })
}
