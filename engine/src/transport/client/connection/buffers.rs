//! Accounts for the input and output of a connection, and applies the output limits.

use std::time::{Duration, Instant};

use super::{Connection, Shared};

/// A client that is owed the reply to a write is evicted only after reading nothing for this long.
const STALL: Duration = Duration::from_secs(5);
/// The interval between checks for that.
const STALL_CHECK: Duration = Duration::from_millis(100);

impl Connection {
    /// Applies the output limits. While a write's reply or a large value is owed, they pause the
    /// client's input instead, for as long as it keeps reading.
    pub(super) fn must_evict_for_output(&mut self, now: Instant, shared: &mut Shared) -> bool {
        let limits = &shared.limits;
        let is_over = self.output_bytes > limits.connection_output_bytes_max
            || self.output_bytes > limits.connection_output_bytes
                && shared.output_bytes > limits.door_output_bytes;
        let has_large_reply = || {
            shared.output_bytes / 4 <= limits.door_output_bytes && self.protocol.has_large_reply()
        };
        if !(is_over && (self.owes_write || has_large_reply())) {
            self.stalled = None;
            return is_over;
        }
        self.pause_until(now + STALL_CHECK, shared);
        let unsent = self.output_bytes - self.kept;
        self.stalled.take_if(|(before, _)| *before != unsent);
        now >= self.stalled.get_or_insert((unsent, now)).1 + STALL
    }

    pub(super) fn note_unread(&mut self, unread: usize, shared: &mut Shared) {
        shared.unread = shared.unread - self.unread + unread;
        self.unread = unread;
        self.stats.input_bytes.set(unread as u64);
        self.unread_peak = self.unread_peak.max(unread);
    }

    /// Updates the output accounting, given the socket's unsent bytes.
    pub(super) fn note_output(&mut self, unsent: usize, shared: &mut Shared) {
        shared.output_bytes = shared.output_bytes - self.output_bytes + unsent + self.kept;
        self.output_bytes = unsent + self.kept;
        self.stats.output_bytes.set(self.output_bytes as u64);
        self.owes_write &= self.awaits_outcome() || self.output_bytes > 0;
    }
}
