//! Prefetching for a shard with more active groups than fit into the CPU cache.

use raft_core::{GroupId, Prefetcher, Storage};

use crate::multi::MultiRaft;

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
        self.prefetch_slots(groups.filter_map(|group| self.router.slot(group)));
    }

    pub(crate) fn prefetch_slots(&self, slots: impl Iterator<Item = u32> + Clone) {
        if !self.is_crowded {
            return;
        }
        let cache = self.prefetcher;
        for slot in slots.clone() {
            cache.load(&self.slots[slot as usize]);
            self.timers.prefetch(slot, cache);
        }
        let cores = slots.filter_map(|slot| self.slots[slot as usize].core.as_ref());
        cores.clone().for_each(|core| core.prefetch_direct(cache));
        cores.for_each(|core| core.prefetch_indirect(cache));
    }

    pub(crate) fn prefetch_next_expired(&self) {
        if let Some(slot) = self.timers.peek_expired().filter(|_| self.is_crowded) {
            self.prefetcher.load(&self.slots[slot as usize]);
        }
    }
}
