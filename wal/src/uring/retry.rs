//! Repeats the writes that the file system has refused for lack of space.
//!
//! A segment's space is allocated in advance. But a block that a reflink copy or a snapshot shares
//! needs a new one for its next write. Writing the same bytes to the same offset again is safe:
//! nothing at or after that offset is acknowledged, and a success covers the whole range. A failed
//! flush is never repeated, because the kernel may have dropped the data.

use std::io;
use std::time::{Duration, Instant};

use super::{OP_MASK, Queue, Wal, is_full};
use crate::log::Log;
use crate::op::OpId;

const RETRY_AFTER: Duration = Duration::from_millis(100);

impl Wal {
    /// Returns whether a write has found no space, and is being repeated. Nothing becomes durable
    /// and no entry is accepted until it succeeds. The disk is then full, not slow.
    #[must_use]
    pub fn awaits_space(&self) -> bool {
        self.shared.log.borrow().writer().stall().is_some()
    }

    /// Schedules a failed write to be repeated if it only lacked space. Returns whether it did.
    #[cold]
    pub(super) fn defer(&mut self, user_data: u64, os_error: i32) -> bool {
        let id = OpId(user_data & OP_MASK);
        let mut log = self.shared.log.borrow_mut();
        let is_new = log.writer().stall().is_none();
        // A WAL that is closing gives up, because nobody would wait for it.
        let is_deferred = user_data == self.user_data(id)
            && !log.writer().is_closing()
            && is_full(&io::Error::from_raw_os_error(os_error))
            && log.writer_mut().defer(id, os_error);
        if is_deferred {
            self.full += u64::from(is_new);
            self.retry_at = self.now.map(|now| now + RETRY_AFTER);
        }
        is_deferred
    }

    /// Pushes the deferred writes if they are due, and returns their number.
    pub(super) fn retry(&mut self, now: Instant, log: &mut Log, queue: &mut dyn Queue) -> usize {
        let mut pushed = 0;
        while self.retry_at.is_some_and(|at| now >= at) && queue.has_room() {
            match log.writer_mut().next_retry() {
                Some(op) => pushed += usize::from(self.push(log, &op, queue)),
                None => self.retry_at = None,
            }
        }
        pushed
    }
}
