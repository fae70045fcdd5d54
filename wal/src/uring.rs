//! The io_uring backend: submits writes to a ring that the caller owns.

use std::collections::VecDeque;
use std::fs::File;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use std::{fmt, io};

use io_uring::SubmissionQueue;
use raft_core::{Entry, GroupId, HardState, Index, LogId};

use crate::disk::{self, Access};
use crate::error::{AppendError, WalError};
use crate::fetch::Fetching;
use crate::log::{Durations, Log};
use crate::op::{Completion, Mark, OpId, SegmentId, WriteOp};
use crate::reader::Shared;
use crate::relocate::Relocation;
use crate::scrub::DurableSegments;
use crate::spare::{Spare, Spares};
use crate::writer::Tail;

mod ahead;
mod driver;
mod fetch;
mod fixed;
mod grow;
mod newest;
mod open;
mod queue;
mod resize;
mod retry;
mod shrink;
mod support;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use ahead::{HEADROOM_BYTES, ReadAhead};
pub use driver::{Driver, DriverError};
pub use fixed::Registered;
pub(crate) use queue::{Queue, Write};
pub use support::{REQUIREMENTS, check_support};

/// Idle time after which a BEACON proves the last batch.
pub const BEACON_AFTER: Duration = Duration::from_millis(10);

/// The polling interval for a spare segment while a batch is waiting for one.
const SPARE_POLL: Duration = Duration::from_millis(2);

/// While the next segment is not ready, appends are rejected above this many pending bytes.
pub(crate) const STARVED_BYTES_MAX: usize = 8 << 20;

/// The low bits of `user_data`, which hold the operation ID.
const OP_MASK: u64 = (1 << 56) - 1;

/// The WAL of one core, driven through an io_uring that the caller owns.
///
/// In each loop iteration: append, call [`Wal::submit`], enter the kernel, pass every completion
/// with this WAL's tag to [`Wal::complete`], and check [`Wal::durable`]. After submitting, the
/// caller may sleep until a completion arrives or [`Wal::next_deadline`] passes.
///
/// # Dropping
/// The kernel reads a batch's memory until the write completes, so reap completions until
/// [`Wal::in_flight`] is zero first. A WAL dropped earlier leaks its buffers and open files to
/// prevent their reuse.
pub struct Wal {
    shared: Rc<Shared>,
    tag: u8,
    access: Access,
    /// The active segment and the spares, in ascending order.
    files: VecDeque<(SegmentId, File)>,
    spares: Spares,
    segment_bytes: u64,
    /// The segment size that appends have asked for; `None` if the size is fixed.
    segment_bytes_wanted: Option<u64>,
    slab_allocator: grow::SlabAllocator,
    /// The errno of the last failed attempt to create a segment, until one succeeds.
    no_spare: Option<i32>,
    /// The WAL keeps no extra files until it has begun this many segments.
    lean_until: u64,
    /// The WAL keeps only its reserve; see [`Wal::lend_spare`].
    lends_spare: bool,
    /// When to repeat the writes that have failed for lack of space.
    retry_at: Option<Instant>,
    /// The number of reported failures to create a segment, or to find space for a write.
    full: u64,
    /// The submission time of each batch that is not durable yet. `durable` holds the latencies.
    submitted: VecDeque<(Mark, Instant)>,
    durable: Durations,
    now: Option<Instant>,
    beacon_at: Option<Instant>,
    poisoned: Option<WalError>,
    /// The entries that compaction is copying, which may be waiting for reads.
    relocations: Vec<Relocation>,
    fetching: Fetching,
    /// The registered file table, if [`Wal::register`] was called.
    fixed: Option<fixed::Fixed>,
    /// `None` if the disk had no room for the file.
    newest: Option<newest::Newest>,
    /// The segments that a scrubber may read, and the last batch that they include.
    scrubbable: (Arc<DurableSegments>, u64),
    lock: File,
}

impl fmt::Debug for Wal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wal")
            .field("durable", &self.durable())
            .field("in_flight", &self.in_flight())
            .field("poisoned", &self.poisoned)
            .finish_non_exhaustive()
    }
}

