//! Throttles snapshot work on a node with clients, by pausing in proportion to the time spent.
//!
//! With a busy CPU or disk, each step takes longer, and so does the pause after it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::api::state_machine::CHUNK_BYTES;
use crate::telemetry::metrics::ShardMetrics;

/// The longest pause, so that one slow step does not hold up the work.
const REST_MAX: Duration = Duration::from_millis(10);

/// The growth of the WAL that lets a transfer skip one pause. It is half a chunk, because the
/// shard's own snapshots need as many chunks as the log has.
const GROWTH_PER_STEP: u64 = CHUNK_BYTES as u64 / 2;
/// The most growth that is saved up. The WAL grows in batches.
const CREDIT_BYTES_MAX: u64 = 4 << 20;
/// A transfer counts as ended after this long without a step.
const TRANSFER_IDLE_TIME: Duration = Duration::from_secs(1);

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

/// Keeps transfers and restores ahead of the WAL. Otherwise the leader would retain log without
/// limit, and the follower would need one snapshot after another.
///
/// It follows the node's busiest WAL, because a shard that awaits a snapshot may append nothing.
#[derive(Debug)]
pub(super) struct GrowthCredit {
    /// Each shard, and the bytes that it had appended to its WAL at the previous step.
    shards: Vec<(Arc<ShardMetrics>, u64)>,
    credit_bytes: u64,
    transferring_until: Option<Instant>,
}

impl GrowthCredit {
    pub(super) fn new(shards: &[Arc<ShardMetrics>]) -> Self {
        let shards = shards.iter().map(|shard| (Arc::clone(shard), 0)).collect();
        Self { shards, credit_bytes: 0, transferring_until: None }
    }

    /// Returns whether a WAL has grown enough to skip a pause. Call it after every step, and say
    /// whether that was part of a transfer or a restore.
    pub(super) fn take(&mut self, is_transfer: bool, now: Instant) -> bool {
        let growths = self.shards.iter_mut().map(|(shard, seen)| {
            let appended = shard.wal_payload_bytes.read();
            appended.saturating_sub(std::mem::replace(seen, appended))
        });
        let grown = growths.max().unwrap_or(0);
        let is_transferring = self.transferring_until.is_some_and(|until| now < until);
        if is_transfer {
            self.transferring_until = Some(now + TRANSFER_IDLE_TIME);
        }
        let credit_max = if is_transferring { CREDIT_BYTES_MAX } else { 0 };
        self.credit_bytes = (self.credit_bytes + grown).min(credit_max);
        let is_enough = self.credit_bytes >= GROWTH_PER_STEP;
        if is_enough {
            self.credit_bytes -= GROWTH_PER_STEP;
        }
        is_enough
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
    fn a_transfer_skips_pauses_as_the_wal_grows() {
        let (shards, now) = ([(); 2].map(|()| Arc::<ShardMetrics>::default()), Instant::now());
        let mut credit = GrowthCredit::new(&shards);
        let mut skipped = |grown_kib: [u64; 2], is_transfer, now| {
            for (shard, kib) in shards.iter().zip(grown_kib) {
                shard.wal_payload_bytes.add(kib << 10);
            }
            std::iter::repeat_with(|| credit.take(is_transfer, now)).take_while(|it| *it).count()
        };
        assert_eq!(skipped([1000, 0], true, now), 0, "the growth preceded the transfer");
        let growths = [[20, 0], [0, 20], [600, 300], [1 << 20, 0]];
        assert_eq!(growths.map(|grown| skipped(grown, true, now)), [0, 1, 19, 128]);
        assert_eq!(skipped([64, 0], false, now), 2, "other jobs delay the transfer too");
        assert_eq!(skipped([64, 0], false, now + TRANSFER_IDLE_TIME), 0);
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
