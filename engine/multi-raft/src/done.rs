//! Completion reports from the host: durable batches and applied entries.

use raft_core::{Applied, GroupId, PersistSeq, Prefetcher, Storage};

use crate::crowded::PREFETCHED_SLOTS;
use crate::error::UnknownGroup;
use crate::multi::{MultiRaft, Slot};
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
                        self.slot_persisted(*slot, receipt.seq());
                    }
                }
            }
            self.receipts.recycle(batch);
        }
    }

    /// A follower's acknowledgement goes straight into the batch for its leader's node.
    #[inline(always)]
    fn slot_persisted(&mut self, slot: u32, seq: PersistSeq) {
        if let Slot { group, core: Some(core), stopped: false, .. } = &mut self.slots[slot as usize]
            && let Some((leader, ack)) = core.acknowledge_persisted(seq)
        {
            self.touched += 1;
            self.outbox.batch_of(leader).push((*group, ack));
            return self.list_if_ready(slot);
        }
        self.touch_slot(slot, |core| core.handle_persisted_through(seq));
    }

    /// Reports a group's applied index. Call it after applying its committed entries.
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    #[inline(always)]
    pub fn applied(&mut self, group: GroupId, applied: Applied) -> Result<(), UnknownGroup> {
        let slot = self.router.slot(group).ok_or(UnknownGroup)?;
        if let Slot { core: Some(core), stopped: false, .. } = &mut self.slots[slot as usize] {
            self.touched += 1;
            match core.handle_delivered_applied(applied) {
                Some(false) => {}
                Some(true) => self.settle(slot),
                None => self.applied_undelivered(slot, applied),
            }
        }
        Ok(())
    }

    #[cold]
    fn applied_undelivered(&mut self, slot: u32, applied: Applied) {
        self.touch_slot(slot, |core| core.handle_applied(applied));
    }
}
