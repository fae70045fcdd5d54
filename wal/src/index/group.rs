//! The index of one group's durable log, with an eight-byte location per entry.

use std::collections::BTreeSet;

use raft_core::{EntryKind, HardState, Index, LogId, Prefetcher, Term};

use super::Place;
use super::places::Places;
use super::usage::Usage;
use crate::op::{Mark, NUMBER_END};
use crate::record::GroupState;

/// A group's index range, including appends that are not durable yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Appended {
    pub(super) first: Index,
    pub(super) next: Index,
    /// The group was never appended to, or its last append is a deletion.
    pub(super) absent: bool,
}

/// A group's state, as restored from a checkpoint and the records before it. `places` and `terms`
/// have one element per entry.
#[derive(Debug)]
pub(crate) struct Restored {
    pub(crate) state: GroupState,
    pub(crate) places: Vec<u64>,
    pub(crate) terms: Vec<u64>,
    pub(crate) confs: BTreeSet<u64>,
}

/// The index of one group's durable log, and the range of its appended entries.
#[derive(Debug)]
// The fields that every append touches come first, so that they share cache lines.
#[repr(C)]
pub struct GroupLog {
    pub(super) appended: Appended,
    first: u64,
    /// The term of the last entry, if there is one.
    last_term: u64,
    places: Places,
    pub(super) hard: HardState,
    /// First index and term of each run of equal terms.
    terms: Vec<(u64, u64)>,
    /// The entries that are [`EntryKind::ConfChange`], in ascending order.
    confs: Vec<u64>,
    /// The term of the entry before the first; zero if unknown.
    purged_term: u64,
    /// The latest append that replaces entries or deletes the group. Purges do not count, because
    /// replay ignores a copy of a purged entry.
    pub(super) changed: Mark,
}

impl Default for GroupLog {
    /// An empty log that starts at index one.
    fn default() -> Self {
        Self {
            hard: HardState::default(),
            first: 1,
            last_term: 0,
            places: Places::default(),
            terms: Vec::new(),
            confs: Vec::new(),
            purged_term: 0,
            appended: Appended { first: Index(1), next: Index(1), absent: true },
            changed: Mark(0),
        }
    }
}

impl GroupLog {
    /// Builds the log from a recovered checkpoint.
    pub(super) fn restored(found: &Restored, usage: &mut Usage) -> Self {
        let mut log = Self {
            hard: found.state.hard_state(),
            first: found.state.first_index,
            last_term: found.terms.last().copied().unwrap_or(0),
            confs: found.confs.iter().copied().collect(),
            purged_term: found.state.purged_term,
            ..Self::default()
        };
        for place in found.places.iter().copied().map(Place) {
            log.places.push(place);
            usage.add(place);
        }
        for (index, &term) in (log.first..).zip(&found.terms) {
            if log.terms.last().is_none_or(|&(_, last)| last != term) {
                log.terms.push((index, term));
            }
        }
        log
    }

    /// Returns the state to record in a checkpoint.
    pub(crate) fn state(&self) -> GroupState {
        let state = GroupState::new(self.hard, self.first(), self.last());
        GroupState { purged_term: self.purged_term, ..state }
    }

    /// Reads both ends of the fields that a new entry changes, for prefetching.
    pub(super) fn hot_word(&self) -> u64 {
        self.first ^ self.places.last_chunk().len() as u64
    }

    /// Reads the location of the last entry, for prefetching.
    pub(super) fn place_word(&self) -> u64 {
        self.places.last_chunk().last().map_or(0, |place| place.0)
    }

    /// Prefetches the appended range into the CPU cache.
    pub(crate) fn prefetch_appended(&self, cache: Prefetcher) {
        cache.load(&self.appended);
    }

    pub(super) fn is_blank(&self) -> bool {
        self.state() == Self::default().state()
    }

    /// Returns the term, vote and commit index.
    #[must_use]
    pub const fn hard_state(&self) -> HardState {
        self.hard
    }

    /// Returns the first index, or the last index plus one if the log is empty.
    #[must_use]
    pub const fn first(&self) -> Index {
        Index(self.first)
    }

    /// Returns the last index, or the first index minus one if the log is empty.
    #[must_use]
    pub const fn last(&self) -> Index {
        Index(self.first + self.places.len() as u64 - 1)
    }

    /// Returns the ID of the last entry. For an empty log, returns the entry before the first
    /// index, with term zero if unknown.
    #[must_use]
    pub fn last_id(&self) -> LogId {
        let term = if self.places.len() == 0 { self.purged_term() } else { self.term(self.last()) };
        LogId::new(term.unwrap_or_default(), self.last())
    }

    /// Returns the term of the entry before the first index, if known.
    #[must_use]
    pub fn purged_term(&self) -> Option<Term> {
        (self.purged_term != 0).then_some(Term(self.purged_term))
    }

    /// Returns the location of the entry at `index`.
    #[must_use]
    pub fn place(&self, index: Index) -> Option<Place> {
        self.places.get(usize::try_from(index.0.checked_sub(self.first)?).ok()?)
    }

