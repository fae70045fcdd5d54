//! The member index of large sets and sorted sets.
//!
//! A sorted tree with its root in page 1. An entry is the top 4 bytes of the member's seeded hash
//! (big-endian), the member, and a value of fixed size: nothing in a set, the score in a sorted
//! set. The hash prefix is the member's scan position, which other members cannot change.

use std::collections::VecDeque;
use std::ops::Range;

use smallvec::SmallVec;

use super::batch::Batch;
use super::member::Member;
use crate::kv::format::hash::hash;
use crate::kv::partition::types::tree::Tree;
use crate::kv::partition::types::{Collection, CollectionMut};

pub(crate) const TREE: Tree = Tree::at(1);
pub(crate) const PREFIX_BYTES: usize = 4;
/// The average number of members in a bucket of a [`ScanOrder`].
const BUCKET_MEMBERS: usize = 4096;
/// A lookup in a large index takes at least as long as a scan of this many entries.
const ENTRIES_PER_LOOKUP: u64 = 16;

/// A tree entry under construction. It is on the stack unless the member is long.
pub(crate) type Entry = SmallVec<u8, 192>;

/// The index of a collection whose members have values of `VALUE` bytes.
pub(crate) struct Index<const VALUE: usize>;

impl<const VALUE: usize> Index<VALUE> {
    pub(crate) fn len(pages: Collection<'_>) -> u64 {
        TREE.len(pages)
    }

    /// Returns the value of `member`.
    pub(crate) fn find(pages: Collection<'_>, member: &[u8]) -> Option<[u8; VALUE]> {
        let key = entry(pages.seed(), member, &[]);
        if let Ok(value) = TREE.seek(pages, &key)?.strip_prefix(&key[..])?.try_into() {
            return Some(value);
        }
        // A longer member with the same hash prefix can sort before this member's value.
        TREE.range(pages, TREE.lower_bound(pages, &key).0..TREE.len(pages))
            .map_while(|entry| entry.strip_prefix(&key[..]))
            .find_map(|rest| rest.try_into().ok())
    }

