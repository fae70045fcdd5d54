//! The keys of the database. `docs/internals/FORMATS.md` has the format.
//!
//! A range stores *items*: rows, locks, receipts, outboxes and the sums of buckets. An item has a
//! [`Space`] and a *path*, which is its key in a form that keeps the order, and then its name.
//! Paths are equal on all replicas. In the database, a node puts a *namespace* before each, so that
//! two of its replicas at different points of their logs can hold the same key.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bounds::Bounds;
use crate::plant::Plant;

/// The length of the space and the namespace in a database key.
pub(crate) const PREFIX_BYTES: usize = 1 + 8;

/// In a path, one of these follows each zero byte up to the end of the key.
const END_OF_KEY: u8 = 1;
const ESCAPED_ZERO: u8 = 0xff;
/// Room for the end of a key, and for a few escapes.
const SPARE_BYTES: usize = 10;

/// The kind of an item, and the first byte of its database key. Zero is for metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Space {
    Rows = 1,
    Locks = 2,
    Receipts = 3,
    Buckets = 4,
    /// This and the next three hold the [outbox](crate::outbox) of a key.
    Timers = 5,
    Channels = 6,
    Messages = 7,
    Failures = 8,
    /// The parts of a large write set, until its last entry.
    Parts = 9,
}

impl Space {
    pub(crate) const REPLICATED: [Self; 8] = {
        use Space::{Channels, Failures, Locks, Messages, Parts, Receipts, Rows, Timers};
        [Rows, Locks, Receipts, Timers, Channels, Messages, Failures, Parts]
    };
    pub(crate) const ALL: [Self; 9] = {
        let [rows, locks, receipts, timers, channels, messages, failures, parts] = Self::REPLICATED;
        [rows, locks, receipts, Self::Buckets, timers, channels, messages, failures, parts]
    };

    /// Returns the space and the path of an item's database key.
    #[inline]
    pub(crate) fn of_database_key(key: &[u8]) -> (Self, &[u8]) {
        (Self::ALL[usize::from(key[0] - Self::Rows as u8)], &key[PREFIX_BYTES..])
    }

    fn database_key(self, namespace: u64, path: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(PREFIX_BYTES + path.len());
        key.extend_from_slice(&self.prefix(namespace));
        key.extend_from_slice(path);
        key
    }

    fn prefix(self, namespace: u64) -> [u8; PREFIX_BYTES] {
        let mut prefix = [self as u8; PREFIX_BYTES];
        prefix[1..].copy_from_slice(&namespace.to_be_bytes());
        prefix
    }
}

/// Returns a path that has the capacity to become a database key.
#[inline]
pub(crate) fn path(key: &[u8], name: &[u8]) -> Vec<u8> {
    let mut path = Vec::with_capacity(PREFIX_BYTES + key.len() + name.len() + SPARE_BYTES);
    let mut rest = key;
    while let Some(zero) = memchr::memchr(0, rest) {
        path.extend_from_slice(&rest[..=zero]);
        path.push(ESCAPED_ZERO);
        rest = &rest[zero + 1..];
    }
    path.extend_from_slice(rest);
    path.extend_from_slice(&[0, END_OF_KEY]);
    path.extend_from_slice(name);
    path
}

/// Returns the lowest path of `key`.
pub(crate) fn first_path(key: impl AsRef<[u8]>) -> Vec<u8> {
    path(key.as_ref(), &[])
}

/// Returns the key and the name of a path.
pub(crate) fn parse_path(path: &[u8]) -> (Bytes, &[u8]) {
    let mut key = Vec::new();
    let name = parse_path_into(path, &mut key);
    (key.into(), name)
}

/// Like [`parse_path`], but replaces the contents of `key`.
pub(crate) fn parse_path_into<'a>(mut path: &'a [u8], key: &mut Vec<u8>) -> &'a [u8] {
    key.clear();
    loop {
        let (plain, rest) = path.split_at(memchr::memchr(0, path).unwrap_or(path.len()));
        key.extend_from_slice(plain);
        match rest {
            [0, END_OF_KEY, name @ ..] | name @ [] => return name,
            [_, _, after @ ..] | [_, after @ ..] => {
                key.push(0);
                path = after;
            }
        }
    }
}

