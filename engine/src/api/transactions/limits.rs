//! The size limits of a transaction. They decide the outcome of log entries, so those of
//! transaction format 1 never change.

use bytes::Bytes;

use super::early::FIRST_NUMBER;
use super::message::Blob;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// A part, vote, work or result.
    pub(super) payload_bytes: usize,
    /// The votes or the results that the coordinator keeps.
    pub(super) collected_bytes: u64,
    /// The transaction is refused while more mail than this waits for one of its groups.
    pub(super) backlog_bytes: u64,
    /// For this many timer commands, bulk mail to or from one of its groups counts as progress.
    pub(super) transfer_timers: u8,
}

impl Limits {
    pub(super) const FORMAT_1: Self = Self {
        payload_bytes: 15 << 20,
        collected_bytes: 64 << 20,
        backlog_bytes: 32 << 20,
        transfer_timers: 0,
    };
    pub(super) const FORMAT_2: Self = Self {
        payload_bytes: 128 << 20,
        collected_bytes: 256 << 20,
        backlog_bytes: 256 << 20,
        transfer_timers: 10,
    };

    /// Returns the limits of the transaction with this number.
    pub(super) fn of(number: u64) -> Self {
        if number < FIRST_NUMBER { Self::FORMAT_1 } else { Self::FORMAT_2 }
    }

    pub(super) fn bounded(self, bytes: Bytes) -> Option<Blob> {
        (bytes.len() <= self.payload_bytes).then_some(Blob(bytes))
    }
}
