//! Tells background work how long to pause, from its effect on clients.
//!
//! The *pause ratio* is the pause after a step, as a multiple of the step's duration. It rises
//! while writes are slower than they were before the work began, and falls otherwise.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::telemetry::histogram::Durations;
use crate::telemetry::metrics::ShardMetrics;

/// A node counts as busy for this long after a request. A few requests per second therefore leave
/// background work most of its speed.
const BUSY_TIME: Duration = Duration::from_millis(20);
/// The time between two adjustments of the ratio.
const INTERVAL: Duration = Duration::from_millis(100);
/// The latency during this much time without background work is the baseline.
const BASELINE_TIME_MIN: Duration = Duration::from_millis(500);
/// The accepted mean latency, as a multiple of the baseline.
const SLOWDOWN_MAX: f32 = 1.2;

const RATIO_MIN: f32 = 0.25;
/// The ratio while the effect is unknown, as on a node that only serves reads.
const RATIO_INITIAL: f32 = 2.0;
/// Leaves the work a fifth of the time, so that it ends even if the slowdown has another cause.
const RATIO_MAX: f32 = 4.0;
const RATIO_INCREASE: f32 = 2.0;
const RATIO_DECREASE: f32 = 0.8;

/// The mean duration of one stage of a write, compared with its baseline.
#[derive(Debug, Default)]
struct StageLatency {
    /// All samples up to the last update.
    seen: Durations,
    baseline: Option<Duration>,
}

impl StageLatency {
    /// Returns the mean of the new samples in `all` as a multiple of the baseline, if both exist.
    fn update(&mut self, all: Durations, is_baseline: bool) -> Option<f32> {
        let new = all.clone().since(&self.seen);
        self.seen = all;
        let mean = (new.count() > 0).then(|| new.sum().div_f64(new.count() as f64));
        if is_baseline {
            self.baseline = mean;
            return None;
        }
        Some(mean?.div_duration_f32(self.baseline?))
    }
}

/// Watches the metrics of all shards, which share the node's disks and network.
#[derive(Debug)]
pub(crate) struct Foreground {
    shards: Vec<Arc<ShardMetrics>>,
    operations: u64,
    busy_until: Option<Instant>,
    commit: StageLatency,
    wal: StageLatency,
    adjusted_at: Option<Instant>,
    ratio: f32,
}

impl Foreground {
    pub(crate) fn new(shards: &[Arc<ShardMetrics>]) -> Self {
        Self {
            shards: shards.to_vec(),
            operations: 0,
            busy_until: None,
            commit: StageLatency::default(),
            wal: StageLatency::default(),
            adjusted_at: None,
            ratio: RATIO_INITIAL,
        }
    }

    /// Returns the pause ratio, which is zero on an idle node. Call it after every step.
    pub(crate) fn pause_ratio(&mut self, now: Instant) -> f32 {
        let elapsed = self.adjusted_at.map_or(Duration::MAX, |at| now.duration_since(at));
        if elapsed >= INTERVAL {
            self.adjusted_at = Some(now);
            self.adjust_ratio(elapsed >= BASELINE_TIME_MIN);
        }
        if self.is_busy(now) { self.ratio } else { 0.0 }
    }

    fn adjust_ratio(&mut self, is_baseline: bool) {
        let (mut commit, mut wal) = (Durations::default(), Durations::default());
        for shard in &self.shards {
            shard.stages.commit.add_to(&mut commit);
            shard.stages.wal.add_to(&mut wal);
        }
        let commit = self.commit.update(commit, is_baseline);
        let wal = self.wal.update(wal, is_baseline);
        // Only leaders measure commits. A follower contributes its WAL writes to them.
        self.ratio = match commit.or(wal) {
            None => RATIO_INITIAL,
            Some(slowdown) if slowdown > SLOWDOWN_MAX => self.ratio * RATIO_INCREASE,
            Some(_) => self.ratio * RATIO_DECREASE,
        }
        .clamp(RATIO_MIN, RATIO_MAX);
    }

    /// Whether the node has recently served reads or stored entries, as a leader or a follower.
    fn is_busy(&mut self, now: Instant) -> bool {
        let counts = self.shards.iter().map(|shard| shard.reads.read() + shard.wal_entries.read());
        if std::mem::replace(&mut self.operations, counts.sum()) != self.operations {
            self.busy_until = Some(now + BUSY_TIME);
        }
        self.busy_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_on_any_shard_makes_the_node_busy_for_a_while() {
        let (shards, now) = ([(); 2].map(|()| Arc::<ShardMetrics>::default()), Instant::now());
        let mut foreground = Foreground::new(&shards);
        assert!(!foreground.is_busy(now));
        shards[1].reads.add(1);
        let busy = [0, 1, 2].map(|halves| foreground.is_busy(now + BUSY_TIME / 2 * halves));
        assert_eq!(busy, [true, true, false]);
    }

    #[test]
    fn pauses_follow_the_latency_on_leaders_and_followers() {
        for is_leader in [true, false] {
            let (shard, mut now) = (Arc::<ShardMetrics>::default(), Instant::now());
            let mut foreground = Foreground::new(std::slice::from_ref(&shard));
            let stage = if is_leader { &shard.stages.commit } else { &shard.stages.wal };
            let mut percent_after = |steps: u32, step: Duration, latency_millis: u64| {
                let mut ratio = 0.0;
                for _ in 0..steps {
                    now += step;
                    shard.wal_entries.add(1);
                    stage.record(Duration::from_millis(latency_millis));
                    ratio = foreground.pause_ratio(now);
                }
                (ratio * 100.0) as u32
            };
            assert_eq!(percent_after(1, INTERVAL, 10), 200);
            assert_eq!(percent_after(20, INTERVAL, 11), 25);
            assert_eq!(percent_after(1, INTERVAL, 15), 50);
            assert_eq!(percent_after(20, INTERVAL, 15), 400);
            // The same latency without background work becomes the baseline.
            assert_eq!(percent_after(1, BASELINE_TIME_MIN, 15), 200);
            assert_eq!(percent_after(20, INTERVAL, 15), 25);
        }
    }
}
