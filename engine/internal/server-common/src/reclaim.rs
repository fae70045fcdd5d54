//! Returns freed memory to the system, on a thread of its own.
//!
//! The *excess* is the memory that the process uses beyond its data. It has two avoidable causes.
//! mimalloc releases free pages only while threads keep allocating, so this thread *purges* them.
//! And deletions leave pages nearly empty but not free, so it has the server *defragment* its data.
//! While the excess is small, the cost is one read of `/proc` per second. If neither step helps,
//! they are retried at doubling intervals.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

use flaredb_settings::memory::used_bytes;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A smaller amount of memory is not worth any work.
const NOTABLE_BYTES: u64 = 32 << 20;
/// A pass is followed by a pause this many times as long, which bounds its share of the CPU.
const PAUSE_FACTOR: u32 = 4;
/// A useless pass is first retried after this many checks. Must be a power of two.
const FIRST_RETRY_CHECKS: u64 = 16;

/// The memory of the process and the size of its data, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Usage {
    process: u64,
    data: u64,
}

impl Usage {
    const fn excess(self) -> u64 {
        self.process.saturating_sub(self.data)
    }
}

/// Decides when the excess is worth reclaiming.
#[derive(Debug, Default)]
struct Policy {
    /// The excess that the last pass could not remove, such as buffers. It falls when they may have
    /// been released.
    unavoidable: u64,
    /// The largest size of the data since the last pass.
    data_peak: u64,
    /// The checks since the last pass that was not a retry.
    checks: u64,
}

impl Policy {
    /// Counts a check, and allows another pass at doubling intervals. A snapshot can keep deleted
    /// values allocated during a pass, and their later release leaves the usage unchanged.
    const fn note_check(&mut self) {
        self.checks += 1;
        if self.is_retry() {
            self.unavoidable = 0;
        }
    }

    const fn is_retry(&self) -> bool {
        self.checks >= FIRST_RETRY_CHECKS && self.checks.is_power_of_two()
    }

    /// A pass can leave the allocator's pages a third empty, so less than that is not attempted.
    fn is_due(&mut self, usage: Usage) -> bool {
        self.data_peak = self.data_peak.max(usage.data);
        // The holes of a deletion can take the place of released buffers, at the same excess.
        let deleted = self.data_peak - usage.data;
        self.unavoidable = self.unavoidable.min(usage.excess().saturating_sub(deleted));
        usage.excess() > NOTABLE_BYTES + (usage.data / 2).max(self.unavoidable / 4 * 5)
    }

    /// Takes the usage before and after a pass. Another pass may achieve more if this one freed
    /// much, or if the data changed meanwhile.
    fn note_pass(&mut self, before: Usage, after: Usage) {
        let is_close = |a: u64, b: u64| a.abs_diff(b) <= (a / 8).max(NOTABLE_BYTES / 8);
        let is_final = is_close(before.process, after.process) && is_close(before.data, after.data);
        self.unavoidable = if is_final { after.excess() } else { 0 };
        if !self.is_retry() {
            self.checks = 0;
        }
        self.data_peak = after.data;
    }
}

/// Keeps the kernel from undoing a pass. The pages that remain in use are scattered, and
/// `khugepaged` would round each of them up to a huge page again. Existing huge pages stay.
#[derive(Debug, Default)]
struct HugePages {
    /// While new huge pages are disabled: the memory of the process before its holes appeared.
    peak: Option<u64>,
}

impl HugePages {
    fn note_pass(&mut self, before: Usage, after: Usage) {
        let has_holes = before.process > after.process + NOTABLE_BYTES.max(after.process / 8);
        // An operator's own setting is left alone.
        let is_ours = self.peak.is_some() || transparent_huge_pages_are_disabled() == Ok(false);
        if has_holes && is_ours && disable_transparent_huge_pages(true).is_ok() {
            self.peak = self.peak.max(Some(before.process));
        }
    }

    /// Enables huge pages again once new data has filled most of the holes.
    fn note_settled(&mut self, usage: Usage) {
        if self.peak.take_if(|peak| usage.process >= *peak / 10 * 9).is_some() {
            // Without them the process is only a little slower.
            let _ = disable_transparent_huge_pages(false);
        }
    }
}

/// Lets mimalloc purge its smallest pages, unless its environment sets another size. By default it
/// purges only whole huge pages, and even after a pass nearly each of those has a live value.
#[allow(unsafe_code, reason = "mimalloc has no safe binding for it")]
fn allow_small_purges() {
    use libmimalloc_sys::{mi_option_arena_purge_min_size, mi_option_set_default};

    const SMALLEST_PAGE_KIB: std::ffi::c_long = 64;
    // SAFETY: the option exists, and mimalloc stores and loads its value atomically.
    unsafe { mi_option_set_default(mi_option_arena_purge_min_size, SMALLEST_PAGE_KIB) }
}

