//! Names the memory that a replica uses next, so that a host can load it into the CPU cache.

use core::mem::offset_of;
use core::ptr;

use crate::ids::Index;
use crate::leader::Leadership;
use crate::progress::Progress;
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;

/// A function that starts loading memory into the CPU cache and returns without waiting.
///
/// The host supplies it, because the instruction is specific to the processor.
#[derive(Clone, Copy, Debug)]
pub struct Prefetcher(fn(*const u8, usize));

impl Prefetcher {
    /// Loads nothing.
    pub const NONE: Self = Self(|_, _| ());

    /// Wraps a function that takes an address and a length in bytes. The memory may be
    /// uninitialised or unallocated, so the function must not read it.
    #[must_use]
    pub const fn new(load: fn(*const u8, usize)) -> Self {
        Self(load)
    }

    /// Starts loading `value`, but not the memory that it points to.
    #[inline(always)]
    pub fn load<T: ?Sized>(self, value: &T) {
        (self.0)(ptr::from_ref(value).cast(), size_of_val(value));
    }

    /// Like [`Prefetcher::load`], for at most the first `bytes` bytes.
    #[inline(always)]
    pub fn load_start<T: ?Sized>(self, value: &T, bytes: usize) {
        (self.0)(ptr::from_ref(value).cast(), size_of_val(value).min(bytes));
    }

    /// Starts loading the last element of a list and the place of the next one.
    #[inline(always)]
    pub(crate) fn load_end<T>(self, list: &[T]) {
        let last = list.as_ptr().wrapping_add(list.len().saturating_sub(1));
        (self.0)(last.cast(), 2 * size_of::<T>());
    }
}

impl<S: Storage> RaftCore<S> {
    /// The bytes at the start of this value that steady replication uses.
    pub const HOT_BYTES: usize = offset_of!(Self, conf) + size_of::<Index>();

    /// Starts loading the memory that this value points to and that most inputs need.
    ///
    /// To overlap the cache misses of several replicas, load [`RaftCore::HOT_BYTES`] of each,
    /// then call this method on each, and then [`RaftCore::prefetch_indirect`] on each.
    #[inline(always)]
    pub fn prefetch_direct(&self, cache: Prefetcher) {
        if self.role == Role::Leader {
            cache.load_start(&*self.lead, offset_of!(Leadership, round));
            self.proposed.prefetch(cache);
        }
        self.log.prefetch_chunks(cache);
    }

    /// Starts loading the memory that is reached through that of [`RaftCore::prefetch_direct`].
    #[inline(always)]
    pub fn prefetch_indirect(&self, cache: Prefetcher) {
        if self.role == Role::Leader {
            for progress in &self.lead.progress {
                cache.load_start(progress, offset_of!(Progress, round));
            }
            self.log.prefetch_entries(cache);
        }
    }
}
