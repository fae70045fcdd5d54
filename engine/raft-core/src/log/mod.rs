//! A replica's log: the in-memory entries, and the durable, commit and applied indexes.

mod chunk;
mod entries;
mod tail;
mod terms;

use alloc::vec::Vec;

use crate::entry::Entry;
use crate::error::BootError;
use crate::ids::{Index, LogId, Term};
use crate::prefetch::Prefetcher;
use crate::storage::{Storage, StorageError};
use chunk::{Chunk, Shared};
pub use entries::{Entries, EntryParts};
use tail::Tail;
use terms::TermRuns;

/// The log. `applied <= delivered <= min(commit, durable)` and
/// `commit, durable, submitted <= last`.
#[derive(Clone, Debug)]
#[repr(C)]
pub(crate) struct Log {
    /// The last index passed to the host to persist.
    pub(crate) submitted: Index,
    /// The last index known to be durable here.
    pub(crate) durable: Index,
    /// The last index known to be committed.
    pub(crate) commit: Index,
    /// The last index passed to the host to apply.
    pub(crate) delivered: Index,
    /// The last index applied.
    pub(crate) applied: Index,
    terms: TermRuns,
    tail: Tail,
}

impl Log {
    /// Loads the log from storage. Also returns whether a crash interrupted a snapshot
    /// installation, in which case the stored log does not match the snapshot and is discarded.
    pub(crate) fn load<S: Storage>(storage: &S, commit: Index) -> Result<(Self, bool), BootError> {
        let mut terms = TermRuns::load(storage)?;
        let snapshot = storage.snapshot_meta().last;
        let has_snapshot = snapshot.index > Index(0);
        if has_snapshot && !storage.snapshot_meta().is_valid() {
            return Err(BootError::Storage(StorageError::Corrupt));
        }
        if snapshot.index < terms.base().index {
            let first = terms.base().index.next();
            return Err(BootError::SnapshotGap { snapshot: snapshot.index, first });
        }
        let torn = has_snapshot && terms.term_at(snapshot.index) != Some(snapshot.term);
        if torn {
            terms = TermRuns::new(snapshot);
        }
        let last = terms.last().index;
        let applied = terms.base().index.max(snapshot.index);
        let commit = commit.max(applied);
        if commit > last {
            return Err(BootError::CommitBeyondLog { commit, last });
        }
        let log = Self {
            tail: Tail::new(last.next()),
            terms,
            submitted: last,
            durable: last,
            commit,
            delivered: applied,
            applied,
        };
        Ok((log, torn))
    }

    pub(crate) fn last(&self) -> LogId {
        self.terms.last()
    }

    #[inline]
    pub(crate) fn last_index(&self) -> Index {
        self.terms.last_index()
    }

    pub(crate) fn base(&self) -> LogId {
        self.terms.base()
    }

