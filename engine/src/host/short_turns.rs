//! Runs a crowded shard during the input phase, while the groups are still in the CPU cache.
//!
//! WAL appends, messages and replies are still submitted together, at the end of the host's turn.
//! Requests get no short turns, so that the writes of one group share a message and a WAL append.

use super::Host;

/// The number of messages or durable groups per short turn.
pub(super) const INPUTS_PER_TURN: usize = 64;

impl Host {
    /// Whether the shard should run during the input phase.
    pub(super) fn runs_during_input(&self) -> bool {
        self.shard.prefers_short_turns() && self.wal.poisoned().is_none()
    }

    /// Runs a short turn. A full turn always follows, and finds any remaining work.
    pub(super) fn short_turn(&mut self) {
        self.with_shard(|shard, io| shard.short_turn(io));
    }

    /// Reports that the WAL is durable up to position `mark`.
    pub(super) fn report_durable(&mut self, mark: u64) {
        while self.runs_during_input() && self.shard.durable_in_part(mark, INPUTS_PER_TURN) {
            self.short_turn();
        }
        self.shard.durable(mark);
    }
}
