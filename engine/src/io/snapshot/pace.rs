//! How fast snapshots are worked on: part of the time, so that everything else a node does has the
//! rest of it.
//!
//! Nothing is measured but the work itself. On a busy processor, disk or network every step takes
//! longer, and so does the pause after it: who is in a hurry is left alone the more.

use std::time::Duration;

/// The pause is so many times as long as the work before it.
const REST: u32 = 2;
/// The longest pause: however busy the node is, the work comes to an end, and that before the log
/// has moved on behind it.
const REST_MAX: Duration = Duration::from_millis(10);

/// What the thread is for the scheduler beside a shard: a tenth of its weight.
const NICE: i32 = 10;

/// How long to rest after work that took so long.
pub(super) fn rest_after(work: Duration) -> Duration {
    (work * REST).min(REST_MAX)
}

/// Has the calling thread give way to the shards where they share a processor, and never interrupt
/// them when it wakes up.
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
    // SAFETY: the kernel reads as many bytes as the structure says it has; 0 is this thread.
    if unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) } != 0 {
        let error = std::io::Error::last_os_error();
        tracing::info!(%error, "work on snapshots has the priority of everything else");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_slowed_down_rests_longer_but_not_for_ever() {
        let rest = |micros| rest_after(Duration::from_micros(micros)).as_micros();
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
