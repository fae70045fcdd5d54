//! Tracks the background writes of a node's copy. At most one is in flight.

use crate::plant::UserPlant;

/// The pause after a failed write.
const RETRY_MS: u64 = 1000;

#[derive(Debug, Default)]
pub(super) struct Durability {
    /// The state is neither on the disk nor in the current write.
    is_dirty: bool,
    is_writing: bool,
    next_write_ms: u64,
}

impl Durability {
    pub(super) fn is_stored(&self) -> bool {
        !self.is_dirty && !self.is_writing
    }

    pub(super) fn is_writing(&self) -> bool {
        self.is_writing
    }

    pub(super) fn mark_dirty(&mut self) {
        self.is_dirty = true;
    }

    /// Returns whether the caller must start a write of the current state.
    pub(super) fn begin_write(&mut self, now_ms: u64) -> bool {
        let is_due = self.is_dirty && !self.is_writing && now_ms >= self.next_write_ms;
        if is_due {
            (self.is_dirty, self.is_writing) = (false, true);
        }
        is_due
    }

    pub(super) fn end_write(&mut self, is_durable: bool, now_ms: u64) {
        debug_assert!(self.is_writing);
        self.is_writing = false;
        self.is_dirty &= !UserPlant::EarlierWriteCounted.is_enabled();
        if !is_durable {
            (self.is_dirty, self.next_write_ms) = (true, now_ms + RETRY_MS);
        }
    }
}
