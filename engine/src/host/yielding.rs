//! An unpinned shard yields its CPU after it submits I/O.
//!
//! The threads waiting for the CPU are often the recipients. Without yielding, the shard would
//! spend a turn, and a frame per peer, on each single request; after yielding it finds a batch. On
//! an uncontended CPU this costs two system calls.

use std::time::{Duration, Instant};

use super::Host;

/// With fewer requests in flight, there is nothing to batch.
const REQUESTS_MIN: usize = 4;
/// A longer yield indicates unrelated work, which would take the CPU after every turn.
const AWAY_MAX: Duration = Duration::from_millis(2);
/// After a long yield, yielding is suspended for this multiple of its duration.
const PAUSE_TIMES: u32 = 20;
/// The cap on that pause, because the whole machine may have stalled.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The shortest time slice that Linux grants.
const SLICE: Duration = Duration::from_micros(100);

/// The first version of the kernel's `struct sched_attr`.
#[derive(Default)]
#[repr(C)]
struct SchedAttr {
    size: u32,
    policy: u32,
    flags: u64,
    nice: i32,
    priority: u32,
    runtime: u64,
    deadline: u64,
    period: u64,
}

impl SchedAttr {
    fn of_this_thread() -> Option<Self> {
        let mut attr = Self::default();
        // SAFETY: the kernel writes at most the given size to the live value.
        let result = unsafe {
            libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attr, size_of::<Self>(), 0)
        };
        (result == 0).then_some(attr)
    }
}

/// Asks for a short time slice for this thread, because a yield can forfeit a whole slice. Its
/// share of the CPU is unchanged. Has no effect before Linux 6.12 or under a special policy.
fn shorten_slice() {
    let attr = SchedAttr::of_this_thread().filter(|attr| attr.policy == libc::SCHED_OTHER as u32);
    if let Some(attr) = attr {
        let attr = SchedAttr { runtime: SLICE.as_nanos() as u64, ..attr };
        // SAFETY: the kernel reads `attr.size` bytes, which it has set to the size of the value.
        if unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attr, 0) } != 0 {
            tracing::debug!(error = %std::io::Error::last_os_error(), "time slice not shortened");
        }
    }
}

/// Decides when a shard yields.
#[derive(Debug)]
pub(crate) struct YieldPolicy {
    not_before: Instant,
}

impl YieldPolicy {
    /// Call it on the shard's thread.
    pub(crate) fn new(now: Instant) -> Self {
        shorten_slice();
        Self { not_before: now }
    }

    /// Whether to yield with `requests` client requests in flight.
    fn is_due(&self, requests: usize, now: Instant) -> bool {
        requests >= REQUESTS_MIN && now >= self.not_before
    }

    /// Records a yield that began at `left` and lasted `away`.
    fn note(&mut self, left: Instant, away: Duration) {
        if away > AWAY_MAX {
            self.not_before = left + away + (away * PAUSE_TIMES).min(PAUSE_MAX);
        }
    }
}

impl Host {
    /// At the end of a turn, submits queued I/O and yields the CPU if the policy allows it.
    pub(super) fn yield_cpu(&mut self, now: Instant) {
        let Some(yielding) = &mut self.yielding else { return };
        if yielding.is_due(self.connections.outstanding(), now) && self.ring.submit() {
            let left = Instant::now();
            std::thread::yield_now();
            yielding.note(left, left.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slice_is_shortened_and_the_nice_value_kept() {
        let check = || {
            // SAFETY: the call touches no memory. On Linux it affects only this thread.
            assert_eq!(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, 19) }, 0);
            // Kernels without custom slices report zero.
            let is_supported = SchedAttr::of_this_thread().unwrap().runtime > 0;
            shorten_slice();
            let attr = SchedAttr::of_this_thread().unwrap();
            assert_eq!((attr.nice, attr.runtime), (19, if is_supported { 100_000 } else { 0 }));
        };
        std::thread::spawn(check).join().unwrap();
    }

    #[test]
    fn nobody_is_given_way_again_who_keeps_the_processor() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut yielding = YieldPolicy::new(start);
        yielding.note(start, ms(1));
        assert!(yielding.is_due(10, start + ms(1)) && !yielding.is_due(1, start + ms(1)));
        yielding.note(start, ms(4));
        assert!(!yielding.is_due(10, start + ms(80)) && yielding.is_due(10, start + ms(90)));
        yielding.note(start, ms(5000));
        assert!(yielding.is_due(10, start + ms(5200)));
    }
}
