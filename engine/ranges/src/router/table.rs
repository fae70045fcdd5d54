//! A router's cache of the owners of keys. Any entry may be stale, because ranges check each key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use bytes::Bytes;
use engine::GroupId;

use crate::bounds::{Bounds, FIRST_RANGE};

/// Groups are named without their generations.
#[derive(Debug, Default)]
pub(super) struct RangeTable {
    by_start: BTreeMap<Bytes, GroupId>,
    starts: BTreeMap<GroupId, Bytes>,
    /// The groups that had no leader for their latest request.
    down: BTreeSet<GroupId>,
}

impl RangeTable {
    pub(super) fn owner(&self, key: &[u8]) -> GroupId {
        self.last_up_to(Included(key))
    }

    /// Returns the owner of the keys just below `key`.
    pub(super) fn owner_before(&self, key: &[u8]) -> GroupId {
        self.last_up_to(Excluded(key))
    }

    fn last_up_to(&self, end: Bound<&[u8]>) -> GroupId {
        let last = self.by_start.range::<[u8], _>((Unbounded, end)).next_back();
        last.map_or(FIRST_RANGE, |(_, group)| *group)
    }

    /// Returns the end of the range that has `key`.
    pub(super) fn end_after(&self, key: &[u8]) -> Option<&Bytes> {
        self.by_start.range::<[u8], _>((Excluded(key), Unbounded)).map(|(start, _)| start).next()
    }

    pub(super) fn start_of(&self, group: GroupId) -> Option<&Bytes> {
        self.starts.get(&group)
    }

    pub(super) fn is_down(&self, key: &[u8]) -> bool {
        !self.down.is_empty() && self.down.contains(&self.owner(key))
    }

    pub(super) fn set_down(&mut self, group: GroupId, is_down: bool) {
        if is_down {
            self.down.insert(group);
        } else {
            self.down.remove(&group);
        }
    }

    /// Notes the keys that a group has, or that it has none.
    pub(super) fn learn(&mut self, group: GroupId, bounds: Option<&Bounds>) {
        self.remove(group);
        let Some(bounds) = bounds else { return };
        let later = self.by_start.range::<Bytes, _>(bounds.start()..);
        let covered = later.take_while(|(start, _)| bounds.end().is_none_or(|end| *start <= end));
        for stale in covered.map(|(_, group)| *group).collect::<Vec<_>>() {
            self.remove(stale);
        }
        let next = bounds.end().zip(bounds.next());
        for (start, group) in next.into_iter().chain([(bounds.start(), group)]) {
            self.remove(group);
            self.by_start.insert(start.clone(), group);
            self.starts.insert(group, start.clone());
        }
    }

    fn remove(&mut self, group: GroupId) {
        if let Some(start) = self.starts.remove(&group) {
            self.by_start.remove(&start);
        }
    }
}