    /// Returns the term of the entry at `index`.
    #[must_use]
    pub fn term(&self, index: Index) -> Option<Term> {
        if self.places.len() == 0 || index < self.first() || index > self.last() {
            return None;
        }
        let run = self.terms.partition_point(|&(first, _)| first <= index.0).checked_sub(1)?;
        self.terms.get(run).map(|&(_, term)| Term(term))
    }

    /// Iterates over the indexes of configuration changes from `from` on, in ascending order.
    pub fn confs(&self, from: Index) -> impl ExactSizeIterator<Item = Index> + '_ {
        let before = self.confs.partition_point(|&index| index < from.0);
        self.confs[before..].iter().copied().map(Index)
    }

    /// Returns the heap memory of this log, in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.places.heap_bytes()
            + self.confs.capacity() * size_of::<u64>()
            + self.terms.capacity() * size_of::<(u64, u64)>()
    }

    /// Appends a command if it follows the last entry in the same term, and returns whether it
    /// does. The caller adds it to the [`Usage`].
    #[inline]
    pub(super) fn push_next(&mut self, id: LogId, place: Place) -> bool {
        let continues = id == LogId::new(Term(self.last_term), Index(self.last().0 + 1))
            && id.index.0 < NUMBER_END
            && self.places.len() > 0;
        if continues {
            self.places.push(place);
        }
        continues
    }

    /// Appends an entry, replacing the suffix from its index on. On a gap, returns the expected
    /// index.
    pub(super) fn push(
        &mut self,
        id: LogId,
        kind: EntryKind,
        place: Place,
        usage: &mut Usage,
    ) -> Result<(), Index> {
        if kind != EntryKind::Normal || !self.push_next(id, place) {
            self.prepare(id, kind, usage)?;
            self.places.push(place);
        }
        usage.add(place);
        Ok(())
    }

    /// Removes the entries that `id` replaces, and records its term and kind.
    #[cold]
    fn prepare(&mut self, id: LogId, kind: EntryKind, usage: &mut Usage) -> Result<(), Index> {
        let index = id.index.0;
        let due = self.last().next();
        // Only a log that was never written may start at any index.
        let never_written = self.places.len() == 0 && self.first == 1;
        if !(1..NUMBER_END).contains(&index) || index > due.0 && !never_written {
            return Err(due);
        }
        if never_written || index < self.first {
            self.restart(index, 0, usage);
        } else if index < due.0 {
            self.truncate((index - self.first) as usize, usage);
        }
        if self.terms.capacity() == 0 {
            // Most logs never need a second term.
            self.terms.reserve_exact(1);
        }
        self.last_term = id.term.0;
        if self.terms.last().is_none_or(|&(_, term)| term != id.term.0) {
            self.terms.push((index, id.term.0));
        }
        if kind == EntryKind::ConfChange {
            self.confs.push(index);
        }
        Ok(())
    }

    /// Drops all but the first `len` entries.
    fn truncate(&mut self, len: usize, usage: &mut Usage) {
        while self.places.len() > len {
            self.places.pop_back().into_iter().for_each(|place| usage.remove(place));
        }
        if self.places.len() == 0 {
            // The first run may start before the first index, and the next entry before that run.
            self.terms.clear();
            self.confs.clear();
            return;
        }
        let end = self.first + self.places.len() as u64;
        let runs = self.terms.partition_point(|&(first, _)| first < end);
        self.terms.truncate(runs);
        self.last_term = self.terms.last().map_or(0, |&(_, term)| term);
        let confs = self.confs.partition_point(|&index| index < end);
        self.confs.truncate(confs);
    }

    /// Moves an entry to a new location. Does nothing if the log has no entry with this ID.
    pub(super) fn relocate(&mut self, id: LogId, place: Place, usage: &mut Usage) {
        if self.term(id.index) != Some(id.term) {
            return;
        }
        if let Some(slot) = self.places.get_mut((id.index.0 - self.first) as usize) {
            usage.remove(*slot);
            usage.add(place);
            *slot = place;
        }
    }

    /// Sets the appended range to the durable range.
    pub(super) fn reset_appended(&mut self) {
        self.appended = Appended { first: self.first(), next: self.last().next(), absent: false };
    }

    /// Removes all entries and restarts the log at `first`.
    pub(super) fn restart(&mut self, first: u64, purged_term: u64, usage: &mut Usage) {
        self.truncate(0, usage);
        (self.first, self.purged_term) = (first, purged_term);
    }

    /// Removes the entries up to and including `last`, which must be in the log.
    pub(super) fn purge(&mut self, last: Index, usage: &mut Usage) {
        let term = self.term(last).unwrap_or_default().0;
        if last >= self.last() {
            return self.restart(last.0 + 1, term, usage);
        }
        while self.first <= last.0 {
            let Some(place) = self.places.pop_front() else { break };
            usage.remove(place);
            self.first += 1;
        }
        self.purged_term = term;
        let runs = self.terms.partition_point(|&(first, _)| first <= self.first);
        self.terms.drain(..runs.saturating_sub(1));
        let confs = self.confs.partition_point(|&index| index < self.first);
        self.confs.drain(..confs);
    }
}
