//! The reads of a pinned version.

use std::iter::Peekable;
use std::sync::Arc;
use std::{io, iter};

use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, SeqNo, Slice};

use super::database::Database;
use super::errors::to_io;
use super::retained;
use super::table::Entries;
use super::version::Version;
use crate::storage::{KEY_BYTES_MAX, Pair, Pairs, Retained, Snapshot};

/// A scan reports the dead entries between two pairs from this number on.
const SKIPPED_MIN: u64 = 64;

/// A snapshot. It keeps up to two memtables in memory, and the tables of its time on disk.
pub(super) struct Pinned {
    /// `None` only while it is dropped.
    version: Option<Arc<Version>>,
    seqno: SeqNo,
    database: Arc<Database>,
    /// Its thread may free memtables and delete files.
    may_block: bool,
}

impl Pinned {
    pub(super) fn new(database: Arc<Database>) -> Self {
        let (version, seqno) = database.current();
        Self { version: Some(version), seqno, database, may_block: true }
    }

    pub(super) fn without_waiting(database: Arc<Database>) -> Option<Self> {
        let (version, seqno) = database.try_current()?;
        Some(Self { version: Some(version), seqno, database, may_block: false })
    }

    fn version(&self) -> &Version {
        self.version.as_ref().unwrap_or_else(|| unreachable!("it has not been dropped"))
    }

    fn read<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if self.database.files().is_moved() {
            return Err(io::Error::other("the database was corrupt, and was set aside"));
        }
        call().map_err(|error| self.database.describe("read", &error))
    }

    /// Returns the next live pair. `previous` is the key of the last entry.
    fn next_pair(
        &self,
        entries: &mut impl Iterator<Item = lsm_tree::Result<InternalValue>>,
        previous: &mut Slice,
    ) -> io::Result<Option<Pair>> {
        let (mut skipped, mut first_skipped, mut pair) = (0, None, None);
        for entry in entries {
            let entry = entry.map_err(to_io)?;
            let is_live = entry.key.user_key != *previous && !entry.is_tombstone();
            *previous = entry.key.user_key;
            if is_live {
                pair = Some((previous.to_vec(), entry.value.to_vec()));
                break;
            }
            skipped += 1;
            first_skipped.get_or_insert_with(|| previous.clone());
        }
        if let Some(first) = first_skipped.filter(|_| skipped >= SKIPPED_MIN) {
            self.database.note_skipped(&first, previous, skipped);
        }
        Ok(pair)
    }

    /// Like [`Pinned::next_pair`], for entries that descend. The last one of a key is its newest.
    fn previous_pair(
        &self,
        entries: &mut Peekable<impl Iterator<Item = lsm_tree::Result<InternalValue>>>,
    ) -> io::Result<Option<Pair>> {
        let (mut skipped, mut skipped_keys, mut pair) = (0, None::<(Slice, Slice)>, None);
        while let Some(entry) = entries.next() {
            let entry = entry.map_err(to_io)?;
            let key = &entry.key.user_key;
            // Before an error, a newer entry may be missing.
            let is_newest =
                entries.peek().is_none_or(|it| it.as_ref().is_ok_and(|it| it.key.user_key != *key));
            if is_newest && !entry.is_tombstone() {
                pair = Some((key.to_vec(), entry.value.to_vec()));
                break;
            }
            skipped += 1;
            skipped_keys.get_or_insert_with(|| (key.clone(), key.clone())).0 = key.clone();
        }
        if let Some((first, last)) = skipped_keys.filter(|_| skipped >= SKIPPED_MIN) {
            self.database.note_skipped(&first, &last, skipped);
        }
        Ok(pair)
    }

    /// Returns the pairs that `next` takes from `entries`, up to the first error.
    fn pairs<'a, I: 'a>(
        &'a self,
        mut entries: Option<I>,
        mut next: impl FnMut(&mut I) -> io::Result<Option<Pair>> + 'a,
    ) -> Pairs<'a> {
        Box::new(iter::from_fn(move || {
            let remaining = entries.as_mut()?;
            let pair = self.read(|| next(remaining));
            if pair.is_err() {
                entries = None;
            }
            pair.transpose()
        }))
    }

    fn entries(&self, start: &[u8], end: &[u8]) -> Option<Merger<Entries<'_>>> {
        let (start, end) = (shorten(start), shorten(end));
        (start < end).then(|| self.version().entries(start, end, self.seqno))
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        if let Some(last) =
            self.version.take().filter(|_| !self.may_block).and_then(Arc::into_inner)
        {
            self.database.retire(last);
        }
    }
}

impl Snapshot for Pinned {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.read(|| Ok(self.version().get(shorten(key), self.seqno)?.map(|value| value.to_vec())))
    }

    fn try_get(&self, key: &[u8]) -> Option<Option<Vec<u8>>> {
        Some(self.version().get_cached(shorten(key), self.seqno)?.map(|value| value.to_vec()))
    }

    fn range(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        let mut previous = Slice::empty();
        self.pairs(self.entries(start, end), move |entries| self.next_pair(entries, &mut previous))
    }

    fn range_reverse(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        let entries = self.entries(start, end).map(|entries| entries.rev().peekable());
        self.pairs(entries, |entries| self.previous_pair(entries))
    }

    fn count_retained(&self, sum: &mut Retained) {
        retained::count(self.version(), &self.database.current().0, sum);
    }
}

/// The library panics at keys of 64 KiB. The result compares with every stored key as `key` does.
pub(super) fn shorten(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX + 1)]
}
