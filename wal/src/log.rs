//! The I/O-free core of a WAL, which combines the write path and the index.

use std::collections::{BTreeSet, VecDeque};

use raft_core::{Entry, EntryKind, GroupId, HardState, Index, LogId, Term};

use crate::batch::Builder;
use crate::checkpoint::Checkpoint;
use crate::error::AppendError;
use crate::index::LogIndex;
use crate::op::{Completion, Mark, NUMBER_END, SegmentId, SyncOp, WriteOp};
use crate::record::{
    BATCH_HEADER_BYTES, BatchHeader, GroupState, PURGE_RESTART, RecordKind, record_bytes,
    unit_bytes,
};
use crate::recover::Survey;
use crate::relocate::Sweep;
use crate::table::{Freed, Table};
use crate::writer::{FreshSegment, Setup, Writer};

/// A reserved group for the host's own metadata. Its entries must be few, small and purged soon,
/// because they are accepted even when the disk is full.
pub const NOTES: GroupId = GroupId(0);

/// The current disk and memory usage of a WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalSpace {
    /// Number of segments, including preallocated spares.
    pub segments: u64,
    /// Total segment bytes, assuming that all have the configured size.
    pub bytes: u64,
    /// Number of live entries.
    pub live_entries: u64,
    /// Bytes of live entry records.
    pub live_bytes: u64,
    /// Index memory in bytes: eight per entry, plus overhead per group.
    pub index_bytes: u64,
}

/// The I/O-free state of a WAL: writer, index and segment table. The caller executes
/// [`Log::next_op`] and [`Log::next_sync`], and reports results to [`Log::complete`]. Use
/// [`crate::Wal`] for real files.
pub struct Log {
    writer: Writer,
    index: LogIndex,
    table: Table,
    checkpoint: Option<Checkpoint>,
    sweep: Option<Sweep>,
    freed: VecDeque<Freed>,
    /// The live bytes at the last attempt to start compaction on a full disk.
    swept: Option<u64>,
    /// Compaction was skipped at the last segment switch because no spare was ready.
    sweep_due: bool,
    /// The live bytes when the dead segments of an idle WAL were last counted.
    counted: u64,
    /// The total bytes written when compaction last copied a chunk.
    copied_at: u64,
    /// The groups that should snapshot and purge, waiting to be reported. `reported` also keeps
    /// those that the host has taken.
    should_compact: VecDeque<GroupId>,
    reported: BTreeSet<GroupId>,
    retiring: retire::Retiring,
    stats: WalStats,
}

impl Log {
    /// Creates a log that continues from the recovered state in `survey`.
    #[must_use]
    pub fn new(setup: Setup, survey: Survey) -> Self {
        let segments = survey.segments.len() as u64;
        Self {
            writer: Writer::new(setup, survey.tail, survey.anchor),
            index: survey.index,
            table: Table::new(&survey.ends),
            checkpoint: None,
            sweep: None,
            freed: VecDeque::new(),
            swept: None,
            sweep_due: false,
            counted: 0,
            copied_at: 0,
            should_compact: VecDeque::new(),
            reported: BTreeSet::new(),
            retiring: retire::Retiring::default(),
            stats: WalStats { segments, ..WalStats::default() },
        }
    }

