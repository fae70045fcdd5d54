//! A *version*: the memtables and tables of a database at one time, and the reads of them.
//!
//! A *run* is a list of tables with disjoint keys, in ascending order. Runs are ordered by age, so
//! the first entry that a read finds for a key is its newest. A version owns its files, so
//! compaction needs no regard for snapshots.

use std::io;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, Memtable, SeqNo, Slice};
use serde::{Deserialize, Serialize};

use super::errors::corruption;
use super::manifest::Manifest;
use super::table::{Entries, Sample, Table, hash};
use crate::spans::Spans;

pub(super) type Run = Vec<Arc<Table>>;

/// The deletion of a span of keys from all tables and frozen memtables that are older. It is kept
/// until those have been rewritten.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Clear {
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
    pub(super) seqno: SeqNo,
}

impl Clear {
    pub(super) fn affects(&self, table: &Table) -> bool {
        self.seqno >= table.cleared_below()
            && table.last_key()[..] >= self.start[..]
            && table.first_key()[..] < self.end[..]
    }
}

/// The keys that the bad blocks of a table may have had. Their reads fail, because an older table
/// could have an outdated value.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hole {
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
    /// The ID of that table.
    pub(super) table: u64,
}

impl Hole {
    #[cold]
    pub(super) fn error(&self) -> io::Error {
        corruption(format!("{}.table: a bad block has lost some keys", self.table))
    }
}

/// The part of a version that is on disk.
#[derive(Clone, Default)]
pub(super) struct Tables {
    /// They have the batches below this sequence number.
    pub(super) durable: SeqNo,
    /// Newest first. The first `level_0` runs come from flushes, and each other one is a level.
    pub(super) runs: Vec<Run>,
    pub(super) level_0: usize,
    pub(super) holes: Vec<Hole>,
}

#[derive(Clone)]
pub(super) struct Version {
    /// Takes the writes. No clear applies to it.
    pub(super) active: Arc<Memtable>,
    /// The memtable that is being flushed, which has the batches below this sequence number.
    pub(super) frozen: Option<(Arc<Memtable>, SeqNo)>,
    pub(super) tables: Arc<Tables>,
    pub(super) clears: Vec<Clear>,
}

impl Tables {
    pub(super) fn manifest(&self, clears: &[Clear]) -> Manifest {
        let records = |run: &Run| run.iter().map(|table| table.record().clone()).collect();
        let (level_0, levels) = self.runs.split_at(self.level_0);
        let is_needed = |clear: &&Clear| clear.seqno < self.durable && self.needs(clear);
        Manifest {
            durable: self.durable,
            level_0: level_0.iter().map(records).collect(),
            levels: levels.iter().map(records).collect(),
            clears: clears.iter().filter(is_needed).cloned().collect(),
            holes: self.holes.clone(),
        }
    }

    /// Returns whether a clear applies to any table, or may do so after a flush.
    pub(super) fn needs(&self, clear: &Clear) -> bool {
        clear.seqno >= self.durable || self.all().any(|table| clear.affects(table))
    }

    #[inline]
    fn hole_at(&self, key: &[u8]) -> Option<&Hole> {
        self.holes.iter().find(|hole| hole.start[..] <= *key && *key < hole.end[..])
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.runs.iter().flatten()
    }
}

/// Returns the tables of a run that may have keys from `first` to `last`, inclusive.
pub(super) fn overlapping<'a>(
    run: &'a [Arc<Table>],
    first: &[u8],
    last: &[u8],
) -> &'a [Arc<Table>] {
    let from = run.partition_point(|table| table.last_key()[..] < *first);
    let to = run.partition_point(|table| table.first_key()[..] <= *last);
    &run[from..to.max(from)]
}

/// Returns the tables that may have `key`, newest first.
pub(super) fn candidates<'a>(
    runs: &'a [Run],
    key: &'a [u8],
) -> impl Iterator<Item = &'a Arc<Table>> {
    runs.iter().flat_map(move |run| overlapping(run, key, key))
}

/// Returns whether a sample of a table is probably garbage: an entry that a newer one replaces, or
/// a tombstone that deletes nothing.
pub(super) fn is_garbage(table: &Table, sample: Sample, newer: &[Run], older: &[Run]) -> bool {
    let has_key = |runs: &[Run]| {
        let mut tables =
            runs.iter().flat_map(|it| overlapping(it, table.first_key(), table.last_key()));
        tables.any(|other| other.may_contain(sample.hash))
    };
    has_key(newer) || sample.is_tombstone && !has_key(older)
}

/// Returns the keys that `clears` have deleted from a source that has seen those below a number.
pub(super) fn cleared_spans(clears: &[Clear], cleared_below: SeqNo) -> Spans {
    let pending = clears.iter().filter(|clear| clear.seqno >= cleared_below);
    pending.map(|clear| (clear.start.clone(), clear.end.clone())).collect()
}

