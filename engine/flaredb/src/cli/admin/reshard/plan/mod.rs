//! Resharding decisions, without I/O: the split point, the new group's number and leader, the
//! sources of a move, the memory check and the state of a job.

use std::collections::{BTreeMap, BTreeSet};

use engine::{GROUP_NUMBER_MAX, GroupId, NodeId, shard_of};

use super::error::ReshardError;
use crate::cli::admin::plan::Seen;
use crate::kv::handoff::{OutgoingInfo, Ownership};
use crate::placement::split::each_slot;
pub(super) use crate::placement::split::{SlotBytes, bytes_in, split_point};
use crate::slots::{Assignment, SLOTS, SlotRange, SlotSet};

/// Parses `FIRST-LAST` or a single slot.
pub(in crate::cli::admin) fn parse_range(text: &str) -> Result<SlotRange, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last && last < SLOTS => Ok(SlotRange { first, last }),
        _ => Err(format!(
            "expected a slot range FIRST-LAST with 0 <= FIRST <= LAST <= {}, such as 100-199",
            SLOTS - 1
        )),
    }
}

/// Returns the range of the job that splits a group at `slot`.
pub(super) fn split_range(slot: u16) -> SlotRange {
    SlotRange { first: slot, last: SLOTS - 1 }
}

/// Checks that a group can be split, and that `slot`, if given, leaves slots on both sides.
pub(super) fn check_split(
    group: u64,
    owned: &SlotSet,
    slot: Option<u16>,
) -> Result<(), ReshardError> {
    if owned.len() < 2 {
        return Err(ReshardError::TooFewSlots { group, slots: owned.len() });
    }
    match slot {
        Some(slot) if !each_slot(owned).skip(1).any(|other| other == slot) => {
            Err(ReshardError::SplitPoint { group, slot, owned: owned.clone() })
        }
        _ => Ok(()),
    }
}

/// Returns the slots of `range` by owning group number.
pub(super) fn owners_in(table: &[Assignment], range: SlotRange) -> BTreeMap<u64, SlotSet> {
    let range = SlotSet::from(range);
    let mut owners = BTreeMap::<u64, SlotSet>::new();
    for assignment in table {
        let slots = range.intersection(&assignment.slots.into());
        if !slots.is_empty() {
            let owned = owners.entry(assignment.group).or_default();
            *owned = owned.union(&slots);
        }
    }
    owners
}

/// Returns the number for a new group: the lowest one above `initial` that is not in `used`, on the
/// core with the fewest groups.
pub(super) fn new_number(initial: usize, cores: usize, used: &BTreeSet<u64>) -> Option<u64> {
    let mut groups_by_core = vec![0usize; cores.max(1)];
    for number in used {
        groups_by_core[shard_of(GroupId(*number), cores)] += 1;
    }
    let (first, fewest) = (initial as u64 + 1, *groups_by_core.iter().min()?);
    let mut taken = used.range(first..).copied().peekable();
    let (mut best, mut best_groups) = (None, usize::MAX);
    for number in (first..=GROUP_NUMBER_MAX).filter(|number| taken.next_if_eq(number).is_none()) {
        let groups = groups_by_core[shard_of(GroupId(number), cores)];
        if groups == fewest {
            return Some(number);
        }
        if groups < best_groups {
            (best, best_groups) = (Some(number), groups);
        }
    }
    best
}

/// Returns the voter that should lead a new group: one that is not draining and leads the fewest
/// groups on the group's core, so that the balancer has no reason to move it.
pub(super) fn first_leader(
    seen: &BTreeMap<GroupId, Seen>,
    group: GroupId,
    voters: &BTreeSet<NodeId>,
    cores: usize,
) -> Option<NodeId> {
    voters.iter().copied().min_by_key(|node| {
        let draining = seen.values().any(|seen| seen.draining.contains(node));
        let leads = |seen: &Seen| seen.leader().is_some_and(|(leader, _)| leader == *node);
        let led = || seen.iter().filter(|(_, seen)| leads(seen));
        let on_core = led().filter(|(id, _)| shard_of(**id, cores) == shard_of(group, cores));
        (draining, on_core.count(), led().count())
    })
}

