//! Intervals of keys.

use std::ops::{Range, RangeFrom, RangeFull, RangeTo};

use bytes::Bytes;
use engine::GroupId;
use serde::{Deserialize, Serialize};

use crate::plant::Plant;
use crate::spans::Order;

/// The group that holds the autopilot's record. It has no keys.
pub const HOME: GroupId = GroupId(1);
/// The group of the lowest keys. In a new cluster, it has all.
pub const FIRST_RANGE: GroupId = GroupId(2);

/// The keys, or row names, of a scan. Convert it from `start..end`, `start..`, `..end` or `..`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    start: Bytes,
    end: Option<Bytes>,
}

impl KeyRange {
    pub(crate) fn new(start: Bytes, end: Option<Bytes>) -> Self {
        Self { start, end }
    }

    /// Returns the range of all keys.
    #[must_use]
    pub fn all() -> Self {
        Self::new(Bytes::new(), None)
    }

    /// Returns the range of the keys that start with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        let prefix = prefix.as_ref();
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        let end = last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat().into());
        Self::new(copy(prefix), end)
    }

    /// Returns the lowest key of the range.
    #[must_use]
    pub fn start(&self) -> &Bytes {
        &self.start
    }

    /// Returns the first key beyond the range, if it has an end.
    #[must_use]
    pub fn end(&self) -> Option<&Bytes> {
        self.end.as_ref()
    }

    /// Returns the part from `start` on, unless that is empty.
    pub(crate) fn starting_at(&self, start: Bytes) -> Option<Self> {
        is_before(&start, self.end()).then(|| Self::new(start, self.end.clone()))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.start[..] <= *key && is_before(key, self.end())
    }

    pub(crate) fn is_empty(&self) -> bool {
        !is_before(&self.start, self.end())
    }

    /// Returns the part that a scan reaches after `bound`, unless that is empty.
    pub(crate) fn beyond(&self, bound: Bytes, order: Order) -> Option<Self> {
        match order {
            Order::Ascending => self.starting_at(bound),
            Order::Descending => {
                (self.start < bound).then(|| Self::new(self.start.clone(), Some(bound)))
            }
        }
    }

    /// Returns the bound between `key` and the keys that a scan reaches after it.
    pub(crate) fn bound_after(key: &[u8], order: Order) -> Bytes {
        match order {
            Order::Ascending => successor(key),
            Order::Descending => copy(key),
        }
    }
}

impl<K: AsRef<[u8]>> From<Range<K>> for KeyRange {
    fn from(range: Range<K>) -> Self {
        Self::new(copy(range.start), Some(copy(range.end)))
    }
}

impl<K: AsRef<[u8]>> From<RangeFrom<K>> for KeyRange {
    fn from(range: RangeFrom<K>) -> Self {
        Self::new(copy(range.start), None)
    }
}

impl<K: AsRef<[u8]>> From<RangeTo<K>> for KeyRange {
    fn from(range: RangeTo<K>) -> Self {
        Self::new(Bytes::new(), Some(copy(range.end)))
    }
}

impl From<RangeFull> for KeyRange {
    fn from(_: RangeFull) -> Self {
        Self::all()
    }
}

/// The keys that a range owns, and its link to the following range. The default has all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    start: Bytes,
    /// The first key beyond the range, and the number of the group that starts there.
    next: Option<(Bytes, u64)>,
}

impl Bounds {
    /// Returns the lowest key.
    #[must_use]
    pub fn start(&self) -> &Bytes {
        &self.start
    }

    /// Returns the first key beyond the range, unless it is the last range.
    #[must_use]
    pub fn end(&self) -> Option<&Bytes> {
        self.next.as_ref().map(|(end, _)| end)
    }

    /// Returns the following range, without its generation.
    #[must_use]
    pub fn next(&self) -> Option<GroupId> {
        self.next.as_ref().map(|(_, number)| GroupId(*number))
    }

    /// Returns whether the range owns `key`.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start[..] <= *key && (is_before(key, self.end()) || Plant::EndIgnored.is_enabled())
    }

    /// Returns whether the range owns the keys just below `key`.
    pub(crate) fn reaches(&self, key: &[u8]) -> bool {
        self.start[..] < *key && self.end().is_none_or(|end| *key <= end[..])
    }

    /// Like [`Bounds::reaches`], where `None` stands for the end of all keys.
    pub(crate) fn reaches_end(&self, end: Option<&Bytes>) -> bool {
        end.map_or(self.end().is_none(), |end| self.reaches(end))
            || Plant::ReverseScanSkipsRanges.is_enabled() && is_before(&self.start, end)
    }

    /// Returns whether the range has keys both below `key` and from it on.
    pub(crate) fn can_split_at(&self, key: &[u8]) -> bool {
        self.start[..] < *key && is_before(key, self.end())
    }

    /// Ends the range at `key`, and returns the rest, which belongs to `owner`.
    pub(crate) fn split_off(&mut self, key: Bytes, owner: GroupId) -> Self {
        assert!(self.can_split_at(&key), "both parts of a range have keys");
        Self { next: self.next.replace((key.clone(), owner.number())), start: key }
    }

    pub(crate) fn append(&mut self, following: Self) {
        assert_eq!(self.end(), Some(following.start()), "merged keys are adjacent");
        self.next = following.next;
    }
}

/// Returns whether `key` is below an optional end.
pub(crate) fn is_before(key: &[u8], end: Option<&Bytes>) -> bool {
    end.is_none_or(|end| *key < end[..])
}

/// Returns the lowest key above `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

pub(crate) fn copy(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}
