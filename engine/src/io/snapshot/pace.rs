//! Throttles snapshot work on a node with clients, by pausing in proportion to the time spent.
//!
//! With a busy CPU or disk, each step takes longer, and so does the pause after it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The longest pause, so that one slow step does not hold up the work.
const REST_MAX: Duration = Duration::from_millis(10);

/// Gives the worker about a tenth of a shard's scheduler weight.
const NICE: i32 = 10;

/// Whether a shard's snapshots have fallen behind its log, which suspends the throttling. The shard
/// sets it, and its worker reads it.
#[derive(Clone, Debug, Default)]
pub(super) struct Urgency(Arc<AtomicBool>);

impl Urgency {
    pub(super) fn set(&self, is_urgent: bool) {
        self.0.store(is_urgent, Ordering::Relaxed);
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Returns the pause after work of this duration, at the node's current pause ratio.
pub(super) fn rest_after(work: Duration, ratio: f32) -> Duration {
    work.mul_f64(ratio.into()).min(REST_MAX)
}

/// Lowers the calling thread's priority, and keeps it from preempting shards when it wakes.
pub(super) fn lower_priority() {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: libc::SCHED_BATCH as u32,
        sched_flags: 0,
        sched_nice: NICE,
        sched_priority: 0,
        sched_runtime: 0,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the kernel reads `size` bytes, the size of the struct. PID 0 is the calling thread.
    if unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) } != 0 {
        let error = std::io::Error::last_os_error();
        tracing::info!(%error, "failed to lower snapshot thread priority");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_work_up_to_a_limit() {
        let rest = |micros| rest_after(Duration::from_micros(micros), 2.0).as_micros();
        assert_eq!([0, 500, 2_000, 60_000_000].map(rest), [0, 1_000, 4_000, 10_000]);
    }

    #[test]
    fn the_thread_gives_way_from_then_on() {
        let policy = std::thread::spawn(|| {
            lower_priority();
            // SAFETY: it reads a number of the calling thread.
            unsafe { libc::sched_getscheduler(0) }
        });
        assert_eq!(policy.join().unwrap(), libc::SCHED_BATCH);
    }
}
