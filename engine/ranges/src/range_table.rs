//! A cache of the owners of keys. Any entry may be stale, because ranges check each key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::GroupId;

use crate::bounds::{Bounds, FIRST_RANGE, is_before};
use crate::wire::Version;

/// Groups are named without their generations.
#[derive(Clone, Debug, Default)]
pub(crate) struct RangeTable {
    /// In ascending order. Lookups are frequent, and changes are rare.
    by_start: Vec<(Bytes, GroupId)>,
    /// Rises with each change of `by_start`.
    version: u64,
    starts: BTreeMap<GroupId, Bytes>,
    /// The groups that had no leader for their latest request.
    down: BTreeSet<GroupId>,
    /// The highest index that a read of each group has seen, since its bounds were learned.
    indexes: BTreeMap<GroupId, u64>,
}

impl RangeTable {
    #[inline]
    pub(crate) fn owner(&self, key: &[u8]) -> GroupId {
        self.group_before(self.first_after(key))
    }

    /// Returns the owner of the keys just below `key`.
    pub(crate) fn owner_before(&self, key: &[u8]) -> GroupId {
        self.group_before(self.first_from(key))
    }

    /// Returns the start of the range that has the last keys below an optional `end`.
    pub(crate) fn last_start_before(&self, end: Option<&Bytes>) -> Bytes {
        let below = end.map_or(self.by_start.len(), |end| self.first_from(end));
        self.by_start[..below].last().map(|(start, _)| start.clone()).unwrap_or_default()
    }

    /// Returns the end of the range that has `key`.
    pub(crate) fn end_after(&self, key: &[u8]) -> Option<&Bytes> {
        self.by_start.get(self.first_after(key)).map(|(start, _)| start)
    }

    /// Returns `start`, and the starts of the later ranges before `end`.
    pub(crate) fn starts_within(&self, start: &Bytes, end: Option<&Bytes>) -> Vec<Bytes> {
        let later = self.by_start[self.first_after(start)..].iter().map(|(start, _)| start);
        [start].into_iter().chain(later.take_while(|it| is_before(it, end))).cloned().collect()
    }

    /// Returns a state that the owner of `key` has already had.
    pub(crate) fn version_at(&self, key: &[u8]) -> Option<Version> {
        let group = self.owner(key);
        Some(Version { range: group.number(), index: *self.indexes.get(&group)? })
    }

    pub(crate) fn note_version(&mut self, Version { range, index }: Version) {
        let known = self.indexes.entry(GroupId(range)).or_default();
        *known = index.max(*known);
    }

    /// While it is unchanged, so are the owners of all keys.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn start_of(&self, group: GroupId) -> Option<&Bytes> {
        self.starts.get(&group)
    }

    pub(crate) fn is_down(&self, key: &[u8]) -> bool {
        !self.down.is_empty() && self.down.contains(&self.owner(key))
    }

    pub(crate) fn set_down(&mut self, group: GroupId, is_down: bool) {
        if is_down {
            self.down.insert(group);
        } else {
            self.down.remove(&group);
        }
    }

    /// Notes the keys that a group has, or that it has none.
    pub(crate) fn learn(&mut self, group: GroupId, bounds: Option<&Bounds>) {
        self.remove(group);
        let Some(bounds) = bounds else { return };
        let later = self.by_start[self.first_from(bounds.start())..].iter();
        let covered = later.take_while(|(start, _)| bounds.end().is_none_or(|end| start <= end));
        for stale in covered.map(|(_, group)| *group).collect::<Vec<_>>() {
            self.remove(stale);
        }
        let next = bounds.end().zip(bounds.next());
        for (start, group) in next.into_iter().chain([(bounds.start(), group)]) {
            self.remove(group);
            self.by_start.insert(self.first_from(start), (start.clone(), group));
            self.starts.insert(group, start.clone());
        }
        self.version += 1;
    }

    /// Notes where an unknown group starts. Returns `false` if another is known to start there.
    pub(crate) fn add_start(&mut self, group: GroupId, start: Bytes) -> bool {
        let Err(index) = self.by_start.binary_search_by(|(other, _)| other.cmp(&start)) else {
            return false;
        };
        self.by_start.insert(index, (start.clone(), group));
        let earlier = self.starts.insert(group, start);
        debug_assert!(earlier.is_none(), "a group has one start");
        self.version += 1;
        true
    }

    fn remove(&mut self, group: GroupId) {
        self.indexes.remove(&group);
        if let Some(start) = self.starts.remove(&group) {
            let from = self.first_from(&start);
            let found = self.by_start[from..].iter().position(|(_, other)| *other == group);
            found.into_iter().for_each(|offset| drop(self.by_start.remove(from + offset)));
            self.version += 1;
        }
    }

    /// Returns the index of the first range that starts above `key`.
    #[inline]
    fn first_after(&self, key: &[u8]) -> usize {
        self.by_start.partition_point(|(start, _)| start[..] <= *key)
    }

    /// Returns the index of the first range that starts at or above `key`.
    fn first_from(&self, key: &[u8]) -> usize {
        self.by_start.partition_point(|(start, _)| start[..] < *key)
    }

    fn group_before(&self, index: usize) -> GroupId {
        self.by_start[..index].last().map_or(FIRST_RANGE, |(_, group)| *group)
    }
}
