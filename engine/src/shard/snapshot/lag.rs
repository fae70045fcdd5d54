//! Keeps snapshots from falling behind the log.
//!
//! Snapshots are throttled in favour of clients. If they are written more slowly than the log, each
//! group accumulates a multiple of its size in log before its turn comes. The *lag* is the log that
//! a shard has applied since its snapshot queue was last empty, less the snapshot data that it has
//! produced since. Above a tolerance, snapshots are *urgent*: they advance as fast as the log.

use std::collections::VecDeque;

/// The chunks in flight to the snapshot worker while snapshots are throttled.
const CHUNKS_MAX: usize = 2;
/// The chunks in flight while snapshots are urgent.
const URGENT_CHUNKS_MAX: usize = 64;
/// No further chunk is added to this many bytes in flight, because a chunk can hold a large value.
const URGENT_BYTES_MAX: usize = 4 << 20;

/// The lag of a shard's snapshots, and the chunks in flight, which depend on it.
#[derive(Debug)]
pub(super) struct Lag {
    bytes: u64,
    tolerance_bytes: u64,
    /// The size of each chunk that the worker has yet to write, oldest first.
    in_flight: VecDeque<usize>,
    /// Set from an excessive lag until the additional chunks are written.
    is_urgent: bool,
    /// The urgency that the worker was last told.
    reported_urgency: bool,
}

impl Lag {
    pub(super) const fn new(tolerance_bytes: u64) -> Self {
        let in_flight = VecDeque::new();
        Self { bytes: 0, tolerance_bytes, in_flight, is_urgent: false, reported_urgency: false }
    }

    /// Records log that was applied while a snapshot was in progress or due.
    pub(super) const fn add_log(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        self.is_urgent |= self.is_excessive();
    }

    /// Records a chunk that was handed to the worker.
    pub(super) fn add_chunk(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes as u64);
        self.in_flight.push_back(bytes);
    }

    pub(super) fn chunk_written(&mut self) {
        self.in_flight.pop_front();
    }

    /// Forgets the chunks of a snapshot that has ended. The next one inherits the lag.
    pub(super) fn end_snapshot(&mut self) {
        self.in_flight.clear();
    }

    /// Call while no snapshot is in progress or due.
    pub(super) const fn reset(&mut self) {
        self.bytes = 0;
    }

    pub(super) const fn is_excessive(&self) -> bool {
        self.bytes > self.tolerance_bytes
    }

    /// Whether the worker can take another chunk.
    pub(super) fn has_room(&self) -> bool {
        let chunks = self.in_flight.len();
        chunks < CHUNKS_MAX
            || self.is_excessive()
                && chunks < URGENT_CHUNKS_MAX
                && self.in_flight.iter().sum::<usize>() < URGENT_BYTES_MAX
    }

    /// Returns whether snapshots are urgent, if that has changed since the last call.
    pub(super) fn take_urgency_change(&mut self) -> Option<bool> {
        self.is_urgent &= self.is_excessive() || self.in_flight.len() > CHUNKS_MAX;
        let reported = std::mem::replace(&mut self.reported_urgency, self.is_urgent);
        (reported != self.is_urgent).then_some(self.is_urgent)
    }
}
