//! Counting allocator that attributes heap allocations to parts of a benchmark.
//!
//! It wraps the system allocator. While a thread is not counting, the overhead is one thread-local
//! read per allocation: well under a nanosecond, and the same for every system measured.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use serde::Serialize;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

/// The component to which an allocation is attributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// The leader replica.
    Leader,
    /// Any other replica.
    Follower,
    /// The generation of commands.
    Payload,
    /// The simulated network and disk.
    Harness,
}

const PARTS: usize = Part::Harness as usize + 1;
/// Marks a thread that is not counting.
const OFF: usize = PARTS;

/// The allocations of one part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Tally {
    /// A reallocation counts as an allocation.
    pub(crate) allocations: u64,
    /// Bytes requested.
    pub(crate) bytes: u64,
    /// Bytes requested minus bytes freed.
    pub(crate) live: i64,
}

/// The allocations of all parts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tallies([Tally; PARTS]);

impl Tallies {
    pub(crate) fn of(&self, part: Part) -> Tally {
        self.0[part as usize]
    }

    /// Returns the bytes that are still allocated.
    pub(crate) fn live(&self) -> i64 {
        self.0.iter().map(|tally| tally.live).sum()
    }
}

thread_local! {
    // These have no destructor or lazy initialisation, so accessing them never allocates.
    static PART: Cell<usize> = const { Cell::new(OFF) };
    static TALLIES: Cell<[Tally; PARTS]> =
        const { Cell::new([Tally { allocations: 0, bytes: 0, live: 0 }; PARTS]) };
}

/// Runs `work` and counts this thread's allocations. They are attributed to the harness until
/// [`enter`] is called. Calls must not be nested.
pub(crate) fn counted<R>(work: impl FnOnce() -> R) -> (R, Tallies) {
    TALLIES.set([Tally::default(); PARTS]);
    PART.set(Part::Harness as usize);
    let result = work();
    PART.set(OFF);
    (result, Tallies(TALLIES.get()))
}

/// Attributes the following allocations to `part`. Call it only inside [`counted`].
pub(crate) fn enter(part: Part) {
    PART.set(part as usize);
}

#[cold]
fn record(part: usize, allocations: u64, requested: usize, freed: usize) {
    let mut tallies = TALLIES.get();
    let tally = &mut tallies[part];
    tally.allocations += allocations;
    tally.bytes += requested as u64;
    tally.live += requested as i64 - freed as i64;
    TALLIES.set(tallies);
}

#[inline]
fn record_if_counting(allocations: u64, requested: usize, freed: usize) {
    let part = PART.get();
    if part != OFF {
        record(part, allocations, requested, freed);
    }
}

// SAFETY: every call goes to the system's allocator with the caller's own arguments, so its
// guarantees hold; counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_if_counting(1, layout.size(), 0);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record_if_counting(1, layout.size(), 0);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        record_if_counting(0, 0, layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record_if_counting(1, size, layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_is_counted_where_it_was_made() {
        let (kept, tallies) = counted(|| {
            let dropped = vec![0_u8; 100];
            enter(Part::Leader);
            let mut kept = Vec::<u64>::with_capacity(2);
            kept.extend([1, 2]);
            kept.reserve_exact(2);
            drop(dropped);
            kept
        });
        let tally = |allocations, bytes, live| Tally { allocations, bytes, live };
        assert_eq!(tallies.of(Part::Harness), tally(1, 100, 100));
        assert_eq!(tallies.of(Part::Leader), tally(2, 48, 32 - 100));
        assert_eq!((tallies.live(), kept.len()), (32, 2));
        let (_, after) = counted(|| ());
        assert_eq!(after.live(), 0, "nothing is counted in between");
    }
}