/// Returns mimalloc's free pages to the system. It blocks no other thread's allocations.
#[allow(unsafe_code, reason = "mimalloc has no safe binding for it")]
fn purge() {
    // SAFETY: the function has no preconditions, and any thread may call it.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

/// The handle of the thread, which ends soon after this is dropped.
#[derive(Debug)]
pub struct Reclaimer {
    _stop: Sender<()>,
}

impl Reclaimer {
    /// Starts the thread. `data_bytes` returns the size of all data in this process. `defragment`
    /// moves that data to new allocations, and returns when it has finished.
    ///
    /// It changes settings of the whole process, so a program calls it, not a library.
    /// Logs a warning and returns `None` if the thread cannot be started.
    pub fn start(
        data_bytes: impl Fn() -> u64 + Send + 'static,
        defragment: impl Fn() + Send + 'static,
    ) -> Option<Self> {
        allow_small_purges();
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            let usage = || Usage { process: used_bytes(), data: data_bytes() };
            let (mut policy, mut huge_pages) = (Policy::default(), HugePages::default());
            let mut pause = CHECK_INTERVAL;
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                pause = CHECK_INTERVAL;
                policy.note_check();
                let found = usage();
                if !policy.is_due(found) {
                    huge_pages.note_settled(found);
                    continue;
                }
                purge();
                let (before, began) = (usage(), Instant::now());
                if !policy.is_due(before) {
                    continue;
                }
                defragment();
                purge();
                let (after, took) = (usage(), began.elapsed());
                tracing::debug!(?before, ?after, ?took, "defragmented the data");
                policy.note_pass(before, after);
                huge_pages.note_pass(before, after);
                pause = pause.max(took * PAUSE_FACTOR);
            }
        };
        if let Err(error) = std::thread::Builder::new().name("reclaim".to_owned()).spawn(run) {
            tracing::warn!(%error, "failed to start a thread; freed memory may stay resident");
            return None;
        }
        Some(Self { _stop: stop })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn mib(process: u64, data: u64) -> Usage {
        Usage { process: process << 20, data: data << 20 }
    }

    #[test]
    #[allow(unsafe_code, reason = "mimalloc is not the global allocator of these tests")]
    fn a_purge_returns_free_pages_between_live_ones() {
        use libmimalloc_sys::{mi_free, mi_malloc};

        const VALUE_BYTES: usize = 4000;
        // The start sets mimalloc's options. With this much data, the reclaimer never runs a pass.
        let _reclaimer = Reclaimer::start(|| u64::MAX / 2, || ()).unwrap();
        let allocate = |_| {
            // SAFETY: the function has no preconditions.
            let value = unsafe { mi_malloc(VALUE_BYTES) };
            assert!(!value.is_null());
            // SAFETY: the new block has this many bytes.
            unsafe { value.cast::<u8>().write_bytes(1, VALUE_BYTES) };
            value
        };
        let values = Vec::from_iter((0..50_000).map(allocate));
        let full = used_bytes();
        // Two values remain in each huge page.
        for &value in values.chunks(250).flat_map(|values| &values[1..]) {
            // SAFETY: the block is from `mi_malloc`, and is freed once.
            unsafe { mi_free(value) };
        }
        purge();
        let used = used_bytes();
        assert!(used + (100 << 20) < full, "{used} of {full} bytes are still resident");
    }

    #[test]
    fn a_useless_pass_is_not_repeated_until_the_excess_grows() {
        let mut policy = Policy::default();
        assert!(!policy.is_due(mib(30, 0)) && !policy.is_due(mib(1400, 1000)));
        assert!(policy.is_due(mib(300, 100)));
        policy.note_pass(mib(300, 100), mib(298, 100));
        assert!(!policy.is_due(mib(298, 100)) && !policy.is_due(mib(340, 100)));
        assert!(policy.is_due(mib(298, 10)));
        // Buffers were released, so the same excess has a new cause.
        assert!(!policy.is_due(mib(120, 100)) && policy.is_due(mib(298, 100)));
    }

    #[test]
    fn holes_that_take_the_place_of_released_buffers_get_a_pass() {
        let mut policy = Policy::default();
        policy.note_pass(mib(184, 72), mib(184, 72));
        assert!(!policy.is_due(mib(235, 112)));
        assert!(policy.is_due(mib(115, 11)));
        policy.note_pass(mib(115, 11), mib(115, 11));
        assert!(!policy.is_due(mib(115, 11)));
    }

    #[test]
    fn a_useless_pass_is_retried_at_doubling_intervals() {
        let mut policy = Policy::default();
        // The intervals start again after a deletion, and after a growth of the process.
        for usage in [mib(400, 200), mib(400, 100), mib(600, 100)] {
            let has_pass = |_: &u32| {
                policy.note_check();
                let is_due = policy.is_due(usage);
                if is_due {
                    policy.note_pass(usage, usage);
                }
                is_due
            };
            assert_eq!(Vec::from_iter((1..200).filter(has_pass)), [1, 17, 33, 65, 129]);
        }
    }

    #[test]
    fn a_pass_is_repeated_if_it_helped_or_deletions_overtook_it() {
        for after in [mib(500, 200), mib(900, 50)] {
            let mut policy = Policy { unavoidable: 500 << 20, ..Policy::default() };
            policy.note_pass(mib(900, 200), after);
            assert!(policy.is_due(after));
        }
    }
}
