//! Chooses a group to split or merge.
//!
//! A merge leaves a group at no more than half of either split threshold, and a split leaves about
//! twice the merge threshold or more, so neither undoes the other.
//!
//! Groups whose last attempt has failed take turns after all others. However many of them fail for
//! ever, they then starve no group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use engine::{GROUP_NUMBER_MAX, GroupId, shard_of};

use super::layout::Layout;
use super::{GroupState, Proposal, SETTLE_MS, SplitProposal, Status};
use crate::host::Keys;
use crate::plant::AutopilotPlant;
use crate::record::Policy;

/// The most splits in place that run at once.
const SPLITS_MAX: usize = 8;

pub(super) fn propose<K: Keys>(layout: &Layout<'_, K>) -> Option<Proposal> {
    if K::SPLITS_IN_PLACE {
        return merge(layout);
    }
    remove_abandoned(layout).or_else(|| split(layout)).or_else(|| merge(layout))
}

/// The groups that are healthy and have been unchanged for `quiet_ms`.
fn settled<'a, K: Keys>(
    layout: &'a Layout<'_, K>,
    quiet_ms: u64,
) -> impl Iterator<Item = (usize, &'a GroupState<K>)> {
    let groups = layout.observation.groups.iter().enumerate();
    groups.filter(move |(index, group)| layout.is_free(*index) && group.quiet_ms >= quiet_ms)
}

fn has_room<K: Keys>(layout: &Layout<'_, K>, group: usize, bytes: u64) -> bool {
    layout.voters(group).iter().all(|node| layout.accepts(*node, bytes))
}

/// Returns the number of groups that may own keys, and the number that keeps all cores busy.
fn counts<K: Keys>(layout: &Layout<'_, K>) -> (u64, u64) {
    let groups = layout.observation.groups.iter();
    let owners = groups.filter(|group| !group.has_leader || !group.keys.is_empty()).count() as u64;
    let up = layout.observation.nodes.iter().filter(|node| node.status == Status::Up);
    match layout.record.policy.min_groups {
        0 => (owners, 2 * up.map(|node| node.cores).sum::<u64>()),
        wanted => (owners, wanted),
    }
}

fn remove_abandoned<K: Keys>(layout: &Layout<'_, K>) -> Option<Proposal> {
    let is_abandoned = |group: &GroupState<K>| layout.record.abandoned.contains(&group.id);
    let (_, group) =
        settled(layout, SETTLE_MS).find(|(_, g)| is_abandoned(g) && g.keys.is_empty())?;
    let home = layout.observation.groups.iter().find(|group| K::may_be_home(GroupId(group.id)))?;
    Some(Proposal::Merge { from: group.id, to: home.id })
}

fn split<K: Keys>(layout: &Layout<'_, K>) -> Option<Proposal> {
    let policy = &layout.record.policy;
    let (groups, wanted) = counts(layout);
    let is_due = |(index, group): &(usize, &GroupState<K>)| {
        (is_large(group, policy, groups < wanted) || is_hot(group, policy))
            && group.keys.is_divisible()
            && has_room(layout, *index, group.bytes / 2)
    };
    // A failed split is not repeated until its group has been removed.
    let exists = |group: &GroupState<K>| layout.record.abandoned.contains(&group.id);
    if layout.observation.groups.iter().any(|group| group.has_leader && exists(group)) {
        return None;
    }
    // The choice must last while the split is prepared, so sizes count only by their magnitude.
    let rank = |(_, group): &(usize, &GroupState<K>)| (group.bytes.checked_ilog2(), group.quiet_ms);
    let (index, group) = settled(layout, policy.cooldown_ms).filter(is_due).max_by_key(rank)?;
    let number = new_number(layout, index, layout.record.last_number)?;
    Some(Proposal::Split { from: group.id, number })
}

/// Chooses the largest groups that are due. One above the size limit waits for no cooldown, or a
/// bulk load would outrun the splits.
pub(super) fn split_in_place<K: Keys>(layout: &mut Layout<'_, K>) -> Vec<SplitProposal> {
    let (record, policy) = (layout.record, &layout.record.policy);
    let (groups, wanted) = counts(layout);
    let mut candidates = Vec::from_iter(layout.observation.groups.iter().enumerate());
    candidates.retain(|(_, group)| group.keys.is_divisible() && !group.is_split_deferred);
    candidates.sort_by_key(|(_, group)| (group.split_failed_at_ms, Reverse(group.bytes)));
    let mut splits: Vec<SplitProposal> = Vec::new();
    for (index, group) in candidates {
        let running = record.splits.len() + splits.len();
        if running >= SPLITS_MAX {
            break;
        }
        let is_settled = group.quiet_ms >= policy.cooldown_ms;
        let lacks_groups = groups + (running as u64) < wanted;
        let is_large = is_large(group, policy, is_settled && lacks_groups);
        let is_hot = is_settled && is_hot(group, policy);
        if (is_large || is_hot) && layout.can_split_in_place(index) {
            let last = splits.last().map_or(record.last_number, |split| split.child);
            let Some(child) = new_number(layout, index, last) else { break };
            let voters = group.voters.clone();
            splits.push(SplitProposal { parent: group.id, child, voters, is_large, is_hot });
            layout.occupy(index);
        }
    }
    splits
}

