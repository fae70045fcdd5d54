//! A node's cache of slot ownership.
//!
//! The owner's replicated state is authoritative, so a stale entry costs a redirect, never a wrong
//! reply. Every handoff raises the epoch of its slots, and the higher epoch wins.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use engine::{GROUP_NUMBER_MAX, GroupId};
use serde::{Deserialize, Serialize};

use super::{SLOTS, SlotMap, SlotRange, SlotSet};
use crate::plant::Plant;
use crate::sync::lock;

/// A range of slots and the group that owns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The slots.
    pub slots: SlotRange,
    /// The owner's group number.
    pub group: u64,
    /// 0 for the initial owner. Each handoff of the slots raises it.
    pub epoch: u32,
    /// The previous owner has released the slots, and this one is not known to serve them yet.
    pub in_transit: bool,
}

impl Assignment {
    /// Creates an assignment that is not in transit. `group` is a group number.
    #[must_use]
    pub fn new(slots: SlotRange, group: u64, epoch: u32) -> Self {
        Self { slots, group, epoch, in_transit: false }
    }

    /// One assignment per range of `slots`.
    pub(crate) fn of(slots: &SlotSet, group: GroupId, epoch: u32) -> impl Iterator<Item = Self> {
        slots.ranges().iter().map(move |range| Self::new(*range, group.number(), epoch))
    }

    /// Later knowledge about a slot has a higher rank.
    fn rank(&self) -> (u32, bool) {
        (self.epoch, !self.in_transit)
    }
}

/// Where the requests for one slot go. The table version is in the upper half.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Route(u64);

impl Route {
    const IN_TRANSIT: u64 = 1 << 30;
    const THROTTLED: u64 = 1 << 31;

    pub(crate) fn group(self) -> GroupId {
        GroupId(self.0 & (Self::IN_TRANSIT - 1))
    }

    /// The [`SlotTable::version`] that last changed this route.
    pub(crate) fn version(self) -> u32 {
        (self.0 >> 32) as u32
    }

    pub(crate) fn is_in_transit(self) -> bool {
        self.0 & Self::IN_TRANSIT != 0
    }

    /// Whether writes must wait so that a handoff can catch up with them.
    pub(crate) fn is_throttled(self) -> bool {
        self.0 & Self::THROTTLED != 0
    }
}

/// Maps every slot to its owner, as far as this node knows. Looking up a slot takes no lock.
#[derive(Debug)]
pub struct SlotTable {
    initial: SlotMap,
    /// One [`Route`] per slot, allocated at the first change.
    routes: OnceLock<Box<[AtomicU64]>>,
    version: AtomicU32,
    /// Also serializes the changes to `routes`.
    assignments: Mutex<Arc<Vec<Assignment>>>,
    /// The last version whose digest was computed, and that digest.
    digest: Mutex<Option<(u32, [u8; 8])>>,
}

impl SlotTable {
    /// Creates the table of a cluster in which no slot has moved.
    #[must_use]
    pub fn new(initial: SlotMap) -> Self {
        let assignments = (1..=initial.groups() as u64)
            .filter_map(|group| Some(Assignment::new(initial.range_of(GroupId(group))?, group, 0)));
        Self {
            initial,
            routes: OnceLock::new(),
            version: AtomicU32::new(0),
            assignments: Mutex::new(Arc::new(assignments.collect())),
            digest: Mutex::default(),
        }
    }

    /// Returns the owner of a slot, as an ID of generation 0.
    #[must_use]
    pub fn group_of(&self, slot: u16) -> GroupId {
        self.route(slot).group()
    }

    /// Returns the assignments of all slots, in ascending order.
    #[must_use]
    pub fn assignments(&self) -> Arc<Vec<Assignment>> {
        Arc::clone(&lock(&self.assignments))
    }

    /// Returns the slots of the group with this number.
    #[must_use]
    pub(crate) fn slots_of(&self, group: GroupId) -> SlotSet {
        if self.is_initial() {
            return self.initial.range_of(group).into_iter().collect();
        }
        let all = self.assignments();
        all.iter().filter(|a| a.group == group.number()).map(|a| a.slots).collect()
    }

    /// Returns whether no slot is known to have moved.
    #[must_use]
    pub(crate) fn is_initial(&self) -> bool {
        self.version() == 0
    }

    /// Adopts the assignments that are newer than the table's. Invalid ones are ignored.
    pub fn merge(&self, updates: &[Assignment]) {
        let mut known = lock(&self.assignments);
        let (version, mut changed) = (self.version() + 1, false);
        let is_valid =
            |a: &&Assignment| a.slots.is_valid() && (1..=GROUP_NUMBER_MAX).contains(&a.group);
        for new in updates.iter().filter(is_valid) {
            let mut index = known.partition_point(|old| old.slots.last < new.slots.first);
            while let Some(&old) = known.get(index) {
                let Some(slots) = old.slots.overlap(new.slots) else { break };
                if old.rank() >= new.rank() {
                    index += 1;
                    continue;
                }
                let rest = SlotSet::from(old.slots).difference(&slots.into());
                let mut pieces: Vec<_> =
                    rest.ranges().iter().map(|&slots| Assignment { slots, ..old }).collect();
                pieces.push(Assignment { slots, ..*new });
                pieces.sort_unstable_by_key(|piece| piece.slots.first);
                let count = pieces.len();
                Arc::make_mut(&mut known).splice(index..=index, pieces);
                (index, changed) = (index + count, true);

                let flags = if new.in_transit { Route::IN_TRANSIT } else { 0 };
                let word = u64::from(version) << 32 | flags | new.group;
                self.words(slots).iter().for_each(|route| route.store(word, Ordering::Release));
            }
        }
        if changed {
            Arc::make_mut(&mut known).dedup_by(|next, kept| {
                let joins = (next.group, next.rank()) == (kept.group, kept.rank());
                if joins {
                    kept.slots.last = next.slots.last;
                }
                joins
            });
            self.version.store(version, Ordering::Release);
        }
    }

