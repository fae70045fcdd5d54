//! Status queries and shutdown of a [`Wal`].

use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Instant;

use raft_core::{GroupId, Index, Prefetcher};

use super::{SPARE_POLL, Wal};
use crate::error::WalError;
use crate::log::{WalSpace, WalStats};
use crate::op::{SegmentId, SyncMethod};
use crate::reader::LogReader;
use crate::scrub::DurableSegments;

impl Wal {
    /// Starts loading the in-memory state of groups that are appended to next into the CPU cache.
    pub fn prefetch(&self, groups: impl Iterator<Item = GroupId>, cache: Prefetcher) {
        let log = self.shared.log.borrow();
        let logs = groups.filter_map(|group| log.index().group(group));
        logs.for_each(|log| log.prefetch_appended(cache));
    }

    /// Returns when to call [`Wal::submit`] again if nothing else happens: to write a BEACON,
    /// repeat a write, check for a spare segment or a free descriptor, remove unused spare files or
    /// release the cache. `None` if nothing is scheduled.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.work_deadline().or_else(|| {
            let log = self.shared.log.borrow();
            let writer = log.writer();
            let release =
                self.slab_allocator.next_deadline(writer.arena()).filter(|_| !writer.is_closed());
            let due = release.into_iter().chain(self.spares.next_deadline()).min();
            due.filter(|_| writer.poisoned().is_none())
        })
    }

    /// Returns whether no write is pending or scheduled.
    pub(crate) fn is_idle(&self) -> bool {
        !self.has_work() && self.work_deadline().is_none()
    }

    fn work_deadline(&self) -> Option<Instant> {
        let log = self.shared.log.borrow();
        let writer = log.writer();
        if writer.poisoned().is_some() {
            return None;
        }
        if self.fetching.wants_turn() || self.is_newest_due() {
            return self.now;
        }
        if self.retry_at.is_some() {
            return self.retry_at;
        }
        if log.is_relocating() && writer.is_idle() && !self.fetching.is_fetching_places() {
            // The next compaction step may write nothing, and then no completion would trigger
            // another.
            return self.now;
        }
        if log.is_checkpointing() && writer.is_idle() && !writer.is_closing() {
            return self.now;
        }
        if writer.is_starved() || self.fetching.awaits_descriptor() {
            return self.now.map(|now| now + SPARE_POLL);
        }
        if writer.wants_beacon() { self.beacon_at } else { None }
    }

    /// Returns whether an append, checkpoint, compaction or close is still in progress.
    #[must_use]
    pub fn has_work(&self) -> bool {
        let log = self.shared.log.borrow();
        let writer = log.writer();
        if writer.poisoned().is_some() {
            return writer.in_flight() > 0;
        }
        !writer.is_idle()
            || (log.is_checkpointing() || log.is_relocating()) && !writer.is_closing()
            || writer.is_closing() && !writer.is_closed()
    }

    /// Returns the sync method. A WAL opened by [`crate::blocking`] does its own flushing and
    /// reports [`SyncMethod::Dsync`].
    #[must_use]
    pub const fn sync(&self) -> SyncMethod {
        self.access.sync()
    }

    /// Returns the number of submitted operations that have not completed.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        let update = self.fixed.as_ref().is_some_and(super::fixed::Fixed::is_changing);
        let writes = self.shared.log.borrow().writer().in_flight();
        let newest = self.newest.as_ref().is_some_and(super::newest::Newest::is_writing);
        writes + self.fetching.in_flight() + usize::from(update) + usize::from(newest)
    }

    /// Returns the bytes appended but not yet submitted.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.shared.log.borrow().writer().pending_bytes()
    }

    /// Returns the error that stopped the WAL, if any. This is permanent: no in-flight or later
    /// write is acknowledged.
    #[must_use]
    pub const fn poisoned(&self) -> Option<&WalError> {
        self.poisoned.as_ref()
    }

    /// Starts closing and rejects further appends. Keep calling [`Wal::submit`] and
    /// [`Wal::complete`] until [`Wal::is_closed`].
    pub fn close(&mut self) {
        self.shared.log.borrow_mut().writer_mut().close();
    }

    /// Returns whether [`Wal::close`] has finished: all appends and the CLOSE batch are durable, or
    /// the WAL has stopped.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.shared.log.borrow().writer().is_closed()
    }

    /// Returns a reader for the durable entries.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        LogReader::new(Rc::clone(&self.shared))
    }

    /// Returns current usage. Scans all groups and segments, so keep it off the hot path.
    #[must_use]
    pub fn space(&self) -> WalSpace {
        self.shared.log.borrow().space()
    }

    /// Returns statistics since the WAL was opened.
    #[must_use]
    pub fn stats(&self) -> WalStats {
        let stats = self.shared.log.borrow().stats();
        WalStats { durable: self.durable, full: self.full, ..stats }
    }

    /// Returns the next group that should take a snapshot and purge its log, because compaction
    /// would otherwise copy much of its data. Each group is reported once; if it has not shrunk by
    /// the next round, its entries are copied.
    pub fn take_should_compact(&mut self) -> Option<GroupId> {
        self.shared.log.borrow_mut().take_should_compact()
    }

    /// Starts freeing a corrupt segment, so that the next open does not need it. Its readable live
    /// entries are copied, and [`Wal::take_stranded`] reports the rest. Its file is removed once
    /// those are purged. Ignores a segment that is not in use.
    pub fn retire_segment(&mut self, segment: SegmentId) {
        self.shared.log.borrow_mut().retire_segment(segment);
    }

    /// Returns the next group that keeps a retired segment in use, with the index through which
    /// it must take a snapshot and purge its log. Call it after [`Wal::submit`].
    pub fn take_stranded(&mut self) -> Option<(GroupId, Index)> {
        self.shared.log.borrow_mut().take_stranded()
    }

    pub(crate) fn durable_segments(&self) -> Weak<DurableSegments> {
        Arc::downgrade(&self.scrubbable.0)
    }
}
