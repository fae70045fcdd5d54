//! Prefetching for a shard with more active groups than fit into the CPU cache.

use std::mem::offset_of;

use raft_core::{GroupId, Prefetcher, RaftCore, Storage};

use crate::multi::{MultiRaft, Slot};

/// The number of replicas whose cache misses are overlapped.
pub(crate) const PREFETCHED_SLOTS: usize = 32;

impl<S: Storage> MultiRaft<S> {
    /// Returns whether so many groups are active that their state is unlikely to be in the CPU
    /// cache. The replicas are then [told so](raft_core::RaftCore::set_crowded).
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.is_crowded
    }

    /// Sets the function that loads the state of groups into the CPU cache while the shard is
    /// crowded. By default nothing is prefetched.
    pub fn set_prefetcher(&mut self, prefetcher: Prefetcher) {
        self.prefetcher = prefetcher;
    }

    /// Prefetches the groups that get inputs next, if the shard is crowded.
    pub fn prefetch(&self, groups: impl Iterator<Item = GroupId> + Clone) {
        let mut slots = groups.filter_map(|group| self.router.slot(group));
        while self.prefetch_slots(&mut slots) {}
    }

    /// Prefetches up to [`PREFETCHED_SLOTS`] slots. Returns whether more may follow.
    #[inline]
    pub(crate) fn prefetch_slots(&self, slots: impl Iterator<Item = u32>) -> bool {
        if !self.is_crowded {
            return false;
        }
        // Each pass follows one pointer in all replicas, so that their cache misses overlap.
        let (cache, mut batch, mut count) = (self.prefetcher, [0; PREFETCHED_SLOTS], 0);
        for (entry, slot) in batch.iter_mut().zip(slots) {
            (*entry, count) = (slot, count + 1);
        }
        batch[..count].iter().for_each(|slot| self.load_slot(*slot));
        let cores =
            batch[..count].iter().filter_map(|slot| self.slots[*slot as usize].core.as_ref());
        cores.clone().for_each(|core| core.prefetch_direct(cache));
        cores.for_each(|core| core.prefetch_indirect(cache));
        count == PREFETCHED_SLOTS
    }

    #[inline]
    fn load_slot(&self, slot: u32) {
        let bytes = offset_of!(Slot<S>, core) + RaftCore::<S>::HOT_BYTES;
        self.prefetcher.load_start(&self.slots[slot as usize], bytes);
    }

    pub(crate) fn prefetch_next_expired(&self) {
        if let Some(slot) = self.timers.peek_expired().filter(|_| self.is_crowded) {
            self.load_slot(slot);
        }
    }
}