    #[inline]
    pub(crate) fn route(&self, slot: u16) -> Route {
        Route(match self.routes.get() {
            None => self.initial.group_of(slot).0,
            Some(routes) => routes[usize::from(slot % SLOTS)].load(Ordering::Acquire),
        })
    }

    /// The number of completed changes. Routes read later include all of them.
    pub(crate) fn version(&self) -> u32 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the CRC-64/XZ of the assignments in the `postcard` format, in little-endian order.
    pub(crate) fn digest(&self) -> [u8; 8] {
        static CRC: crc::Crc<u64> = crc::Crc::<u64>::new(&crc::CRC_64_XZ);
        // The version is read before the assignments, so a concurrent change invalidates the cache.
        let (mut cached, version) = (lock(&self.digest), self.version());
        cached.take_if(|(of, _)| *of != version && !Plant::StaleTableDigest.is_enabled());
        let compute = || {
            let bytes = postcard::to_extend(&*self.assignments(), Vec::new());
            let bytes = bytes.unwrap_or_else(|_| unreachable!("postcard encodes every assignment"));
            (version, CRC.checksum(&bytes).to_le_bytes())
        };
        cached.get_or_insert_with(compute).1
    }

    /// Divides `slots` by owner. The slots in transit to a group are listed apart, with `true`.
    pub(crate) fn divide(&self, slots: &SlotSet) -> Vec<((GroupId, bool), SlotSet)> {
        let mut owners = std::collections::BTreeMap::<_, Vec<_>>::new();
        for assignment in self.assignments().iter() {
            let shared = SlotSet::from(assignment.slots).intersection(slots);
            for range in shared.ranges() {
                let owner = (GroupId(assignment.group), assignment.in_transit);
                owners.entry(owner).or_default().push(*range);
            }
        }
        owners.into_iter().map(|(owner, ranges)| (owner, ranges.into_iter().collect())).collect()
    }

    pub(crate) fn set_throttled(&self, slots: &SlotSet, throttled: bool) {
        let _writing = lock(&self.assignments);
        let flag = if throttled { Route::THROTTLED } else { 0 };
        for route in slots.ranges().iter().flat_map(|range| self.words(*range)) {
            let word = route.load(Ordering::Relaxed);
            route.store(word & !Route::THROTTLED | flag, Ordering::Release);
        }
    }

    fn words(&self, slots: SlotRange) -> &[AtomicU64] {
        let initial = |slot| AtomicU64::new(self.initial.group_of(slot).0);
        let routes = self.routes.get_or_init(|| (0..SLOTS).map(initial).collect());
        &routes[usize::from(slots.first)..=usize::from(slots.last)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assign(first: u16, last: u16, group: u64, epoch: u32) -> Assignment {
        Assignment::new(SlotRange { first, last }, group, epoch)
    }

    #[test]
    fn the_result_does_not_depend_on_the_order_of_updates() {
        let updates = [
            Assignment { in_transit: true, ..assign(100, 199, 3, 1) },
            assign(100, 199, 3, 1),
            assign(150, 199, 2, 2),
            assign(8192, 8200, 1, 1),
        ];
        for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1]] {
            let table = SlotTable::new(SlotMap::new(2));
            order.iter().for_each(|index| table.merge(&[updates[*index]]));
            let expected = [
                assign(0, 99, 1, 0),
                assign(100, 149, 3, 1),
                assign(150, 199, 2, 2),
                assign(200, 8191, 1, 0),
                assign(8192, 8200, 1, 1),
                assign(8201, 16_383, 2, 0),
            ];
            assert_eq!(**table.assignments(), expected);
            for Assignment { slots, group, .. } in expected {
                for route in [slots.first, slots.last].map(|slot| table.route(slot)) {
                    assert_eq!((route.group().0, route.is_in_transit()), (group, false));
                }
            }
            assert_eq!(table.slots_of(GroupId(1)).to_string(), "0-99,200-8200");
        }
    }

    #[test]
    fn old_and_invalid_updates_change_nothing() {
        let table = SlotTable::new(SlotMap::new(2));
        table.merge(&[assign(0, 9, 2, 0), assign(9, 0, 2, 1), assign(0, SLOTS, 2, 1)]);
        table.merge(&[assign(0, 9, 0, 1), assign(0, 9, GROUP_NUMBER_MAX + 1, 1)]);
        table.set_throttled(&SlotRange::ALL.into(), true);
        assert!(table.is_initial() && table.route(0).is_throttled());
        assert_eq!(table.group_of(0), GroupId(1));
    }
}
