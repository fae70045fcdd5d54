//! Times WAL writes, one at a time.

use std::time::Duration;

use super::CHECK_INTERVAL;

/// A disk is stalled if it has work, and has completed none for this long.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// Work of the event loop that takes longer than this does not count as disk time.
const LONG_WORK: Duration = Duration::from_millis(4);
/// How often that applies to one write, which needs the loop for at most this many steps.
const STEPS_MAX: u8 = 4;
/// The number of samples whose maximum the peers compare themselves with.
const PEAK_SAMPLES: usize = 5;

/// Measures the time from the submission of a WAL write until it is durable.
#[derive(Debug, Default)]
pub struct DiskTimer {
    timed: Option<TimedWrite>,
    /// The total time and the number of the writes since the last sample.
    completed: (Duration, u32),
    last_write: Duration,
    /// The durable position, and when it was reached.
    progress: (u64, Duration),
    /// In microseconds, the latest first.
    samples: [u64; PEAK_SAMPLES],
}

#[derive(Debug)]
struct TimedWrite {
    position: u64,
    since: Duration,
    excused_steps: u8,
}

impl DiskTimer {
    /// Records that the WAL is being written up to `position`, which is not durable yet.
    #[inline]
    pub fn submitted(&mut self, position: u64, now: Duration) {
        self.timed.get_or_insert(TimedWrite { position, since: now, excused_steps: 0 });
    }

    /// Returns whether a write is being timed. Further ones are then ignored.
    #[inline]
    #[must_use]
    pub fn is_timing(&self) -> bool {
        self.timed.is_some()
    }

    /// Records that the WAL is durable up to `position`.
    #[inline]
    pub fn durable(&mut self, position: u64, now: Duration) {
        if position > self.progress.0 {
            self.progress = (position, now);
        }
        if let Some(write) = self.timed.take_if(|write| write.position <= position) {
            self.last_write = now.saturating_sub(write.since);
            self.completed = (self.completed.0 + self.last_write, self.completed.1 + 1);
        }
    }

    /// Records that the event loop has worked for this long without looking at the WAL.
    #[inline]
    pub fn worked(&mut self, duration: Duration) {
        let is_excused =
            |it: &&mut TimedWrite| duration > LONG_WORK && it.excused_steps < STEPS_MAX;
        if let Some(write) = self.timed.as_mut().filter(is_excused) {
            write.since += duration;
            write.excused_steps += 1;
        }
    }

    /// Stops timing the current write, which waits for space and not for the disk.
    pub fn cancel(&mut self) {
        self.timed = None;
    }

    /// Whether a write is in flight, or has completed since the last sample.
    pub(super) fn has_news(&self) -> bool {
        self.timed.is_some() || self.completed.1 > 0
    }

    pub(super) fn is_stalled(&self, now: Duration) -> bool {
        self.age(now).min(now.saturating_sub(self.progress.1)) >= STALLED_AFTER
    }

    fn age(&self, now: Duration) -> Duration {
        self.timed.as_ref().map_or(Duration::ZERO, |write| now.saturating_sub(write.since))
    }

    /// Returns the mean latency since the last call and the recent maximum of that, in
    /// microseconds. Neither is zero.
    pub(super) fn take_sample(&mut self, now: Duration) -> Option<(u64, u64)> {
        let ((total, writes), age) = (std::mem::take(&mut self.completed), self.age(now));
        // Without the last write, equally slow disks would differ by the age of their writes.
        let unfinished = (age >= CHECK_INTERVAL).then(|| age.max(self.last_write));
        let latest = (total.checked_div(writes).or(unfinished)?.as_micros() as u64).max(1);
        self.samples.rotate_right(1);
        self.samples[0] = latest;
        Some((latest, self.samples.into_iter().fold(latest, u64::max)))
    }
}