fn exceeds(value: u64, limit: u64) -> bool {
    limit > 0 && value > limit
}

fn is_large<K>(group: &GroupState<K>, policy: &Policy, lacks_groups: bool) -> bool {
    exceeds(group.bytes, policy.split_bytes)
        || lacks_groups && exceeds(group.bytes, policy.merge_bytes.saturating_mul(4))
}

fn is_hot<K>(group: &GroupState<K>, policy: &Policy) -> bool {
    exceeds(group.ops_per_second.unwrap_or(0), policy.split_ops)
}

/// The number of groups on the core of `node` that runs group `id`.
fn groups_on_core<K: Keys>(layout: &Layout<'_, K>, node: usize, id: u64) -> usize {
    let cores = layout.observation.nodes[node].cores as usize;
    let core = |id: u64| shard_of(GroupId(id), cores);
    layout.groups_on(node).filter(|g| core(layout.observation.groups[*g].id) == core(id)).count()
}

/// An unused number soon after `last`: the one on the least used cores of the voters of `group`.
fn new_number<K: Keys>(layout: &Layout<'_, K>, group: usize, last: u64) -> Option<u64> {
    let (observation, voters) = (layout.observation, layout.voters(group));
    if AutopilotPlant::GroupNumberIssuedTwice.is_enabled() {
        return Some(observation.initial_groups + 1);
    }
    let used: BTreeSet<u64> = observation.groups.iter().map(|g| GroupId(g.id).number()).collect();
    let first = last.max(observation.initial_groups).saturating_add(1);
    let cores = voters.iter().map(|node| observation.nodes[*node].cores).max()?;
    let sharing = |id: &u64| voters.iter().map(|n| groups_on_core(layout, *n, *id)).sum::<usize>();
    let free = (first..=GROUP_NUMBER_MAX).filter(|number| !used.contains(number));
    let free = free.filter(|number| !K::may_be_home(GroupId(*number)));
    free.take(cores as usize).min_by_key(sharing)
}

/// Merges the smallest group that can be merged into the owner of adjacent keys.
fn merge<K: Keys>(layout: &Layout<'_, K>) -> Option<Proposal> {
    let policy = &layout.record.policy;
    let (groups, wanted) = counts(layout);
    if groups <= wanted {
        return None;
    }
    let mut owners = BTreeMap::new();
    let mut small = Vec::new();
    for (index, group) in settled(layout, policy.cooldown_ms) {
        owners.extend(group.keys.edges().map(|edge| (edge, (index, group))));
        let is_small = group.bytes < policy.merge_bytes
            && !group.is_merge_deferred
            && !K::may_be_home(GroupId(group.id));
        small.extend(is_small.then_some(index));
    }
    let all = &layout.observation.groups;
    small.sort_by_key(|index| (all[*index].merge_failed_at_ms, all[*index].bytes));
    let is_within = |sum: u64, limit: u64| limit == 0 || sum <= limit / 2;
    small.into_iter().find_map(|index| {
        let from = &layout.observation.groups[index];
        let fits = |(other, to): &&(usize, &GroupState<K>)| {
            let ops = from.ops_per_second.zip(to.ops_per_second).map(|(one, other)| one + other);
            to.voters.len() >= from.voters.len()
                && is_within(from.bytes + to.bytes, policy.split_bytes)
                && ops.is_some_and(|ops| is_within(ops, policy.split_ops))
                && has_room(layout, *other, from.bytes)
        };
        let edges = from.keys.adjacent_edges(GroupId(from.id));
        let adjacent = edges.filter_map(|edge| owners.get(&edge));
        let (_, to) = adjacent.filter(fits).min_by_key(|(_, to)| to.bytes)?;
        let keeps_work = |node: &usize| groups_on_core(layout, *node, from.id) > 1;
        let merge = Proposal::Merge { from: from.id, to: to.id };
        (!K::KEEPS_CORES_BUSY || layout.voters(index).iter().all(keeps_work)).then_some(merge)
    })
}
