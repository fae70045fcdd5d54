//! The map from group ID to slot.

use raft_core::GroupId;

/// The slot number that marks an empty bucket.
const FREE: u32 = u32::MAX;

/// Maps a `GroupId` to its slot with an open-addressing table and a fixed hash. Every message needs
/// a lookup. Iteration uses a separate sorted list, never the table.
#[derive(Clone, Debug, Default)]
pub struct Router {
    table: Vec<(GroupId, u32)>,
    sorted: Vec<GroupId>,
}

impl Router {
    /// Creates an empty router.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the slot of `group`, if any.
    #[must_use]
    #[inline]
    pub fn slot(&self, group: GroupId) -> Option<u32> {
        let mask = self.table.len().wrapping_sub(1);
        let mut bucket = Self::home(group, mask);
        loop {
            match *self.table.get(bucket)? {
                (_, FREE) => return None,
                (id, slot) if id == group => return Some(slot),
                _ => bucket = (bucket + 1) & mask,
            }
        }
    }

    /// Sets the slot of `group` and returns whether the group is new. An existing group keeps its
    /// slot.
    pub fn insert(&mut self, group: GroupId, slot: u32) -> bool {
        assert!(slot != FREE, "the highest slot number is reserved");
        if (self.sorted.len() + 1) * 4 > self.table.len() * 3 {
            self.grow();
        }
        let bucket = self.bucket(group);
        if self.table[bucket].1 != FREE {
            return false;
        }
        self.table[bucket] = (group, slot);
        let at = self.sorted.partition_point(|g| *g < group);
        self.sorted.insert(at, group);
        true
    }

    /// Removes `group` and returns its slot, if it had one.
    pub fn remove(&mut self, group: GroupId) -> Option<u32> {
        let slot = self.slot(group)?;
        let mask = self.table.len() - 1;
        let mut hole = self.bucket(group);
        self.table[hole].1 = FREE;
        // Backward-shift deletion: entries displaced past the hole move into it, so that lookups
        // can stop at the first empty bucket.
        let mut next = (hole + 1) & mask;
        while self.table[next].1 != FREE {
            let home = Self::home(self.table[next].0, mask);
            if (next.wrapping_sub(home) & mask) >= (next.wrapping_sub(hole) & mask) {
                self.table[hole] = self.table[next];
                self.table[next].1 = FREE;
                hole = next;
            }
            next = (next + 1) & mask;
        }
        let at = self.sorted.partition_point(|g| *g < group);
        self.sorted.remove(at);
        Some(slot)
    }

    /// Returns the groups in ascending order.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = GroupId> + '_ {
        self.sorted.iter().copied()
    }

    /// Returns the number of groups.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sorted.len()
    }

    /// Returns whether there are no groups.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sorted.is_empty()
    }

    /// Returns the bucket that holds `group`, or the one to insert it in. The table is at most
    /// three quarters full.
    fn bucket(&self, group: GroupId) -> usize {
        let mask = self.table.len() - 1;
        let mut bucket = Self::home(group, mask);
        while self.table[bucket].1 != FREE && self.table[bucket].0 != group {
            bucket = (bucket + 1) & mask;
        }
        bucket
    }

    /// The first bucket to probe for `group`.
    fn home(group: GroupId, mask: usize) -> usize {
        (group.0.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as usize & mask
    }

    fn grow(&mut self) {
        let size = (self.table.len() * 2).max(8);
        let old = std::mem::replace(&mut self.table, vec![(GroupId(0), FREE); size]);
        for (group, slot) in old.into_iter().filter(|(_, slot)| *slot != FREE) {
            let bucket = self.bucket(group);
            self.table[bucket] = (group, slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Router;
    use raft_core::GroupId;

    #[test]
    fn every_group_keeps_its_slot() {
        let mut router = Router::new();
        assert_eq!(router.slot(GroupId(0)), None);
        for slot in 0..1000_u32 {
            let group = GroupId(u64::from(slot).wrapping_mul(0x1234_5678_9ABC_DEF1));
            assert!(router.insert(group, slot));
            assert!(!router.insert(group, slot + 1));
        }
        for slot in 0..1000_u32 {
            let group = GroupId(u64::from(slot).wrapping_mul(0x1234_5678_9ABC_DEF1));
            assert_eq!(router.slot(group), Some(slot));
        }
        assert_eq!(router.slot(GroupId(5)), None);
        assert_eq!((router.len(), router.is_empty()), (1000, false));
        assert!(router.groups().is_sorted());
    }

    #[test]
    fn removal_keeps_other_groups_reachable() {
        let group = |n: u32| GroupId(u64::from(n).wrapping_mul(0x1234_5678_9ABC_DEF1));
        for step in 2..7 {
            let mut router = Router::new();
            (0..500).for_each(|n| assert!(router.insert(group(n), n)));
            for n in (0..500).step_by(step) {
                assert_eq!(router.remove(group(n)), Some(n));
                assert_eq!(router.remove(group(n)), None);
            }
            for n in 0..500 {
                let kept = !(n as usize).is_multiple_of(step);
                assert_eq!(router.slot(group(n)), kept.then_some(n), "{n} of {step}");
            }
            assert_eq!(router.len(), 500 - 500_usize.div_ceil(step));
            (0..500).step_by(step).for_each(|n| assert!(router.insert(group(n), n)));
            assert!((0..500).all(|n| router.slot(group(n)) == Some(n)));
        }
    }
}