impl Version {
    pub(super) fn new(tables: Tables, clears: Vec<Clear>) -> Self {
        Self { active: Arc::new(Memtable::new(0)), frozen: None, tables: Arc::new(tables), clears }
    }

    /// Returns the value of a key after the batches below `seqno`.
    pub(super) fn get(&self, key: &[u8], seqno: SeqNo) -> io::Result<Option<Slice>> {
        if let Some(hole) = self.tables.hole_at(key) {
            return Err(hole.error());
        }
        self.find(key, seqno, |table, hash| table.get(key, hash))
    }

    /// Like [`Version::get`], but returns `None` if that needs a block that is not in the cache.
    pub(super) fn get_cached(&self, key: &[u8], seqno: SeqNo) -> Option<Option<Slice>> {
        if self.tables.hole_at(key).is_some() {
            return None;
        }
        self.find(key, seqno, |table, hash| table.get_cached(key, hash).ok_or(())).ok()
    }

    fn find<E>(
        &self,
        key: &[u8],
        seqno: SeqNo,
        read: impl Fn(&Table, u64) -> Result<Option<InternalValue>, E>,
    ) -> Result<Option<Slice>, E> {
        let value = |entry: InternalValue, cleared_below: SeqNo| {
            let deletes = |clear: &Clear| {
                clear.seqno >= cleared_below && clear.start[..] <= *key && *key < clear.end[..]
            };
            Ok((!entry.is_tombstone() && !self.clears.iter().any(deletes)).then_some(entry.value))
        };
        if let Some(entry) = self.active.get(key, seqno) {
            return value(entry, SeqNo::MAX);
        }
        if let Some((frozen, end)) = &self.frozen
            && let Some(entry) = frozen.get(key, seqno)
        {
            return value(entry, *end);
        }
        let hash = hash(key);
        for table in candidates(&self.tables.runs, key) {
            if let Some(entry) = read(table, hash)? {
                return value(entry, table.cleared_below());
            }
        }
        Ok(None)
    }

    /// Returns all entries from `start` up to but excluding `end` that are below `seqno` and not
    /// cleared. They are ordered by key, and then from the newest to the oldest.
    pub(super) fn entries<'a>(
        &'a self,
        start: &[u8],
        end: &[u8],
        seqno: SeqNo,
    ) -> Merger<Entries<'a>> {
        let mut sources = Vec::with_capacity(2 + self.tables.runs.len());
        let (start, end) = (Slice::from(start), Slice::from(end));
        let is_within = |hole: &&Hole| hole.start[..] < end[..] && hole.end[..] > start[..];
        if let Some(hole) = self.tables.holes.iter().find(is_within) {
            return Merger::new(vec![Box::new(std::iter::once(Err(hole.error().into())))]);
        }
        sources.push(memtable_range(&self.active, start.clone(), end.clone(), seqno));
        if let Some((frozen, cleared_below)) = &self.frozen {
            let read = move |start, end| memtable_range(frozen, start, end, seqno);
            sources.push(self.without_clears(*cleared_below, start.clone(), end.clone(), read));
        }
        for run in &self.tables.runs {
            let tables = overlapping(run, &start, &end);
            let (start, end) = (start.clone(), end.clone());
            let read = move |table: &'a Arc<Table>| {
                let range = move |start, end| table.range((Included(start), Excluded(end)));
                self.without_clears(table.cleared_below(), start.clone(), end.clone(), range)
            };
            match tables {
                [] => {}
                [table] => sources.push(read(table)),
                tables => sources.push(Box::new(tables.iter().flat_map(read))),
            }
        }
        Merger::new(sources)
    }

    /// Reads the parts of a span that no later clear has deleted from a source.
    fn without_clears<'a>(
        &self,
        cleared_below: SeqNo,
        start: Slice,
        end: Slice,
        read: impl Fn(Slice, Slice) -> Entries<'a> + Send + 'a,
    ) -> Entries<'a> {
        if self.clears.is_empty() {
            return read(start, end);
        }
        let gaps = cleared_spans(&self.clears, cleared_below).gaps((start.to_vec(), end.to_vec()));
        let gaps = Vec::from_iter(gaps).into_iter();
        Box::new(gaps.flat_map(move |(start, end)| read(start.into(), end.into())))
    }
}

/// Returns the entries of a memtable from `start` up to but excluding `end` that are below `seqno`.
pub(super) fn memtable_range(
    memtable: &Memtable,
    start: Slice,
    end: Slice,
    seqno: SeqNo,
) -> Entries<'_> {
    // The entries of a key are ordered by descending sequence number.
    let bound = |key| InternalValue::new_tombstone(key, SeqNo::MAX).key;
    let first = if start.is_empty() { Unbounded } else { Included(bound(start)) };
    let entries = memtable.items.range((first, Excluded(bound(end))));
    let visible = entries.filter(move |entry| entry.key().seqno < seqno);
    Box::new(visible.map(|it| Ok(InternalValue::new(it.key().clone(), it.value().clone()))))
}
