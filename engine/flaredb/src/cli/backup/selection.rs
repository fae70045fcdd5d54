//! Chooses the group from which a salvage takes each slot. Pure.
//!
//! The surviving replicas of different groups end at different times, so a slot may have several
//! owners or none. The copy with the highest epoch wins. A source's retained copy counts for the
//! epoch of its target, but ranks below the target's own copy.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use engine::GroupId;

use crate::kv::handoff::Ownership;
use crate::slots::{Assignment, SlotRange, SlotSet};

/// How far the replayed state of a group can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Whole,
    /// The most advanced replica could not be read to its end.
    Truncated,
    /// Another node knows that the group was destroyed, so this replica was left behind.
    Destroyed,
}

/// A readable copy of some slots.
#[derive(Debug)]
struct SlotCopy {
    slots: SlotSet,
    epoch: u32,
    /// For a copy that was retained after its release, the target of the handoff.
    released_to: Option<GroupId>,
}

/// The slots in the replayed state of one group.
#[derive(Debug)]
pub(super) struct Found {
    group: GroupId,
    condition: Condition,
    copies: Vec<SlotCopy>,
    /// Hidden partitions, with their sources. They are incomplete and serve only as evidence.
    incoming: Vec<(GroupId, SlotSet)>,
    /// The handoffs that this group completed.
    released: Vec<Assignment>,
}

impl Found {
    pub(super) fn new(group: GroupId, ownership: &Ownership, condition: Condition) -> Self {
        let owned = ownership.partitions.iter().map(|partition| SlotCopy {
            slots: partition.slots.clone(),
            epoch: partition.epoch,
            released_to: None,
        });
        let retained = ownership.outgoing.iter().filter(|job| job.released).map(|job| SlotCopy {
            slots: job.slots.clone(),
            epoch: job.epoch,
            released_to: Some(GroupId(job.to)),
        });
        let incoming = ownership.incoming.iter().map(|i| (GroupId(i.from), i.slots.clone()));
        Self {
            group,
            condition,
            copies: owned.chain(retained).collect(),
            incoming: incoming.collect(),
            released: ownership.released.clone(),
        }
    }

    pub(super) fn group(&self) -> GroupId {
        self.group
    }

    pub(super) fn released(&self) -> &[Assignment] {
        &self.released
    }

    pub(super) fn condition(&self) -> Condition {
        self.condition
    }
}

/// Assigns every slot to exactly one group, or lists it as missing.
#[derive(Debug)]
pub(super) struct Selection {
    sources: BTreeMap<GroupId, SlotSet>,
    missing: SlotSet,
    superseded: SlotSet,
}

impl Selection {
    pub(super) fn of(groups: &[Found]) -> Self {
        let mut copies: Vec<_> =
            groups.iter().flat_map(|found| found.copies.iter().map(move |c| (found, c))).collect();
        copies.sort_by_key(|(_, copy)| (Reverse(copy.epoch), copy.released_to.is_some()));
        let mut selection = Self {
            sources: BTreeMap::new(),
            missing: SlotRange::ALL.into(),
            superseded: SlotSet::default(),
        };
        for (holder, copy) in copies {
            let taken = copy.slots.intersection(&selection.missing);
            if taken.is_empty() {
                continue;
            }
            let superseded = superseded(groups, holder, copy).intersection(&taken);
            selection.superseded = selection.superseded.union(&superseded);
            selection.missing = selection.missing.difference(&taken);
            let slots = selection.sources.entry(holder.group).or_default();
            *slots = slots.union(&taken);
        }
        selection
    }

    /// The slots to take from each group.
    pub(super) fn sources(&self) -> &BTreeMap<GroupId, SlotSet> {
        &self.sources
    }

    /// The slots of which no copy was found.
    pub(super) fn missing(&self) -> &SlotSet {
        &self.missing
    }

    /// The selected slots that may have had a later owner, whose copy was not found.
    pub(super) fn superseded(&self) -> &SlotSet {
        &self.superseded
    }
}

