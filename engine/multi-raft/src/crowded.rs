//! Prefetching for a shard with more active groups than fit into the CPU cache.

use std::mem::offset_of;

use raft_core::{GroupId, Prefetcher, RaftCore, Storage};

use crate::multi::{MultiRaft, Slot};

/// With more expired timers per tick, so many groups are awake that their commit notices would be
/// half of all messages.
const CROWDED_TIMERS: u64 = 16;
/// Groups that woke together expire together, so a burst counts for up to this many ticks.
const CROWDED_TICKS_MAX: u64 = 16;
/// The number of replicas whose cache misses are overlapped.
pub(crate) const PREFETCHED_SLOTS: usize = 32;

impl<S: Storage> MultiRaft<S> {
    /// Returns whether so many groups are active that their state is unlikely to be in the CPU
    /// cache. The replicas are then [told so](raft_core::RaftCore::set_crowded).
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.is_crowded
    }

    /// Records that this many timers have expired within `ticks` ticks.
    pub(crate) fn count_expired(&mut self, timers: u64, ticks: u64) {
        if ticks > 0 {
            let excess =
                (self.excess_timers + timers).saturating_sub(ticks.saturating_mul(CROWDED_TIMERS));
            self.excess_timers = excess.min(CROWDED_TICKS_MAX * CROWDED_TIMERS);
            self.is_crowded = excess > 0;
        }
    }

    /// Sets the function that loads the state of groups into the CPU cache while the shard is
    /// crowded. By default nothing is prefetched.
    pub fn set_prefetcher(&mut self, prefetcher: Prefetcher) {
        self.prefetcher = prefetcher;
    }

    /// Prefetches the groups that get inputs next, if the shard is crowded.
    pub fn prefetch(&self, groups: impl Iterator<Item = GroupId> + Clone) {
        self.prefetch_with(groups, || self.prefetcher);
    }

    /// Like [`MultiRaft::prefetch`]. If `cache` returns a constant, its instructions are inlined.
    pub fn prefetch_with(
        &self,
        groups: impl Iterator<Item = GroupId>,
        cache: impl Fn() -> Prefetcher + Copy,
    ) {
        let mut slots = groups.filter_map(|group| self.router.slot(group));
        while self.prefetch_slots(&mut slots, cache) {}
    }

    /// Prefetches up to [`PREFETCHED_SLOTS`] slots. Returns whether more may follow.
    #[inline(always)]
    pub(crate) fn prefetch_slots(
        &self,
        slots: impl Iterator<Item = u32>,
        cache: impl Fn() -> Prefetcher,
    ) -> bool {
        let Some(first) = self.slots.first().filter(|_| self.is_crowded) else { return false };
        // Each pass follows one pointer in all replicas, so that their cache misses overlap.
        let (mut batch, mut count) = ([first; PREFETCHED_SLOTS], 0);
        for (entry, slot) in batch.iter_mut().zip(slots) {
            (*entry, count) = (self.load_slot(slot, cache()), count + 1);
        }
        for slot in &batch[..count] {
            slot.core.as_ref().inspect(|core| core.prefetch_direct(cache()));
        }
        for slot in &batch[..count] {
            slot.core.as_ref().inspect(|core| core.prefetch_indirect(cache()));
        }
        count == PREFETCHED_SLOTS
    }

    #[inline(always)]
    fn load_slot(&self, slot: u32, cache: Prefetcher) -> &Slot<S> {
        let slot = &self.slots[slot as usize];
        cache.load_start(slot, offset_of!(Slot<S>, core) + RaftCore::<S>::HOT_BYTES);
        slot
    }

    pub(crate) fn prefetch_next_expired(&self) {
        if let Some(slot) = self.timers.peek_expired().filter(|_| self.is_crowded) {
            self.load_slot(slot, self.prefetcher);
        }
    }
}