/// Returns a node that must be reachable before a group with these voters can be created: a voter,
/// or any node if enough are down to hide all replicas of a group, whose number may be chosen.
pub(super) fn missing_node(
    seen: &BTreeMap<GroupId, Seen>,
    voters: &BTreeSet<NodeId>,
    unreachable: &[NodeId],
) -> Option<NodeId> {
    let sizes = seen.values().filter_map(Seen::leader).map(|(_, report)| report.conf.voters.len());
    let may_hide_group = sizes.min().is_some_and(|size| unreachable.len() >= size);
    unreachable.iter().copied().find(|node| voters.contains(node) || may_hide_group)
}

/// The memory that keys and values use on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Memory {
    used: u64,
    /// Zero for no limit.
    limit: u64,
}

impl Memory {
    /// Parses the reply to `INFO memory`.
    pub(super) fn parse(info: &str) -> Option<Self> {
        let field =
            |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        Some(Self { used: field("used_memory_dataset:")?, limit: field("maxmemory:")? })
    }

    /// Checks that `node` can hold `needed` more bytes.
    pub(super) fn check(self, node: NodeId, needed: u64) -> Result<(), ReshardError> {
        let Self { used, limit } = self;
        if limit > 0 && needed > 0 && used.saturating_add(needed) > limit {
            return Err(ReshardError::Memory { node, used, limit, needed });
        }
        Ok(())
    }
}

/// A request that group `from` give its slots within `range` to group `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) from: GroupId,
    pub(super) to: GroupId,
    pub(super) range: SlotRange,
    /// Whether `from` is destroyed afterwards.
    pub(super) retire: bool,
}

/// The state of a [`Job`], as its source reports it.
#[derive(Debug)]
pub(super) enum JobState<'a> {
    /// The source has given away all its slots in the range.
    Done,
    Running(&'a OutgoingInfo),
    /// The job has not started, or it ended early.
    NotRunning,
    /// The source is running another job.
    Blocked(&'a OutgoingInfo),
}

impl Job {
    /// Returns the slots that the source has yet to give away.
    pub(super) fn remaining(&self, source: &Ownership) -> SlotSet {
        source.slots().intersection(&self.range.into())
    }

    pub(super) fn state<'a>(&self, source: &'a Ownership) -> JobState<'a> {
        let is_this = |outgoing: &OutgoingInfo| {
            (outgoing.to, outgoing.range, source.retiring) == (self.to.0, self.range, self.retire)
        };
        let done = self.remaining(source).is_empty() && (source.retiring || !self.retire);
        match &source.outgoing {
            Some(outgoing) if is_this(outgoing) => JobState::Running(outgoing),
            _ if done => JobState::Done,
            Some(outgoing) => JobState::Blocked(outgoing),
            None => JobState::NotRunning,
        }
    }

    /// Checks that the source can start this job or is already running it.
    pub(super) fn check(&self, source: &Ownership) -> Result<(), ReshardError> {
        let group = self.from.number();
        match (self.state(source), source.incoming.first()) {
            (JobState::Blocked(other), _) => {
                Err(ReshardError::Sending { group, to: GroupId(other.to).number() })
            }
            (JobState::NotRunning, Some(incoming)) if self.retire => {
                Err(ReshardError::Receiving { group, from: GroupId(incoming.from).number() })
            }
            _ => Ok(()),
        }
    }
}

/// Returns the running job of `source` if it has the form of a split: it moves everything from one
/// slot upwards to a group above the initial count.
pub(super) fn running_split(source: &Ownership, initial: usize) -> Option<Job> {
    let outgoing = source.outgoing.as_ref()?;
    let (to, range) = (GroupId(outgoing.to), outgoing.range);
    let is_split =
        !source.retiring && to.number() > initial as u64 && range == split_range(range.first);
    is_split.then_some(Job { from: GroupId(source.group), to, range, retire: false })
}

#[cfg(test)]
mod tests;
