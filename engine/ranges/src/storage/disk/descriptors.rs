//! The database's share of the open files, and the limit on concurrent reads that follows from it.
//!
//! The library opens a fixed number of descriptors per segment, and a reader spins while all are in
//! use. So only that many threads may read at once, and the others sleep.

use std::sync::{Condvar, Mutex, PoisonError};
use std::{fs, io};

use lsm_tree::descriptor_table::FileDescriptorTable;

use crate::sync::lock;

const USUAL_FILE_LIMIT: usize = 1024;

/// Each descriptor has a buffer of 8 KiB.
const DESCRIPTORS_MAX: usize = 4096;

/// Segments get more than the minimum of descriptors only if this many can stay open.
const OPEN_SEGMENTS: usize = 256;
const DESCRIPTORS_PER_SEGMENT_MIN: usize = 4;

pub(super) struct Descriptors {
    total: usize,
    per_segment: usize,
    reads: Mutex<Reads>,
    released: Condvar,
}

#[derive(Default)]
struct Reads {
    running: usize,
    waiting: usize,
}

/// The right to read, until this is dropped.
pub(super) struct Permit<'a>(&'a Descriptors);

/// Returns the soft limit on open files.
pub(super) fn file_limit() -> usize {
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let values = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    values.and_then(|it| it.split_whitespace().next()?.parse().ok()).unwrap_or(USUAL_FILE_LIMIT)
}

/// Returns whether the process or the system was out of descriptors.
pub(super) fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

impl Descriptors {
    /// Takes a quarter of the limit. The rest is for the WAL, snapshots, peers and clients.
    pub(super) fn new(file_limit: usize) -> Self {
        // Threads that race to open a segment each open a full set of descriptors. The library
        // loops forever if those of one segment exceed the total.
        let total = (file_limit / 4).clamp(DESCRIPTORS_PER_SEGMENT_MIN.pow(2), DESCRIPTORS_MAX);
        let per_segment = (total / OPEN_SEGMENTS).max(DESCRIPTORS_PER_SEGMENT_MIN);
        Self { total, per_segment, reads: Mutex::default(), released: Condvar::new() }
    }

    pub(super) fn table(&self) -> FileDescriptorTable {
        FileDescriptorTable::new(self.total, self.per_segment)
    }

    /// Waits until every segment has a free descriptor.
    pub(super) fn acquire(&self) -> Permit<'_> {
        let mut reads = lock(&self.reads);
        reads.waiting += 1;
        let waited = self.released.wait_while(reads, |reads| reads.running == self.per_segment);
        let mut reads = waited.unwrap_or_else(PoisonError::into_inner);
        reads.waiting -= 1;
        reads.running += 1;
        Permit(self)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut reads = lock(&self.0.reads);
        reads.running -= 1;
        // A notification is a system call.
        if reads.waiting > 0 {
            self.0.released.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use test_support::wait::wait_for;

    use super::*;

    #[test]
    fn the_share_follows_the_limit() {
        let shares = [0, 1024, 1 << 20].map(Descriptors::new).map(|it| (it.total, it.per_segment));
        assert_eq!(shares, [(16, 4), (256, 4), (4096, 16)]);
    }

    #[test]
    fn a_reader_sleeps_until_a_descriptor_is_free() {
        let descriptors = Descriptors::new(1024);
        thread::scope(|scope| {
            let mut permits: Vec<_> = (0..4).map(|_| descriptors.acquire()).collect();
            let fifth = scope.spawn(|| drop(descriptors.acquire()));
            wait_for("the fifth reader to wait", || lock(&descriptors.reads).waiting == 1);
            permits.pop();
            fifth.join().unwrap();
            assert_eq!(lock(&descriptors.reads).running, 3);
        });
    }
}
