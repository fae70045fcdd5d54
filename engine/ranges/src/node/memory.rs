//! Returns freed memory to the kernel, if the program sets `Config::trim_heap`.
//!
//! glibc keeps freed memory in the arena of the thread that allocated it. Changing threads fill the
//! database's cache, so each arena could otherwise grow to the size of that cache.

use flaredb_settings::memory::resident_bytes;

const CHECK_INTERVAL_MS: u64 = 500;
/// A trim takes milliseconds, so it waits until the process has grown by this much.
const GROWTH_BYTES: u64 = 32 << 20;

pub(super) struct Trimmer {
    /// A smaller process is left alone.
    cache_bytes: u64,
    /// The lowest resident size since the last trim.
    lowest_bytes: u64,
    next_check_ms: u64,
}

impl Trimmer {
    pub(super) fn new(cache_bytes: u64) -> Self {
        Self { cache_bytes, lowest_bytes: 0, next_check_ms: 0 }
    }

    pub(super) fn poll(&mut self, now_ms: u64) {
        if now_ms < self.next_check_ms {
            return;
        }
        self.next_check_ms = now_ms + CHECK_INTERVAL_MS;
        let bytes = resident_bytes();
        self.lowest_bytes = self.lowest_bytes.min(bytes);
        if bytes > self.cache_bytes.max(self.lowest_bytes + GROWTH_BYTES) {
            #[cfg(target_env = "gnu")]
            // SAFETY: It takes no pointer, locks each arena itself, and touches only free chunks.
            unsafe {
                libc::malloc_trim(0);
            }
            self.lowest_bytes = resident_bytes();
        }
    }
}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    use super::*;

    #[test]
    fn the_gaps_between_live_blocks_are_returned() {
        if test_support::ran_in_own_process() {
            return;
        }
        let blocks = Vec::from_iter((0..4096).map(|_| vec![1u8; 16 << 10]));
        let _live = Vec::from_iter(blocks.into_iter().rev().step_by(16));
        let before = resident_bytes();
        Trimmer::new(0).poll(0);
        assert!(resident_bytes() < before - GROWTH_BYTES);
    }
}
