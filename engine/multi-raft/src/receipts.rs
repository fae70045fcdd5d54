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

/// The groups' own receipts in one batch, each with its slot and that slot's tenant: a receipt of
/// a replica that is gone must not reach the one that has its slot now.
type Batch = Vec<(u32, Tenant, raft_core::Receipt)>;

/// Which of the replicas that had a slot one after the other.
pub(crate) type Tenant = u32;

/// Batches in flight, oldest first, and memory for the next ones.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    issued: PersistSeq,
    in_flight: VecDeque<Batch>,
    open: Batch,
    spare: Vec<Batch>,
}

impl Receipts {
    /// Adds a group's receipt to the batch being gathered.
    pub(crate) fn add(&mut self, slot: u32, tenant: Tenant, receipt: raft_core::Receipt) {
        self.open.push((slot, tenant, receipt));
    }

    /// Closes the batch being gathered, if there is anything in it.
    pub(crate) fn issue(&mut self) -> Option<Receipt> {
        if self.open.is_empty() {
            return None;
        }
        let next = self.spare.pop().unwrap_or_default();
        self.in_flight.push_back(std::mem::replace(&mut self.open, next));
        self.issued = PersistSeq(self.issued.0 + 1);
        Some(Receipt(self.issued))
    }

    /// The oldest batch that `receipt` vouches for.
    pub(crate) fn next_durable(&mut self, receipt: &Receipt) -> Option<Batch> {
        let oldest = self.issued.0 - self.in_flight.len() as u64 + 1;
        if oldest <= receipt.seq().0 { self.in_flight.pop_front() } else { None }
    }

    /// Keeps the memory of a batch.
    pub(crate) fn recycle(&mut self, mut batch: Batch) {
        batch.clear();
        self.spare.push(batch);
    }
}