    /// Returns the score of each of `members`. `score` decodes a value.
    ///
    /// If the members are many, it sorts them into scan order and reads the index once.
    pub(crate) fn find_all(
        pages: Collection<'_>,
        members: &[Member<'_>],
        score: fn([u8; VALUE]) -> f64,
    ) -> Vec<Option<f64>> {
        if members.len() as u64 * ENTRIES_PER_LOOKUP < TREE.len(pages) {
            return members.iter().map(|member| Self::find(pages, member).map(score)).collect();
        }
        let positions = members.iter().map(|member| u64::from(prefix(pages.seed(), member)));
        let mut sorted: Vec<(u64, usize)> = positions.zip(0..).collect();
        sorted.sort_unstable_by_key(|(position, _)| *position);
        let (mut scores, mut rest) = (vec![None; members.len()], &sorted[..]);
        for (position, member, value) in Self::scan(pages, 0) {
            rest = &rest[rest.iter().take_while(|it| it.0 < position).count()..];
            for &(_, index) in rest.iter().take_while(|it| it.0 == position) {
                if *members[index] == *member {
                    scores[index] = Some(score(value));
                }
            }
        }
        scores
    }

    /// Returns the member with this rank in scan order.
    pub(crate) fn get(pages: Collection<'_>, rank: u64) -> Option<&[u8]> {
        TREE.get(pages, rank).map(|entry| Self::split(entry).1)
    }

    /// Returns the members from this rank on, in scan order.
    pub(crate) fn members_from(pages: Collection<'_>, rank: u64) -> impl Iterator<Item = &[u8]> {
        TREE.range(pages, rank..TREE.len(pages)).map(|entry| Self::split(entry).1)
    }

    /// Returns the position, member and value of each entry from position `cursor` on.
    pub(crate) fn scan(
        pages: Collection<'_>,
        cursor: u64,
    ) -> impl Iterator<Item = (u64, &[u8], [u8; VALUE])> {
        let len = TREE.len(pages);
        let start = u32::try_from(cursor)
            .map_or(len, |prefix| TREE.lower_bound(pages, &prefix.to_be_bytes()).0);
        TREE.range(pages, start..len).map(Self::split)
    }

    /// Adds an entry and returns whether it is new. The member must not have another value.
    pub(crate) fn insert(pages: &mut CollectionMut<'_>, member: &[u8], value: [u8; VALUE]) -> bool {
        let entry = entry(pages.seed(), member, &value);
        TREE.insert(pages, &entry)
    }

    /// Removes the entry with this member and value, and returns whether it existed.
    pub(crate) fn remove(pages: &mut CollectionMut<'_>, member: &[u8], value: [u8; VALUE]) -> bool {
        let entry = entry(pages.seed(), member, &value);
        TREE.remove(pages, &entry)
    }

    /// Fills an empty index with distinct members. `value` encodes a score.
    pub(crate) fn load(
        pages: &mut CollectionMut<'_>,
        batch: &Batch,
        value: fn(f64) -> [u8; VALUE],
    ) {
        let mut order = ScanOrder::new(pages.seed(), batch.len());
        batch.iter().for_each(|(member, _)| order.push(member));
        TREE.load(pages, std::iter::from_fn(|| order.next_bucket(batch, value)).flatten());
    }

    /// Removes the entries with these ranks in scan order.
    pub(crate) fn remove_range(pages: &mut CollectionMut<'_>, ranks: Range<u64>) {
        TREE.remove_range(pages, ranks);
    }

    fn split(entry: &[u8]) -> (u64, &[u8], [u8; VALUE]) {
        let prefix = u32::from_be_bytes([entry[0], entry[1], entry[2], entry[3]]);
        let end = entry.len() - VALUE;
        (prefix.into(), &entry[PREFIX_BYTES..end], std::array::from_fn(|at| entry[end + at]))
    }
}

/// Sorts the members of a [`Batch`] into scan order, one range of hash prefixes at a time.
#[derive(Debug)]
pub(crate) struct ScanOrder {
    seed: u64,
    members: u32,
    /// Each member's prefix and position in the batch.
    buckets: VecDeque<Vec<(u32, u32)>>,
}

impl ScanOrder {
    pub(crate) fn new(seed: u64, members: usize) -> Self {
        Self { seed, members: 0, buckets: vec![Vec::new(); 1 + members / BUCKET_MEMBERS].into() }
    }

    /// Adds the next member of the batch.
    pub(crate) fn push(&mut self, member: &[u8]) {
        let prefix = prefix(self.seed, member);
        let bucket = (u64::from(prefix) * self.buckets.len() as u64) >> 32;
        self.buckets[bucket as usize].push((prefix, self.members));
        self.members += 1;
    }

    /// Returns the next index entries in ascending order. `value` encodes a score.
    pub(crate) fn next_bucket<'a, const VALUE: usize>(
        &mut self,
        batch: &'a Batch,
        value: fn(f64) -> [u8; VALUE],
    ) -> Option<impl Iterator<Item = Entry> + use<'a, VALUE>> {
        let entry_of = move |&(prefix, index): &(u32, u32)| {
            let (member, score) = batch.get(index as usize);
            with_prefix(prefix, member, &value(score))
        };
        let mut bucket = self.buckets.pop_front()?;
        bucket.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| entry_of(a).cmp(&entry_of(b))));
        Some(bucket.into_iter().map(move |it| entry_of(&it)))
    }
}

fn prefix(seed: u64, member: &[u8]) -> u32 {
    (hash(seed, member) >> 32) as u32
}

fn entry(seed: u64, member: &[u8], value: &[u8]) -> Entry {
    with_prefix(prefix(seed, member), member, value)
}

fn with_prefix(prefix: u32, member: &[u8], value: &[u8]) -> Entry {
    let mut entry = Entry::with_capacity(PREFIX_BYTES + member.len() + value.len());
    entry.extend_from_slice_copy(&prefix.to_be_bytes());
    entry.extend_from_slice_copy(member);
    entry.extend_from_slice_copy(value);
    entry
}
