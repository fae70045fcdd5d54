//! The union of a user's permitted ranges.

use std::borrow::Cow;

use super::Permission;

/// The exclusive end of a key range.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End<'a> {
    Before(Cow<'a, [u8]>),
    Unbounded,
}

impl<'a> End<'a> {
    pub(super) fn of(key: &[u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => Self::Before([key, &[0]].concat().into()),
            [0] => Self::Unbounded,
            end => Self::Before(end.into()),
        }
    }
}

/// Sorted ranges that neither overlap nor touch.
pub(super) struct Coverage<'a>(Vec<(&'a [u8], End<'a>)>);

impl<'a> Coverage<'a> {
    pub(super) fn of(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let range = |it: &'a Permission| (&it.key[..], End::of(&it.key, &it.range_end));
        let mut ranges = Vec::from_iter(permissions.map(range));
        ranges.sort();
        ranges.dedup_by(|(start, end), (_, earlier_end)| {
            let is_joined = End::Before((*start).into()) <= *earlier_end;
            if is_joined && end > earlier_end {
                std::mem::swap(end, earlier_end);
            }
            is_joined
        });
        Self(ranges)
    }

    /// Returns the end of the range that contains `key`.
    pub(super) fn end_after(&self, key: &[u8]) -> Option<&End<'a>> {
        let (_, end) = self.0[..self.0.partition_point(|(start, _)| *start <= key)].last()?;
        (End::Before(key.into()) < *end).then_some(end)
    }
}
