//! Loads the state of groups into the CPU cache before a crowded shard uses it.
//!
//! Each step follows one pointer in every group of a batch, so that the groups' cache misses
//! overlap.

use std::mem::offset_of;

use raft_core::{Entries, EntryKind, GroupId, Prefetcher, Storage};

use super::replica::Replica;
use crate::shard::{Context, Shard};

/// The number of groups whose committed entries are prefetched together.
pub(in crate::shard) const APPLY_BATCH: usize = 16;
/// Bytes of a command to load; the processor itself detects longer sequential reads.
const COMMAND_BYTES: usize = 256;
const CACHE_LINE_BYTES: usize = 64;

/// Prefetches with this processor's instruction.
pub(in crate::shard) const CACHE: Prefetcher = Prefetcher::new(load);

/// With a constant length, this is one instruction per cache line.
#[inline(always)]
fn load(start: *const u8, bytes: usize) {
    // An empty value has a dangling address, and loading that would walk the page tables.
    let Some(last) = bytes.checked_sub(1) else { return };
    load_line(start);
    let mut offset = last;
    while offset > 0 {
        load_line(start.wrapping_add(offset));
        offset = offset.saturating_sub(CACHE_LINE_BYTES);
    }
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
    /// Prefetches the groups that get messages next.
    pub(crate) fn prefetch_groups(&self, groups: impl Iterator<Item = GroupId> + Clone) {
        if self.ctx.raft.is_crowded() {
            let replicas = groups.clone().filter_map(|group| self.ctx.replicas.entry(group));
            replicas.for_each(|replica| CACHE.load_start(replica, offset_of!(Replica, snapshot)));
            self.ctx.raft.prefetch_with(groups, || CACHE);
        }
    }

    /// Prefetches the groups that get requests next.
    pub(crate) fn prefetch_requests(&self, groups: impl Iterator<Item = GroupId> + Clone) {
        if !self.ctx.raft.is_crowded() {
            return;
        }
        self.prefetch_groups(groups.clone());
        for replica in groups.filter_map(|group| self.ctx.replicas.of_number(group)) {
            CACHE.load(&*replica.machine);
            CACHE.load(&*replica.writes);
        }
    }
}

impl<S: Storage> Context<S> {
    /// Prefetches what applying the first entry of each part needs.
    pub(in crate::shard) fn prefetch_apply(&self, parts: &[(GroupId, Entries)]) {
        if !self.raft.is_crowded() {
            return;
        }
        let mut batch = [None; APPLY_BATCH];
        let commands = parts.iter().filter_map(|(group, part)| {
            let entry = part.first().filter(|entry| entry.kind == EntryKind::Normal)?;
            Some((self.replicas.get(*group)?, &entry.data[..]))
        });
        let mut count = 0;
        for (place, (replica, command)) in batch.iter_mut().zip(commands) {
            CACHE.load(&*replica.machine);
            CACHE.load(&command[..command.len().min(COMMAND_BYTES)]);
            replica.writes.front().into_iter().for_each(|write| CACHE.load(write));
            (*place, count) = (Some((replica, command)), count + 1);
        }
        for step in 0.. {
            let mut has_more = false;
            for place in &mut batch[..count] {
                place.take_if(|(replica, command)| {
                    let prefetch = || replica.machine.prefetch_apply(command, step, CACHE);
                    self.panics.query(replica.id, prefetch) != Some(true)
                });
                has_more |= place.is_some();
            }
            if !has_more {
                break;
            }
        }
    }
}