/// The namespaces of one replica's items. No two layouts of a node overlap.
///
/// A split divides a layout and moves no item. A merge adds a segment in a new namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Layout {
    /// The first path and the namespace of each segment, in ascending order.
    segments: Vec<(Vec<u8>, u64)>,
    end: Option<Vec<u8>>,
    /// The last namespace has never had a path beyond `end`.
    can_grow: bool,
}

impl Layout {
    /// `namespace` must be unused.
    pub(crate) fn new(bounds: &Bounds, namespace: u64) -> Self {
        let segments = vec![(first_path(bounds.start()), namespace)];
        Self { segments, end: bounds.end().map(first_path), can_grow: true }
    }

    /// Returns the lowest path, unless the replica has never had keys.
    pub(crate) fn start(&self) -> Option<&[u8]> {
        self.segments.first().map(|(start, _)| &start[..])
    }

    #[inline]
    fn namespace_of(&self, path: &[u8]) -> u64 {
        let after = self.segments.partition_point(|(start, _)| start[..] <= *path);
        assert!(after > 0, "a range uses only its own keys");
        self.segments[after - 1].1
    }

    pub(crate) fn database_key(&self, space: Space, path: &[u8]) -> Vec<u8> {
        space.database_key(self.namespace_of(path), path)
    }

    /// Like [`Layout::database_key`], in the memory of `path`.
    #[inline]
    pub(crate) fn to_database_key(&self, space: Space, mut path: Vec<u8>) -> Vec<u8> {
        let (prefix, length) = (space.prefix(self.namespace_of(&path)), path.len());
        path.extend_from_slice(&prefix);
        path.copy_within(..length, PREFIX_BYTES);
        path[..PREFIX_BYTES].copy_from_slice(&prefix);
        path
    }

    /// Returns the nonempty intervals of database keys for the paths from `start` to `end`.
    pub(crate) fn intervals(
        &self,
        space: Space,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut intervals = Vec::new();
        for (index, (first, namespace)) in self.segments.iter().enumerate() {
            let following = self.segments.get(index + 1).map(|(first, _)| &first[..]);
            let start = start.max(first);
            let end = match following.or(self.end.as_deref()).into_iter().chain(end).min() {
                Some(end) if end <= start => continue,
                Some(end) => space.database_key(*namespace, end),
                None => space.database_key(namespace + 1, &[]),
            };
            intervals.push((space.database_key(*namespace, start), end));
        }
        intervals
    }

    /// Ends the layout at `key`, and returns the rest.
    pub(crate) fn split_off(&mut self, key: &[u8]) -> Self {
        let at = first_path(key);
        let mut segments = vec![(at.clone(), self.namespace_of(&at))];
        segments.extend(self.segments.iter().filter(|(start, _)| *start > at).cloned());
        self.segments.retain(|(start, _)| *start < at);
        Self { segments, end: self.end.replace(at), can_grow: std::mem::take(&mut self.can_grow) }
    }

    /// Adds the keys that follow.
    pub(crate) fn append(&mut self, following: &Bounds, new_namespace: impl FnOnce() -> u64) {
        if !self.can_grow && !Plant::MergeSharesNamespace.is_enabled() {
            self.segments.push((first_path(following.start()), new_namespace()));
        }
        self.end = following.end().map(first_path);
        self.can_grow = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_sort_by_key_and_then_by_name() {
        let words: [&[u8]; 9] =
            [b"", b"\0", b"\0\0", b"\0\x01", b"\0\xff", b"\x01", b"a", b"a\0", b"\xff"];
        let mut paths = Vec::new();
        for (key, name) in words.iter().flat_map(|key| words.map(|name| (*key, name))) {
            assert_eq!(parse_path(&path(key, name)), (Bytes::from(key), name));
            paths.push(path(key, name));
        }
        assert!(paths.is_sorted_by(|a, b| a < b));
    }
}
