//! An allocator that counts per thread. A test binary installs it with
//! `#[global_allocator] static ALLOCATOR: Counting = Counting;`.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    static COUNT: Cell<u64> = const { Cell::new(0) };
    static ALLOCATED: Cell<u64> = const { Cell::new(0) };
    static FREED: Cell<u64> = const { Cell::new(0) };
}

/// The system allocator with counters. A reallocation counts as an allocation and a free.
#[derive(Debug)]
pub struct Counting;

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        ALLOCATED.set(ALLOCATED.get().wrapping_add(layout.size() as u64));
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        FREED.set(FREED.get().wrapping_add(layout.size() as u64));
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(block, layout) }
    }
}

/// Returns the number of allocations that this thread has made.
#[must_use]
pub fn count() -> u64 {
    COUNT.get()
}

/// Returns the bytes that this thread has allocated, whether or not they were freed.
#[must_use]
pub fn allocated_bytes() -> u64 {
    ALLOCATED.get()
}

/// Returns the bytes that this thread has allocated, less those that it has freed.
#[must_use]
pub fn live_bytes() -> i64 {
    ALLOCATED.get().wrapping_sub(FREED.get()) as i64
}
