//! Loads the state of groups into the CPU cache before a crowded shard uses it.
//!
//! Each step follows one pointer in every group of a batch, so that the groups' cache misses
//! overlap.

use raft_core::{Entries, EntryKind, GroupId, Prefetcher, Storage};

use super::Shard;

/// The number of groups whose committed entries are prefetched together.
pub(super) const APPLY_BATCH: usize = 16;
/// Bytes of a command to load; the processor itself detects longer sequential reads.
const COMMAND_BYTES: usize = 256;
const CACHE_LINE_BYTES: usize = 64;

/// Prefetches with this processor's instruction.
pub(super) const CACHE: Prefetcher = Prefetcher::new(load);

#[inline]
fn load(start: *const u8, bytes: usize) {
    let before = start.addr() % CACHE_LINE_BYTES;
    let lines = if bytes == 0 { 0 } else { (before + bytes).div_ceil(CACHE_LINE_BYTES) };
    (0..lines).for_each(|line| load_line(start.wrapping_add(line * CACHE_LINE_BYTES)));
}

#[inline]
fn load_line(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: the instruction is a hint, which does not fault on any address.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: the instruction is a hint, which does not fault on any address.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly));
    }
    let _ = address;
}

impl<S: Storage> Shard<S> {
    /// Prefetches the groups that get requests or messages next.
    pub(crate) fn prefetch_groups(&self, groups: impl Iterator<Item = GroupId> + Clone) {
        if !self.raft.is_crowded() {
            return;
        }
        self.load_replicas(groups.clone());
        self.raft.prefetch(groups.clone());
        for replica in groups.filter_map(|group| self.replica_of_number(group)) {
            if replica.leading {
                CACHE.load(&*replica.machine);
                CACHE.load(&*replica.writes);
            }
        }
    }

    /// Prefetches what applying the first entry of each part needs.
    pub(super) fn prefetch_apply(&self, parts: &[(GroupId, Entries)]) {
        if !self.raft.is_crowded() {
            return;
        }
        self.load_replicas(parts.iter().map(|(group, _)| *group));
        let mut batch = [None; APPLY_BATCH];
        for (place, (group, part)) in batch.iter_mut().zip(parts) {
            let command = part.first().filter(|entry| entry.kind == EntryKind::Normal);
            *place = self.replica_of_number(*group).zip(command);
        }
        for (replica, entry) in batch.iter().flatten() {
            CACHE.load(&*replica.machine);
            CACHE.load(&entry.data[..entry.data.len().min(COMMAND_BYTES)]);
            replica.writes.front().into_iter().for_each(|write| CACHE.load(write));
        }
        for step in 0.. {
            for place in &mut batch {
                place.take_if(|(replica, entry)| {
                    !replica.machine.prefetch_apply(&entry.data, step, CACHE)
                });
            }
            if batch.iter().all(Option::is_none) {
                break;
            }
        }
    }

    fn load_replicas(&self, groups: impl Iterator<Item = GroupId>) {
        let places = groups.map(|group| (group.number() / self.shards) as usize);
        places.filter_map(|place| self.replicas.get(place)).for_each(|place| CACHE.load(place));
    }
}
