//! What a log on a ring says about itself, and how it ends.

use std::rc::Rc;
use std::time::Instant;

use raft_core::GroupId;

use super::{SPARE_POLL, Wal};
use crate::error::WalError;
use crate::log::{WalSpace, WalStats};
use crate::op::SyncMethod;
use crate::reader::LogReader;

impl Wal {
    /// When [`Wal::submit`] should be called next though nothing else happens: for the BEACON of an
    /// idle log, to see whether the segment a batch waits for has become ready, or to remove files
    /// that were kept in vain.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let trims = self.poisoned().is_none();
        self.work_deadline().or_else(|| self.spares.next_deadline().filter(|_| trims))
    }

    /// Whether nothing is left to write, now or later.
    pub(crate) fn is_idle(&self) -> bool {
        !self.has_work() && self.work_deadline().is_none()
    }

    fn work_deadline(&self) -> Option<Instant> {
        let log = self.shared.log.borrow();
        let writer = log.writer();
        if writer.poisoned().is_some() {
            return None;
        }
        if self.fetching.wants_turn() {
            return self.now;
        }
        if log.is_relocating() && writer.is_idle() && !self.fetching.is_fetching_places() {
            // The next look may find nothing to write, so no completion would ask for another.
            return self.now;
        }
        if writer.is_starved() {
            return self.now.map(|now| now + SPARE_POLL);
        }
        if writer.wants_beacon() { self.beacon_at } else { None }
    }

    /// Whether something was appended that is not durable yet, or a close has not ended.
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

    /// How the writes of this log become durable. One that [`crate::blocking`] opened flushes by
    /// itself and says [`SyncMethod::Dsync`].
    #[must_use]
    pub const fn sync(&self) -> SyncMethod {
        self.access.sync()
    }

    /// Submissions whose completions have not arrived.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        let update = self.fixed.as_ref().is_some_and(super::fixed::Fixed::is_changing);
        let writes = self.shared.log.borrow().writer().in_flight();
        writes + self.fetching.in_flight() + usize::from(update)
    }

    /// Bytes appended and not yet submitted.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.shared.log.borrow().writer().pending_bytes()
    }

    /// Why the log has stopped, if it has. It stays stopped: nothing in flight or later is
    /// acknowledged.
    #[must_use]
    pub const fn poisoned(&self) -> Option<&WalError> {
        self.poisoned.as_ref()
    }

    /// Refuses appends from now on. Go on with submit and complete until [`Wal::is_closed`].
    pub fn close(&mut self) {
        self.shared.log.borrow_mut().writer_mut().close();
    }

    /// Whether the log has ended: everything and the CLOSE batch is durable, or it has stopped.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.shared.log.borrow().writer().is_closed()
    }

    /// A view of the durable entries.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        LogReader::new(Rc::clone(&self.shared))
    }

    /// What the log takes now. Looks at every group and segment: not for every turn.
    #[must_use]
    pub fn space(&self) -> WalSpace {
        self.shared.log.borrow().space()
    }

    /// What was done since the log was opened.
    #[must_use]
    pub fn stats(&self) -> WalStats {
        let stats = self.shared.log.borrow().stats();
        WalStats { durable: self.durable, full: self.full, ..stats }
    }

    /// A group that should take a snapshot and purge its log: very much of it would have to be
    /// copied for segments to become free. It is told once, and copied at the next round if it
    /// has not become less.
    pub fn take_should_compact(&mut self) -> Option<GroupId> {
        self.shared.log.borrow_mut().take_should_compact()
    }
}