    /// The term at `index`, or `None` outside `base..=last`. Never reads the storage.
    #[inline]
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        self.terms.term_at(index)
    }

    /// The highest index at which this log may match that of a follower that rejected with `hint`.
    #[cold]
    pub(crate) fn resume_index(&self, hint: LogId) -> Index {
        // Entries below the base cannot be compared, so the follower needs a snapshot.
        let below = hint.index < self.base().index;
        if below { hint.index } else { self.last_at_or_below(hint.index, hint.term).index }
    }

    /// See [`TermRuns::last_at_or_below`].
    pub(crate) fn last_at_or_below(&self, index: Index, term: Term) -> LogId {
        self.terms.last_at_or_below(index, term)
    }

    /// Appends an entry. Chunks are limited to `message_bytes_max`, so that each fits in a message.
    #[inline(always)]
    pub(crate) fn append(&mut self, entry: Entry, message_bytes_max: usize) {
        self.terms.push(entry.id);
        self.tail.push(entry, message_bytes_max);
    }

    /// Appends a batch of entries without copying it.
    #[inline(always)]
    pub(crate) fn append_all(&mut self, entries: Entries) {
        if let Some(chunk) = entries.into_chunk() {
            self.terms.push_all(&chunk);
            self.tail.push_all(chunk);
        }
    }

    /// Returns the ID that precedes the newest chunk, and that chunk, if it is in memory.
    #[inline(always)]
    pub(crate) fn newest(&mut self) -> Option<(LogId, &Shared<Chunk>)> {
        let chunk = self.tail.newest()?;
        let prev = Index(chunk.first.index.0 - 1);
        Some((LogId::new(self.terms.term_at(prev)?, prev), chunk))
    }

    /// Drops the entries from `from` on. They no longer count as durable, although they are still
    /// on disk.
    pub(crate) fn truncate(&mut self, from: Index) {
        assert!(from > self.commit, "a committed entry is never truncated (State Machine Safety)");
        self.terms.truncate(from);
        self.tail.truncate(from);
        self.submitted = self.submitted.min(from.prev());
        self.durable = self.durable.min(from.prev());
    }

    /// Replaces the log with an empty one that follows the snapshot ending at `last`. Only entries
    /// that were committed before still count as durable.
    pub(crate) fn install(&mut self, last: LogId) {
        assert!(last.index > self.commit, "snapshot must be ahead of the commit index");
        self.terms = TermRuns::new(last);
        self.tail = Tail::new(last.index.next());
        self.durable = self.durable.min(self.commit);
        self.submitted = self.durable;
        self.commit = last.index;
    }

    /// Records that the installed snapshot is durable.
    pub(crate) fn installed(&mut self, last: Index) {
        self.durable = self.durable.max(last);
        self.delivered = self.delivered.max(last);
        self.applied = self.applied.max(last);
    }

    /// Records that the storage has discarded the applied entries up to `base`.
    pub(crate) fn compact(&mut self, base: Index) {
        self.terms.compact(base);
        self.tail.evict(base, 0);
    }

    /// The bytes that the in-memory entries use.
    pub(crate) const fn held_bytes(&self) -> usize {
        self.tail.bytes()
    }

    /// The entries `from..=to`, if they are all in memory.
    pub(crate) fn cached(&self, from: Index, to: Index) -> Option<impl Iterator<Item = &Entry>> {
        (from >= self.tail.first() && to <= self.last_index()).then(|| self.tail.iter(from, to))
    }

    /// The payload of the entries `from..=to` that are in memory.
    pub(crate) fn payload(&mut self, from: Index, to: Index) -> usize {
        self.tail.payload(from, to)
    }

    /// Evicts applied (and therefore durable) entries while more than `kept` bytes are in memory.
    #[inline(always)]
    pub(crate) fn evict(&mut self, kept: usize) {
        self.tail.evict(self.applied, kept);
    }

    /// Whether any applied entry is in memory.
    #[inline]
    pub(crate) fn holds_applied(&self) -> bool {
        self.tail.first() <= self.applied
    }

    /// Evicts all applied entries, without keeping their memory for reuse.
    #[inline(always)]
    pub(crate) fn discard_applied(&mut self) {
        self.tail.discard(self.applied);
    }

    /// Drops the applied entries up to `until` from memory.
    #[inline]
    pub(crate) fn evict_through(&mut self, until: Index) {
        self.tail.evict(self.applied.min(until), 0);
    }

    #[inline(always)]
    pub(crate) fn prefetch_chunks(&self, cache: Prefetcher) {
        self.tail.prefetch_chunks(cache);
    }

    #[inline(always)]
    pub(crate) fn prefetch_entries(&self, cache: Prefetcher) {
        self.tail.prefetch_entries(cache);
    }

    /// Evicts all applied entries and frees spare capacity.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.evict(0);
        self.tail.shrink_to_fit();
        self.terms.shrink_to_fit();
    }

    /// The last index that may be applied: committed, and durable here.
    pub(crate) fn appliable(&self) -> Index {
        self.commit.min(self.durable)
    }

    /// Passes the entries not yet submitted for persisting to `out`. They are always in memory.
    #[inline(always)]
    pub(crate) fn take_unpersisted(&mut self, out: impl FnMut(Entries)) {
        let last = self.last_index();
        if self.submitted < last && self.submitted.next() >= self.tail.first() {
            self.tail.share(self.submitted.next(), last, usize::MAX, out);
        }
        self.submitted = last;
    }

    /// Passes entries of `from..=to` to `out` for applying: as many as fit in `bytes_max`, but at
    /// least one. Returns the index of the last.
    ///
    /// # Errors
    /// As [`Log::read`].
    #[inline(always)]
    pub(crate) fn take_committed<S: Storage>(
        &mut self,
        storage: &S,
        from: Index,
        to: Index,
        bytes_max: usize,
        mut out: impl FnMut(Entries),
    ) -> Result<Index, StorageError> {
        if from >= self.tail.first() {
            return Ok(self.tail.share(from, to, bytes_max, out));
        }
        let entries = self.fetch(storage, from, to, bytes_max)?;
        let last = Index(from.0 + entries.len() as u64 - 1);
        out(entries);
        Ok(last)
    }

    /// Returns a prefix of `from..=to` that fits in `bytes_max`, but at least one entry. Reads from
    /// memory, or from the storage if `from` was evicted.
    ///
    /// # Errors
    /// The storage's error, or `Corrupt` if the entries it returns do not match this log.
    pub(crate) fn read<S: Storage>(
        &mut self,
        storage: &S,
        from: Index,
        to: Index,
        bytes_max: usize,
    ) -> Result<Entries, StorageError> {
        if from >= self.tail.first() {
            return Ok(self.tail.read(from, to, bytes_max));
        }
        self.fetch(storage, from, to, bytes_max)
    }

    #[inline(never)]
    fn fetch<S: Storage>(
        &self,
        storage: &S,
        from: Index,
        to: Index,
        bytes_max: usize,
    ) -> Result<Entries, StorageError> {
        if from <= self.base().index {
            return Err(StorageError::Compacted);
        }
        // Read all durable entries from the storage in one call, even if some are also in memory.
        let end = to.next().min(self.tail.first().max(self.durable.next()));
        let mut entries = Vec::new();
        storage.entries(from, end, bytes_max, &mut entries)?;
        self.verify(from, end, &entries)?;
        Ok(entries.into())
    }

    fn verify(&self, from: Index, end: Index, entries: &[Entry]) -> Result<(), StorageError> {
        let fits = !entries.is_empty() && entries.len() as u64 <= end.0 - from.0;
        let same = entries.iter().zip(from.0..).all(|(entry, index)| {
            entry.id.index == Index(index) && self.term_at(Index(index)) == Some(entry.id.term)
        });
        if fits && same { Ok(()) } else { Err(StorageError::Corrupt) }
    }
}
