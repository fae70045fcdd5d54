//! Measures stage latencies with a few clock reads per turn.

use std::time::Instant;

use super::metrics::Stages;

/// The latency samples in progress.
#[derive(Debug)]
pub(crate) struct Timings {
    /// When the shard started.
    pub(crate) begun: Instant,
    /// The WAL position after the last append.
    pub(crate) appended: u64,
    /// The WAL position at the last submission.
    submitted: u64,
    /// The WAL position sampled for write latency, and its submission time.
    writing: Option<(u64, Instant)>,
    /// When the first reply of this turn was ready.
    answering: Option<Instant>,
}

impl Timings {
    pub(crate) const fn new(begun: Instant) -> Self {
        Self { begun, appended: 0, submitted: 0, writing: None, answering: None }
    }

    /// Starts the reply stage, unless it has started.
    pub(crate) fn answering(&mut self) {
        self.answering.get_or_insert_with(Instant::now);
    }

    /// Records that the turn that began at `turn` is submitting its WAL writes and replies. Returns
    /// the time, if it has read the clock.
    pub(crate) fn submitting(&mut self, turn: Instant, stages: &Stages) -> Option<Instant> {
        let appended = self.appended > self.submitted;
        if !appended && self.answering.is_none() {
            return None;
        }
        let now = Instant::now();
        if appended {
            self.submitted = self.appended;
            stages.batch.record(now.saturating_duration_since(turn));
            self.writing.get_or_insert((self.appended, now));
        }
        if let Some(since) = self.answering.take() {
            stages.reply.record(now.saturating_duration_since(since));
        }
        Some(now)
    }

    /// Records that the WAL is durable up to `mark`.
    pub(crate) fn durable(&mut self, mark: u64, now: Instant, stages: &Stages) {
        if let Some((_, since)) = self.writing.take_if(|(place, _)| *place <= mark) {
            stages.wal.record(now.saturating_duration_since(since));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::histogram::{Durations, Histogram};

    fn count(histogram: &Histogram) -> u64 {
        let mut durations = Durations::default();
        histogram.add_to(&mut durations);
        durations.count()
    }

    #[test]
    fn one_write_is_timed_at_a_time_and_quiet_turns_not_at_all() {
        let (stages, now) = (Stages::default(), Instant::now());
        let mut timings = Timings::new(now);
        timings.submitting(now, &stages);
        timings.durable(0, now, &stages);
        assert_eq!((count(&stages.batch), count(&stages.wal), count(&stages.reply)), (0, 0, 0));
        for mark in [5, 7, 7] {
            timings.appended = mark;
            timings.submitting(now, &stages);
        }
        timings.durable(4, now, &stages);
        assert_eq!((count(&stages.batch), count(&stages.wal)), (2, 0));
        timings.durable(7, now, &stages);
        timings.durable(7, now, &stages);
        assert_eq!(count(&stages.wal), 1);
        timings.answering();
        timings.answering();
        timings.submitting(now, &stages);
        assert_eq!((count(&stages.reply), count(&stages.batch)), (1, 2));
    }
}
