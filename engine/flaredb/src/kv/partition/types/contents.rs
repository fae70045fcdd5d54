//! A value of any type, borrowed for export.

use std::borrow::Cow;
use std::io::{self, Write};

use super::stream::StreamFields;
use crate::rdb::{ConsumerGroup, StreamId, StreamMetadata, Writer};

/// An upper bound of the bytes that RDB needs for a string, besides its contents.
const STRING_OVERHEAD: usize = 10;
/// The same for the ID and flags of a stream entry.
const ENTRY_OVERHEAD: usize = 32;
/// The same for a group, a consumer or a pending entry, which is listed twice.
const GROUP_OVERHEAD: usize = 64;

type StreamEntries<'a> = Box<dyn Iterator<Item = (StreamId, StreamFields<'a>)> + 'a>;

/// A value borrowed from the state machine. A collection has its length and an iterator.
pub enum Contents<'a> {
    /// A string.
    String(&'a [u8]),
    /// The names and values of a hash.
    Hash(u64, Box<dyn Iterator<Item = (&'a [u8], &'a [u8])> + 'a>),
    /// A hash that has or had field TTLs: names, values and expiry times in Unix milliseconds.
    FadingHash(Vec<(&'a [u8], &'a [u8], Option<u64>)>),
    /// The elements of a list.
    List(u64, Box<dyn Iterator<Item = &'a [u8]> + 'a>),
    /// The members of a set. Small sets store integers in binary, so those cannot be borrowed.
    Set(u64, Box<dyn Iterator<Item = Cow<'a, [u8]>> + 'a>),
    /// The members and scores of a sorted set, in ascending order.
    SortedSet(u64, Box<dyn Iterator<Item = (Cow<'a, [u8]>, f64)> + 'a>),
    /// The entries of a stream in ID order, and its consumer groups.
    Stream(u64, StreamEntries<'a>, StreamMetadata, Box<dyn Iterator<Item = ConsumerGroup> + 'a>),
}

impl Contents<'_> {
    /// Writes the value to an RDB file under `key`.
    ///
    /// # Errors
    /// Returns any I/O error from the underlying writer.
    pub fn write<W: Write>(
        self,
        writer: &mut Writer<W>,
        key: &[u8],
        deadline: Option<u64>,
    ) -> io::Result<()> {
        match self {
            Self::String(value) => writer.string(key, value, deadline),
            Self::Hash(len, pairs) => writer.hash(key, len, pairs, deadline),
            Self::FadingHash(fields) => writer.fading_hash(key, &fields, deadline),
            Self::List(len, elements) => writer.list(key, len, elements, deadline),
            Self::Set(len, members) => writer.set(key, len, members, deadline),
            Self::SortedSet(len, members) => writer.sorted_set(key, len, members, deadline),
            Self::Stream(len, entries, metadata, groups) => {
                let groups = Vec::from_iter(groups);
                writer.stream_with_groups(key, len, entries, (metadata, &groups), deadline)
            }
        }
    }

    /// Returns whether a collection takes at most about `bytes_max` in RDB. Its pages can be far
    /// smaller than that. Stops at the element or the consumer group that exceeds the limit.
    pub(in crate::kv) fn fits_in(self, bytes_max: usize) -> bool {
        let size = |string: &[u8]| string.len() + STRING_OVERHEAD;
        let entry_size = |(_, fields): (StreamId, StreamFields<'_>)| {
            ENTRY_OVERHEAD + fields.map(|(n, v)| size(n) + size(v)).sum::<usize>()
        };
        let group_size = |group: ConsumerGroup| {
            let names = group.names().map(|name| name.len() + GROUP_OVERHEAD).sum::<usize>();
            names + GROUP_OVERHEAD * group.pending_count()
        };
        let mut total = 0;
        let mut fits = |bytes: usize| {
            total += bytes;
            total <= bytes_max
        };
        match self {
            Self::String(_) | Self::Hash(..) | Self::FadingHash(_) => true,
            Self::List(_, mut all) => all.all(|element| fits(size(element))),
            Self::Set(_, mut all) => all.all(|member| fits(size(&member))),
            Self::SortedSet(_, mut all) => all.all(|(member, _)| fits(size(&member))),
            Self::Stream(_, all, _, groups) => {
                all.map(entry_size).chain(groups.map(group_size)).all(fits)
            }
        }
    }
}
