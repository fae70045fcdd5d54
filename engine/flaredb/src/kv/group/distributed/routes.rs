//! Finds the group of each key of a transaction.
//!
//! A batch has hundreds of slots, but groups own long ranges of them. So a lookup searches only
//! the slots at which the owner changes.

use engine::GroupId;

use crate::slots::{SLOTS, slot_of};

/// The owners of a request's slots. A *part* is an index into [`Routes::groups`].
#[derive(Debug, Default)]
pub(super) struct Routes {
    groups: Vec<GroupId>,
    /// The first slot and the part of each range with one owner. Sorted by slot.
    ranges: Vec<(u16, usize)>,
    /// One bit per slot, which is set if the slot has a route.
    routed: Vec<u8>,
}

impl Routes {
    /// `routes` may have any order. If a slot has several, the last one counts.
    pub(super) fn new(routes: &[(u16, GroupId)]) -> Self {
        if !routes.is_sorted_by_key(|(slot, _)| *slot) {
            let mut sorted = routes.to_vec();
            sorted.sort_by_key(|(slot, _)| *slot);
            return Self::new(&sorted);
        }
        let starts = Vec::from_iter(routes.chunk_by(|a, b| a.1 == b.1).map(|range| range[0]));
        let mut groups = Vec::from_iter(starts.iter().map(|(_, group)| *group));
        groups.sort_unstable_by_key(|group| group.0);
        groups.dedup();
        let part_of = |group: GroupId| groups.partition_point(|other| other.0 < group.0);
        let ranges = starts.into_iter().map(|(slot, group)| (slot, part_of(group))).collect();
        let mut routed = vec![0u8; usize::from(SLOTS / 8)];
        for &(slot, _) in routes.iter().filter(|(slot, _)| *slot < SLOTS) {
            routed[usize::from(slot / 8)] |= 1u8 << (slot % 8);
        }
        Self { groups, ranges, routed }
    }

    /// The distinct groups of all routes, in ascending order.
    pub(super) fn groups(&self) -> &[GroupId] {
        &self.groups
    }

    /// Returns the part of a key, or `None` if its slot has no route.
    pub(super) fn part_of(&self, key: &[u8]) -> Option<usize> {
        self.part_of_slot(slot_of(key))
    }

    fn part_of_slot(&self, slot: u16) -> Option<usize> {
        let bits = *self.routed.get(usize::from(slot / 8))?;
        let started = self.ranges.partition_point(|(first, _)| *first <= slot);
        (bits & (1u8 << (slot % 8)) != 0).then(|| self.ranges[started - 1].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_has_its_last_route_and_none_from_its_neighbours() {
        let all: [(u16, u64); 9] =
            [(3, 7), (9, 7), (20, 2), (9, 5), (0, 2), (9, 7), (SLOTS - 1, 7), (SLOTS, 1), (3, 2)];
        let all = all.map(|(slot, group)| (slot, GroupId(group)));
        for count in 0..=all.len() {
            let routes = Routes::new(&all[..count]);
            for slot in (0..32).chain(SLOTS - 2..SLOTS) {
                let expected = all[..count].iter().rfind(|it| it.0 == slot).map(|it| it.1);
                let found = routes.part_of_slot(slot).map(|part| routes.groups()[part]);
                assert_eq!(found, expected, "slot {slot} with {count} routes");
            }
        }
        assert_eq!(Routes::new(&all).groups(), [1, 2, 5, 7].map(GroupId));
    }
}
