//! One sequence of receipts for all groups of a shard.

use std::collections::VecDeque;

use raft_core::PersistSeq;

/// A token for one poll's persist batch. Only a poll creates one, and it cannot be copied.
/// Returning it declares that the hard states, snapshots and entries of this batch **and of every
/// earlier one** are durable.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "messages that depend on this batch are held until the receipt is returned"]
pub struct Receipt(pub(crate) PersistSeq);

impl Receipt {
    /// Returns the sequence number of the batch, incremented for each batch.
    #[must_use]
    pub const fn seq(&self) -> PersistSeq {
        self.0
    }
}

/// The per-group receipts of one batch, each with its slot and the slot's version: the receipt of a
/// destroyed replica must not reach the next replica in its slot.
type Batch = Vec<(u32, SlotVersion, raft_core::Receipt)>;

/// Incremented each time a slot is reused.
pub(crate) type SlotVersion = u32;

/// Batches in flight, oldest first, and memory for the next ones.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    issued: PersistSeq,
    in_flight: VecDeque<Batch>,
    open: Batch,
    spare: Vec<Batch>,
}

impl Receipts {
    /// Adds a group's receipt to the open batch.
    pub(crate) fn add(&mut self, slot: u32, version: SlotVersion, receipt: raft_core::Receipt) {
        self.open.push((slot, version, receipt));
    }

    /// Closes the open batch and returns its receipt, unless it is empty.
    pub(crate) fn issue(&mut self) -> Option<Receipt> {
        if self.open.is_empty() {
            return None;
        }
        let next = self.spare.pop().unwrap_or_default();
        self.in_flight.push_back(std::mem::replace(&mut self.open, next));
        self.issued = PersistSeq(self.issued.0 + 1);
        Some(Receipt(self.issued))
    }

    /// Removes and returns the oldest batch, if `receipt` covers it.
    pub(crate) fn next_durable(&mut self, receipt: &Receipt) -> Option<Batch> {
        let oldest = self.issued.0 - self.in_flight.len() as u64 + 1;
        if oldest <= receipt.seq().0 { self.in_flight.pop_front() } else { None }
    }

    /// Keeps a batch's allocation for reuse.
    pub(crate) fn recycle(&mut self, mut batch: Batch) {
        batch.clear();
        self.spare.push(batch);
    }
}