impl Wal {
    /// Copies a group's entries and optional hard state into one atomic append. It is durable once
    /// [`Wal::durable`] reaches the returned mark.
    ///
    /// An entry at an existing index replaces that entry and all later ones.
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
        let mut log = self.shared.log.borrow_mut();
        let pending = log.writer().is_starved().then(|| log.writer().pending_bytes());
        let appended = match pending.filter(|pending| *pending > STARVED_BYTES_MAX) {
            Some(pending) => Err(AppendError::StorageFull { pending }),
            None => log.append(group, hard_state, entries),
        };
        drop(log);
        appended.or_else(|error| self.handle_refusal(error))
    }

    #[cold]
    fn handle_refusal(&mut self, error: AppendError) -> Result<Mark, AppendError> {
        let os_error = self.segment_error().unwrap_or(libc::EAGAIN);
        match error {
            AppendError::StorageFull { pending }
                if !is_full(&io::Error::from_raw_os_error(os_error)) =>
            {
                Err(AppendError::NoSegment { pending, os_error })
            }
            other => self.grow_for(Err(other)),
        }
    }

    /// Atomically discards a group's log, restarts it at the index after `snapshot`, and appends
    /// `hard_state` and `entries`. The snapshot must already be durable. Returns the mark to wait
    /// for.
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
        let appended = self.shared.log.borrow_mut().restart(group, snapshot, hard_state, entries);
        self.grow_for(appended)
    }

    /// Discards a group's entries up to and including `up_to`. The first index advances once the
    /// returned mark is durable. Purging twice or past the end is allowed. Accepted even on a full
    /// disk, and ordered after earlier appends.
    ///
    /// # Errors
    /// [`AppendError::Poisoned`] or [`AppendError::Closed`]; state is unchanged.
    pub fn purge(&mut self, group: GroupId, up_to: Index) -> Result<Mark, AppendError> {
        self.shared.log.borrow_mut().purge(group, up_to)
    }

    /// Deletes a group's log and hard state, and returns the mark to wait for. Later appends start
    /// a new group. Accepted even on a full disk, and ordered after earlier appends.
    ///
    /// # Errors
    /// [`AppendError::Poisoned`] or [`AppendError::Closed`]; state is unchanged.
    pub fn delete(&mut self, group: GroupId) -> Result<Mark, AppendError> {
        self.shared.log.borrow_mut().delete(group)
    }

    /// Returns the mark up to which all appends are durable.
    #[must_use]
    pub fn durable(&self) -> Mark {
        self.shared.log.borrow().writer().durable()
    }

    /// Returns the errno of the last attempt to create a segment, if that failed, or of a write
    /// that waits for space.
    #[must_use]
    pub fn segment_error(&self) -> Option<i32> {
        self.shared.log.borrow().writer().stall().or(self.no_spare)
    }

    /// Returns whether the disk is full and the reserved segment is in use, as after a restart on a
    /// full disk. The WAL then still accepts hard states, purges and no-ops, but no commands.
    /// Also true while a write waits for space, during which no entry is accepted.
    #[must_use]
    #[inline]
    pub fn is_on_reserve(&self) -> bool {
        self.awaits_space()
            || self.no_spare.is_some() && self.shared.log.borrow().writer().spares() == 0
    }

    /// Pushes ready operations onto `sq` and returns their number. If the queue is full, the next
    /// call retries. Call it once per loop iteration, even if nothing was appended.
    ///
    /// Pushes nothing for a WAL opened by [`crate::blocking`], because a buffered write would
    /// complete before it is durable.
    pub fn submit(&mut self, now: Instant, sq: &mut SubmissionQueue<'_>) -> usize {
        match self.access {
            Access::Direct | Access::Flushed => {
                let writes = self.start_newest(sq) + self.start(now, sq);
                writes + self.start_reads(sq) + self.start_update(sq)
            }
            Access::Buffered => 0,
        }
    }

    /// Pushes ready writes and a due flush while `queue` has room, and returns their number.
    pub(crate) fn start(&mut self, now: Instant, queue: &mut dyn Queue) -> usize {
        self.now = Some(now);
        self.manage_spares(now);
        self.relocate();
        if self.access == Access::Buffered {
            self.read_now();
        }
        let shared = Rc::clone(&self.shared);
        let mut log = shared.log.borrow_mut();
        let mut pushed = self.retry(now, &mut log, queue);
        self.note_durable(log.writer().durable(), now);
        if !log.writer().wants_beacon() {
            self.beacon_at = None;
        } else if now >= *self.beacon_at.get_or_insert(now + BEACON_AFTER) {
            log.writer_mut().beacon();
            self.beacon_at = None;
        }
        if log.writer().is_idle() && !log.writer().wants_beacon() {
            self.share_with_scrubber(&log, log.writer().tail());
        }
        while queue.has_room() {
            let tail = log.writer().tail();
            let Some(op) = log.next_op() else { break };
            if op.offset > 0 {
                self.submitted.push_back((Mark(log.writer().tail().batch_seq), now));
            } else {
                // The old segment is complete and durable: nothing writes to it again.
                self.files.retain(|(segment, _)| *segment >= op.segment);
                self.spares.forget(tail.segment);
                self.files_changed();
                self.share_with_scrubber(&log, tail);
            }
            if !self.push(&mut log, &op, queue) {
                break;
            }
            pushed += 1;
        }
        pushed += usize::from(self.flush(&mut log, queue));
        self.poisoned = log.writer().poisoned().copied();
        pushed
    }

    /// Pushes a write to a queue that has room. If that fails, stops the WAL and returns false.
    #[inline]
    fn push(&self, log: &mut Log, op: &WriteOp, queue: &mut dyn Queue) -> bool {
        let taken = self.write(log, op).is_some_and(|write| queue.push(&write));
        if !taken {
            log.writer_mut().poison(WalError::Ring);
            log.complete(Completion { id: op.id, result: -libc::ENOBUFS });
        }
        taken
    }

    /// Lets a scrubber read up to `tail` if that is durable. This takes a lock, so it is called
    /// only at a segment switch and on an idle WAL.
    fn share_with_scrubber(&mut self, log: &Log, tail: Tail) {
        let (segments, shared) = &mut self.scrubbable;
        if *shared < tail.batch_seq && Mark(tail.batch_seq) <= log.writer().durable() {
            *shared = tail.batch_seq;
            segments.extend(tail.to_live());
        }
    }

    fn note_durable(&mut self, durable: Mark, now: Instant) {
        while let Some(&(_, at)) = self.submitted.front().filter(|(mark, _)| *mark <= durable) {
            self.durable.note(now.saturating_duration_since(at));
            self.submitted.pop_front();
        }
    }

    /// Pushes the next flush if one is due and `queue` has room. Returns whether it did.
    fn flush(&self, log: &mut Log, queue: &mut dyn Queue) -> bool {
        if !queue.has_room() {
            return false;
        }
        let Some(op) = log.next_sync() else { return false };
        let file = self.files.iter().find(|(segment, _)| *segment == op.segment);
        let pushed = file.is_some_and(|(_, file)| queue.flush(self.user_data(op.id), file));
        if !pushed {
            log.writer_mut().poison(WalError::Ring);
            log.complete(Completion { id: op.id, result: -libc::ENOBUFS });
        }
        pushed
    }

    const fn user_data(&self, op: OpId) -> u64 {
        (self.tag as u64) << 56 | op.0 & OP_MASK
    }

    fn write<'a>(&'a self, log: &'a Log, op: &WriteOp) -> Option<Write<'a>> {
        let (_, file) = self.files.iter().find(|(segment, _)| *segment == op.segment)?;
        let bytes = log.writer().op_bytes(op);
        let user_data = self.user_data(op.id);
        let (place, buffer) = (self.place_of(op.segment), log.writer().op_buffer(op));
        Some(Write { user_data, file, bytes, offset: op.offset, place, buffer })
    }

    fn place_of(&self, segment: SegmentId) -> Option<u32> {
        self.fixed.as_ref()?.place_of(segment)
    }

    fn files_changed(&mut self) {
        if let Some(fixed) = &mut self.fixed {
            fixed.stale = true;
        }
    }

    /// Collects finished spares, releases freed segments and requests new spares ahead of need.
    fn manage_spares(&mut self, now: Instant) {
        while let Some(result) = self.spares.poll() {
            match result {
                Ok(spare) => self.take_spare(spare),
                Err(error) => self.on_spare_error(&error),
            }
        }
        let mut log = self.shared.log.borrow_mut();
        // A failure to create the spare must be known before entries would need the reserve.
        self.lends_spare =
            self.lends_spare && log.writer().has_room_in_active_segment(shrink::LEND_MARGIN_BYTES);
        let is_lean = self.lends_spare || log.stats().segments < self.lean_until;
        // One spare is the reserve for freeing space on a full disk, one is for the next switch,
        // and one is in preparation.
        let spares_max = 3 - usize::from(is_lean) - usize::from(self.lends_spare);
        if is_lean {
            log.free_spares_beyond(spares_max);
        }
        if let unfilled @ [_, ..] = self.spares.lacking_zeros() {
            // Zeros must never race with appends, so a spare leaves the WAL to be filled.
            log.recycle_next_spare_if(|segment| unfilled.contains(&segment));
            let is_faster = |active, next| unfilled.contains(&active) && !unfilled.contains(&next);
            log.writer_mut().switch_if(is_faster);
        }
        while let Some(freed) = log.take_freed() {
            // Drop every reference to the file under its old name.
            self.shared.segments.borrow_mut().forget(freed.slot);
            self.fetching.forget(freed.segment);
            self.spares.forget(freed.segment);
            self.scrubbable.0.remove(freed.segment);
            self.files.retain(|(segment, _)| *segment != freed.segment);
            if freed.reusable {
                let room = disk::free_bytes(&self.lock).unwrap_or(0) / self.segment_bytes;
                self.spares.add_freed(freed.segment, room as usize, now);
            } else {
                self.spares.remove(freed.segment);
            }
        }
        self.spares.trim(is_lean || self.no_spare.or(log.writer().stall()).is_some(), now);
        let durable = log.writer().durable();
        self.slab_allocator.turn(log.writer_mut().arena_mut(), durable, now);
        let writer = log.writer();
        self.spares.set_urgent(writer.needs_spare_soon());
        let stats = log.stats();
        self.spares.note_written(stats.bytes, stats.writes, writer.spares());
        // One spare is enough until the first write.
        let target = if writer.has_segment() { spares_max } else { 1 };
        let have = writer.spares() + self.spares.outstanding();
        if writer.poisoned().is_none() && !writer.is_closed() {
            for _ in have..target {
                self.spares.request(now);
            }
            drop(log);
            self.request_larger(now);
        }
    }

    fn on_spare_error(&mut self, error: &io::Error) {
        self.no_spare = Some(error.raw_os_error().unwrap_or(libc::EIO));
        self.full += 1;
        self.shared.log.borrow_mut().set_full(true);
    }

    fn take_spare(&mut self, spare: Spare) {
        self.no_spare = None;
        let created = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |age| age.as_nanos() as u64);
        let mut log = self.shared.log.borrow_mut();
        log.set_full(false);
        if spare.bytes > self.segment_bytes {
            self.segment_bytes = spare.bytes;
            log.grow(spare.bytes);
        }
        if spare.recycled {
            log.offer_recycled(spare.id, spare.salt, created);
        } else {
            log.offer(spare.id, spare.salt, created);
        }
        self.files.push_back((spare.id, spare.file));
        drop(log);
        self.files_changed();
    }

    /// Processes one completion. Ignores completions without this WAL's tag.
    pub fn complete(&mut self, user_data: u64, result: i32) {
        if result >= 0 || !self.defer(user_data, -result) {
            self.complete_without_retry(user_data, result);
        }
    }

    /// Like [`Wal::complete`], but any failed write stops the WAL.
    #[inline]
    pub(crate) fn complete_without_retry(&mut self, user_data: u64, result: i32) {
        let ours = (user_data >> 56) as u8 == self.tag;
        if !ours || self.complete_read(user_data, result) || self.complete_update(user_data, result)
        {
            return;
        }
        if !self.complete_newest(user_data, result) {
            let id = OpId(user_data & OP_MASK);
            self.shared.log.borrow_mut().complete(Completion { id, result });
        }
        if self.access == Access::Buffered {
            self.write_newest();
        }
        let log = self.shared.log.borrow();
        self.poisoned = log.writer().poisoned().copied();
        if log.writer().wants_beacon() {
            self.beacon_at = self.now.map(|now| now + BEACON_AFTER);
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        if let Some(fixed) = self.fixed.take_if(|fixed| fixed.is_changing()) {
            std::mem::forget(fixed);
        }
        std::mem::forget(self.newest.take_if(|newest| newest.is_writing()));
        let mut log = self.shared.log.borrow_mut();
        if log.writer().in_flight() > 0 {
            log.writer_mut().leak();
            // Leak the descriptors too, so that they are not reused before the kernel resolves
            // them.
            std::mem::take(&mut self.files).into_iter().for_each(std::mem::forget);
        }
    }
}

pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT))
}
