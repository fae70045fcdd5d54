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

/// On whose behalf the code runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// The replica that leads.
    Leader,
    /// Any other replica.
    Follower,
    /// Whoever makes the commands.
    Payload,
    /// What stands in for the network and the disk.
    Harness,
}

const PARTS: usize = Part::Harness as usize + 1;
/// This thread does not count.
const OFF: usize = PARTS;

/// What one part asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Tally {
    /// Allocations; growing one in place or elsewhere is one more.
    pub(crate) allocations: u64,
    /// Bytes asked for.
    pub(crate) bytes: u64,
    /// Bytes asked for minus bytes given back.
    pub(crate) live: i64,
}

/// What all parts asked for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tallies([Tally; PARTS]);

impl Tallies {
    /// What one part asked for.
    pub(crate) fn of(&self, part: Part) -> Tally {
        self.0[part as usize]
    }

    /// Bytes that the work has left allocated, all parts together.
    pub(crate) fn live(&self) -> i64 {
        self.0.iter().map(|tally| tally.live).sum()
    }
}

thread_local! {
    // Without a destructor and without lazy setup: touching these never allocates.
    static PART: Cell<usize> = const { Cell::new(OFF) };
    static TALLIES: Cell<[Tally; PARTS]> =
        const { Cell::new([Tally { allocations: 0, bytes: 0, live: 0 }; PARTS]) };
}

/// Runs `work` and counts what this thread asks of the heap meanwhile, for the harness unless
/// [`enter`] says otherwise. Not to be nested.
pub(crate) fn counted<R>(work: impl FnOnce() -> R) -> (R, Tallies) {
    TALLIES.set([Tally::default(); PARTS]);
    PART.set(Part::Harness as usize);
    let result = work();
    PART.set(OFF);
    (result, Tallies(TALLIES.get()))
}

/// From here on `part` is at work. Within [`counted`] only.
pub(crate) fn enter(part: Part) {
    PART.set(part as usize);
}

#[cold]
fn note(part: usize, allocations: u64, asked: usize, returned: usize) {
    let mut tallies = TALLIES.get();
    let tally = &mut tallies[part];
    tally.allocations += allocations;
    tally.bytes += asked as u64;
    tally.live += asked as i64 - returned as i64;
    TALLIES.set(tallies);
}

#[inline]
fn noted(allocations: u64, asked: usize, returned: usize) {
    let part = PART.get();
    if part != OFF {
        note(part, allocations, asked, returned);
    }
}

// SAFETY: every call goes to the system's allocator with the caller's own arguments, so its
// promises hold; counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        noted(1, layout.size(), 0);
        // SAFETY: the caller's promises are passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        noted(1, layout.size(), 0);
        // SAFETY: the caller's promises are passed on.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        noted(0, 0, layout.size());
        // SAFETY: the caller's promises are passed on.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        noted(1, size, layout.size());
        // SAFETY: the caller's promises are passed on.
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