    /// Queues an atomic append and returns its mark; see [`crate::Wal::append`].
    ///
    /// # Errors
    /// [`AppendError`]; state is unchanged.
    #[inline(always)]
    pub fn append(
        &mut self,
        group: GroupId,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Result<Mark, AppendError> {
        self.check_open()?;
        if hard_state.is_none()
            && let Some(mark) = self.append_next(group, entries)
        {
            return Ok(mark);
        }
        self.append_any(group, hard_state, entries)
    }

    /// Appends entries that continue their group's log, unless space is short.
    #[inline(always)]
    fn append_next(&mut self, group: GroupId, entries: &[Entry]) -> Option<Mark> {
        let first = entries.first()?.id.index;
        let (mut next, mut bytes) = (first, 0);
        for entry in entries {
            if entry.id.index != next || next.0 >= NUMBER_END {
                return None;
            }
            next.0 += 1;
            bytes += record_bytes(entry.data.len());
        }
        let fits = bytes <= self.writer.setup().batch_room() - BATCH_HEADER_BYTES;
        let lacks_space = self.writer.is_full_disk() || self.writer.stall().is_some();
        if !fits || lacks_space || !self.index.extend(group, first, next) {
            return None;
        }
        Some(self.writer.append(
            bytes,
            #[inline(always)]
            |open, batch| {
                for entry in entries {
                    open.push_entry(batch, group, entry);
                }
            },
        ))
    }

    #[inline(never)]
    fn append_any(
        &mut self,
        group: GroupId,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Result<Mark, AppendError> {
        if hard_state.is_none() && entries.is_empty() {
            return Ok(self.writer.appended());
        }
        let before = self.index.appended(group);
        let after = self.appended_after(group, before, entries)?;
        let mark = self.unit(group, None, hard_state, entries, after)?;
        if entries.first().is_some_and(|head| head.id.index < before.1) {
            self.index.set_changed(group, mark);
        }
        Ok(mark)
    }

    /// Resets a group's log to start after `snapshot`; see [`crate::Wal::restart`].
    ///
    /// # Errors
    /// [`AppendError`]; state is unchanged.
    pub fn restart(
        &mut self,
        group: GroupId,
        snapshot: LogId,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Result<Mark, AppendError> {
        self.check_open()?;
        let first = snapshot.index.next();
        if !(1..NUMBER_END).contains(&first.0) {
            return Err(AppendError::Gap { group, expected: Index(1), found: first });
        }
        let (_, next) = self.appended_after(group, (first, first), entries)?;
        if entries.first().is_some_and(|head| head.id.index != first) {
            let found = entries.first().map_or(first, |head| head.id.index);
            return Err(AppendError::Gap { group, expected: first, found });
        }
        let mark = self.unit(group, Some(snapshot), hard_state, entries, (first, next))?;
        self.index.set_changed(group, mark);
        Ok(mark)
    }

    /// Discards a group's entries up to and including `up_to`; see [`crate::Wal::purge`].
    ///
    /// # Errors
    /// [`AppendError::Poisoned`] or [`AppendError::Closed`]; state is unchanged.
    pub fn purge(&mut self, group: GroupId, up_to: Index) -> Result<Mark, AppendError> {
        self.check_open()?;
        let (first, next) = self.index.appended(group);
        let last = up_to.min(next.prev());
        if last < first {
            return Ok(self.writer.appended());
        }
        self.index.set_appended(group, last.next(), next);
        self.stats.purges += 1;
        Ok(self.mark(group, LogId::new(Term(0), last), RecordKind::Purge))
    }

    /// Deletes a group's log and hard state; see [`crate::Wal::delete`].
    ///
    /// # Errors
    /// [`AppendError::Poisoned`] or [`AppendError::Closed`]; state is unchanged.
    pub fn delete(&mut self, group: GroupId) -> Result<Mark, AppendError> {
        self.check_open()?;
        if !self.index.is_appended(group) {
            return Ok(self.writer.appended());
        }
        self.index.set_deleted(group);
        self.stats.deletions += 1;
        let mark = self.mark(group, LogId::default(), RecordKind::Delete);
        self.index.set_changed(group, mark);
        Ok(mark)
    }

    fn check_open(&self) -> Result<(), AppendError> {
        match self.writer.poisoned() {
            Some(error) => Err(AppendError::Poisoned(*error)),
            None if self.writer.is_closing() => Err(AppendError::Closed),
            None => Ok(()),
        }
    }

    /// Appends one atomic unit, after which the group's log is `first..next`.
    #[inline(always)]
    fn unit(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
        (first, next): (Index, Index),
    ) -> Result<Mark, AppendError> {
        let mark_bytes = if restart.is_some() { record_bytes(0) } else { 0 };
        let bytes = unit_bytes(hard_state.is_some(), entries) + mark_bytes;
        let bytes_max = self.writer.setup().batch_room() - BATCH_HEADER_BYTES;
        if bytes > bytes_max {
            return Err(AppendError::TooLarge { bytes, bytes_max });
        }
        // Hard states and restarts take no lasting space, and may use the reserve. Entries of
        // `NOTES`, which can be many, may use it only while enough remains to free segments. So may
        // a new leader's no-op, without which a group that restarts on a full disk serves no reads.
        let takes_space = restart.is_none() && !entries.is_empty();
        let leaves_enough = || {
            let waiting = (self.writer.pending_bytes() + bytes) as u64;
            self.writer.ready_bytes() > 2 * self.room_to_free() + waiting
        };
        let is_essential = || group == NOTES || entries.iter().all(|it| it.kind == EntryKind::NoOp);
        let needs_reserve = || self.writer.is_full_disk() && !self.writer.has_room(bytes);
        let may_use_reserve = || is_essential() && leaves_enough();
        if takes_space && (self.writer.stall().is_some() || needs_reserve() && !may_use_reserve()) {
            self.stats.refused += 1;
            return Err(AppendError::StorageFull { pending: self.writer.pending_bytes() });
        }
        self.index.set_appended(group, first, next);
        let state = hard_state.map(|hard| GroupState::new(hard, first, next.prev()));
        let mark = self.writer.append(
            bytes,
            #[inline(always)]
            |open, batch| {
                if let Some(snapshot) = restart {
                    open.push_mark(batch, group, snapshot, RecordKind::Purge, PURGE_RESTART);
                }
                for entry in entries {
                    open.push_entry(batch, group, entry);
                }
                if let Some(state) = state {
                    open.push_state(batch, group, &state);
                }
            },
        );
        Ok(mark)
    }

    fn mark(&mut self, group: GroupId, id: LogId, kind: RecordKind) -> Mark {
        let fill = |open: &mut Builder, batch: &mut [u8]| open.push_mark(batch, group, id, kind, 0);
        self.writer.append(record_bytes(0), fill)
    }

    /// Returns the first and next index of the log `first..next` after appending `entries`.
    #[inline(always)]
    fn appended_after(
        &self,
        group: GroupId,
        (first, next): (Index, Index),
        entries: &[Entry],
    ) -> Result<(Index, Index), AppendError> {
        let Some(head) = entries.first() else {
            return Ok((first, next));
        };
        let start = head.id.index;
        let gap = |expected, found| Err(AppendError::Gap { group, expected, found });
        let never_written = first == next && first.0 == 1;
        if start > next && !never_written || !(1..NUMBER_END).contains(&start.0) {
            return gap(next, start);
        }
        let mut due = start;
        for entry in entries {
            if entry.id.index != due {
                return gap(due, entry.id.index);
            }
            due = due.next();
        }
        let first = if never_written || start < first { start } else { first };
        Ok((first, due))
    }

    /// Returns the next write to submit, if any.
    pub fn next_op(&mut self) -> Option<WriteOp> {
        self.continue_checkpoint();
        let (starved, tail) = (self.writer.is_starved(), self.writer.tail());
        let op = self.writer.next_op();
        self.stats.spare_misses += u64::from(!starved && self.writer.is_starved());
        if let Some(op) = op.filter(|op| op.offset == 0) {
            self.stats.segments += 1;
            self.table.seal(&tail);
            self.begin_checkpoint(op.segment);
            self.begin_sweep();
        } else if op.is_none() && self.writer.has_segment() {
            self.advance_retiring();
            self.make_room();
        }
        op
    }

    /// Returns the next flush to submit, if any. Call it after draining [`Log::next_op`].
    pub fn next_sync(&mut self) -> Option<SyncOp> {
        let sync = self.writer.next_sync();
        self.stats.flushes += u64::from(sync.is_some());
        sync
    }

    /// Processes a completed write or flush, and makes newly durable entries readable.
    pub fn complete(&mut self, completion: Completion) {
        self.writer.complete(completion);
        self.index_durable();
    }

    /// Reports that the caller has durably recorded `segment` as the newest, for
    /// [`crate::recover::Medium::newest_segment`].
    ///
    /// This is optional. To use it, first report the recovered tail. The batches of each new
    /// segment are then acknowledged only after [`Writer::unrecorded_segment`] has been reported.
    pub fn newest_recorded(&mut self, segment: SegmentId) {
        self.writer.set_recorded(segment);
        self.index_durable();
    }

    fn index_durable(&mut self) {
        while let Some(batch) = self.writer.pop_durable() {
            let bytes = self.writer.arena().bytes(batch.span);
            self.stats.writes += 1;
            self.stats.bytes += bytes.len() as u64;
            self.stats.entries += u64::from(batch.entries);
            let head = BatchHeader::read(bytes).map_or(0, |head| u64::from(head.data_len));
            self.stats.payload_bytes += head;
            let applied = self.index.apply(batch.slot, batch.offset, bytes);
            assert!(
                applied.is_ok(),
                "Log Continuity: appended entries must be contiguous with the log: {applied:?}"
            );
            self.writer.arena_mut().release(batch.span, batch.segment, batch.offset);
        }
        self.end_checkpoint();
    }

    /// Queues a zero-filled file as a spare segment. Spares are used in order.
    pub fn offer(&mut self, id: SegmentId, salt: u64, created: u64) {
        self.offer_file(id, salt, created, false);
    }

    /// Like [`Log::offer`], for the file of a freed segment. `salt` must be new.
    pub fn offer_recycled(&mut self, id: SegmentId, salt: u64, created: u64) {
        self.offer_file(id, salt, created, true);
    }

    fn offer_file(&mut self, id: SegmentId, salt: u64, created: u64, recycled: bool) {
        match self.table.add(id) {
            Ok(slot) => self.writer.offer(FreshSegment { id, slot, salt, created, recycled }),
            Err(error) => self.writer.poison(error),
        }
    }

    /// Raises the size of the segments offered from now on, and frees the unused smaller ones.
    pub(crate) fn grow(&mut self, segment_bytes: u64) {
        for spare in self.writer.grow(segment_bytes) {
            let freed = self.table.free(spare.slot);
            self.freed.extend(freed.map(|freed| Freed { reusable: false, ..freed }));
        }
    }

    /// Returns the segment in an index slot, if any.
    #[must_use]
    pub fn segment(&self, slot: u16) -> Option<SegmentId> {
        self.table.segment(slot)
    }

    /// Returns the index of durable entries.
    #[must_use]
    pub const fn index(&self) -> &LogIndex {
        &self.index
    }

    /// Returns the writer.
    #[must_use]
    pub const fn writer(&self) -> &Writer {
        &self.writer
    }

    /// Returns the writer, mutably.
    #[must_use]
    pub const fn writer_mut(&mut self) -> &mut Writer {
        &mut self.writer
    }

    /// Returns statistics since the WAL was opened.
    #[must_use]
    pub fn stats(&self) -> WalStats {
        let live = self.index.live_total();
        WalStats {
            spares: self.writer.spares() as u64,
            live_entries: live.entries,
            live_bytes: live.bytes,
            ..self.stats
        }
    }
}

mod retire;
mod space;
mod stats;

pub use stats::{Durations, WalStats};