/// Returns the slots that, by the evidence in `groups`, may have had an owner after this copy.
fn superseded(groups: &[Found], holder: &Found, copy: &SlotCopy) -> SlotSet {
    if holder.condition == Condition::Destroyed {
        return copy.slots.clone();
    }
    let whole = |id| groups.iter().find(|g| g.group == id && g.condition == Condition::Whole);
    let union = |all: SlotSet, (_, slots): &(GroupId, SlotSet)| all.union(slots);
    let moves = groups.iter().flat_map(|found| &found.released);
    let moved = moves.filter(|to| to.epoch > copy.epoch).map(|to| to.slots).collect();
    // A group that offered a slot owned it. That was before this copy only if the copy has moved
    // too, and then a readable sender would show any later epoch.
    let offers = groups.iter().flat_map(|found| &found.incoming);
    let later = offers
        .filter(|(from, _)| *from != holder.group && (copy.epoch == 0 || whole(*from).is_none()))
        .fold(moved, union);
    let Some(target) = copy.released_to else { return later };
    // A retained copy is current only while the target still waits for the release.
    let waiting = whole(target).into_iter().flat_map(|target| &target.incoming);
    let waiting = waiting.filter(|(from, _)| *from == holder.group).fold(SlotSet::default(), union);
    later.union(&copy.slots.difference(&waiting))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOW: SlotRange = SlotRange { first: 0, last: 99 };
    const HIGH: SlotRange = SlotRange { first: 100, last: 16_383 };

    fn group(number: u64) -> Found {
        let (copies, incoming, released) = Default::default();
        Found { group: GroupId(number), condition: Condition::Whole, copies, incoming, released }
    }

    impl Found {
        fn owning(mut self, range: SlotRange, epoch: u32) -> Self {
            self.copies.push(SlotCopy { slots: range.into(), epoch, released_to: None });
            self
        }

        fn retaining(mut self, range: SlotRange, epoch: u32, to: u64) -> Self {
            self.copies.push(SlotCopy {
                slots: range.into(),
                epoch,
                released_to: Some(GroupId(to)),
            });
            self
        }

        fn having_released(mut self, range: SlotRange, epoch: u32, to: u64) -> Self {
            self.released.push(Assignment::new(range, to, epoch));
            self
        }

        fn receiving(mut self, range: SlotRange, from: u64) -> Self {
            self.incoming.push((GroupId(from), range.into()));
            self
        }
    }

    /// Describes the selection, which must not depend on the order of the groups.
    fn select<const N: usize>(mut groups: [Found; N]) -> String {
        let describe = |groups: &[Found]| {
            let Selection { sources, missing, superseded } = Selection::of(groups);
            let sources = sources.into_iter().map(|(group, slots)| (group.to_string(), slots));
            let all = sources.chain([("missing".into(), missing), ("stale".into(), superseded)]);
            let all = all.filter(|(_, slots)| !slots.is_empty());
            all.map(|(name, slots)| format!("{name}={slots}")).collect::<Vec<_>>().join(" ")
        };
        let text = describe(&groups);
        groups.reverse();
        assert_eq!(describe(&groups), text);
        text
    }

    #[test]
    fn the_highest_epoch_wins() {
        let behind = || group(1).owning(SlotRange::ALL, 0);
        assert_eq!(select([behind(), group(2).owning(HIGH, 1)]), "1=0-99 2=100-16383");
        let twice = [behind(), group(2).owning(HIGH, 1), group(3).owning(HIGH, 2)];
        assert_eq!(select(twice), "1=0-99 3=100-16383");
    }

    #[test]
    fn a_hidden_partition_is_never_taken() {
        let target = || group(2).receiving(HIGH, 1);
        assert_eq!(select([group(1).owning(SlotRange::ALL, 0), target()]), "1=0-16383");
        assert_eq!(select([group(1).owning(LOW, 0), target()]), "1=0-99 missing=100-16383");
    }

    #[test]
    fn a_retained_copy_is_taken_unless_the_target_owns_the_slots() {
        let source = || group(1).owning(LOW, 0).retaining(HIGH, 1, 2);
        assert_eq!(select([source(), group(2).receiving(HIGH, 1)]), "1=0-16383");
        assert_eq!(select([source(), group(2).owning(HIGH, 1)]), "1=0-99 2=100-16383");
    }

    #[test]
    fn a_retained_copy_is_reported_if_the_target_may_have_served() {
        let source = || group(1).owning(LOW, 0).retaining(HIGH, 1, 2);
        let truncated = Found { condition: Condition::Truncated, ..group(2).receiving(HIGH, 1) };
        for target in [group(2), group(3), truncated] {
            assert_eq!(select([source(), target]), "1=0-16383 stale=100-16383");
        }
    }

    #[test]
    fn a_retained_copy_outranks_an_earlier_owner() {
        let groups = [
            group(1).owning(SlotRange::ALL, 0),
            group(2).retaining(HIGH, 2, 3),
            group(3).receiving(HIGH, 2),
        ];
        assert_eq!(select(groups), "1=0-99 2=100-16383");
    }

    #[test]
    fn an_owner_is_reported_if_another_group_released_its_slots_later() {
        let between = || group(2).having_released(HIGH, 2, 3);
        let behind = group(1).owning(SlotRange::ALL, 0);
        assert_eq!(select([behind, between()]), "1=0-16383 stale=100-16383");
        let target = group(3).owning(LOW, 0).owning(HIGH, 2);
        assert_eq!(select([target, between()]), "3=0-16383");
    }

    #[test]
    fn an_offer_by_another_group_shows_a_later_move() {
        let receiver = || group(3).receiving(HIGH, 2);
        let owner = |epoch| group(1).owning(SlotRange::ALL, epoch);
        assert_eq!(select([owner(0), group(2), receiver()]), "1=0-16383 stale=100-16383");
        assert_eq!(select([owner(4), receiver()]), "1=0-16383 stale=100-16383");
        // Group 2 cancelled its offer and gave the slots to group 1.
        assert_eq!(select([owner(4), group(2), receiver()]), "1=0-16383");
    }

    #[test]
    fn a_destroyed_group_is_a_last_resort() {
        let merged = || Found { condition: Condition::Destroyed, ..group(2).owning(HIGH, 0) };
        let heir = || group(1).owning(LOW, 0);
        assert_eq!(select([heir().owning(HIGH, 1), merged()]), "1=0-16383");
        assert_eq!(select([heir(), merged()]), "1=0-99 2=100-16383 stale=100-16383");
    }

    #[test]
    fn slots_without_a_copy_are_missing() {
        assert_eq!(select([]), "missing=0-16383");
        assert_eq!(select([group(1), group(2).owning(HIGH, 1)]), "2=100-16383 missing=0-99");
    }
}
