//! Completion reports from the host: durable batches and applied entries.

use raft_core::{Prefetcher, Storage};

use crate::crowded::PREFETCHED_SLOTS;
use crate::multi::MultiRaft;
use crate::receipts::Receipt;

impl<S: Storage> MultiRaft<S> {
    /// Reports that the receipt's batch and all earlier batches are durable. The next poll returns
    /// the output that this releases in any group.
    pub fn persisted(&mut self, receipt: Receipt) {
        let cache = self.prefetcher;
        self.persisted_with(receipt, || cache);
    }

    /// Like [`MultiRaft::persisted`]. See [`MultiRaft::prefetch_with`] for `cache`.
    pub fn persisted_with(&mut self, receipt: Receipt, cache: impl Fn() -> Prefetcher + Copy) {
        while let Some(batch) = self.receipts.next_durable(&receipt) {
            for part in batch.chunks(PREFETCHED_SLOTS) {
                self.prefetch_slots(part.iter().map(|(slot, ..)| *slot), cache);
                for (slot, version, receipt) in part {
                    if self.slots[*slot as usize].version == *version {
                        self.touch_slot(*slot, |core| core.handle_persisted_through(receipt.seq()));
                    }
                }
            }
            self.receipts.recycle(batch);
        }
    }
}
