//! Keeps the ranges that cannot be split or merged from holding up the others.

use std::collections::BTreeMap;

/// The ranges whose last attempt at a split, or at a merge, has failed.
#[derive(Debug, Default)]
pub(super) struct Retries(BTreeMap<u64, Failure>);

#[derive(Clone, Copy, Debug, Default)]
struct Failure {
    at_ms: u64,
    retry_at_ms: u64,
    /// The last delay of [`Retries::back_off`].
    backoff_ms: u64,
}

impl Retries {
    /// Notes a failure, and defers the range by a fixed time.
    pub(super) fn defer(&mut self, range: u64, now_ms: u64, delay_ms: u64) {
        let failure = self.0.entry(range).or_default();
        (failure.at_ms, failure.retry_at_ms) = (now_ms, now_ms + delay_ms);
    }

    /// Notes a failure, and defers the range for twice as long as the last time. Rounds repeat this
    /// call until the record is stored, so it changes no running deferral.
    pub(super) fn back_off(&mut self, range: u64, now_ms: u64, min_ms: u64, max_ms: u64) {
        if !self.is_deferred(range, now_ms) {
            let failure = self.0.entry(range).or_default();
            let backoff_ms = (2 * failure.backoff_ms).clamp(min_ms, max_ms);
            *failure = Failure { at_ms: now_ms, retry_at_ms: now_ms + backoff_ms, backoff_ms };
        }
    }

    pub(super) fn is_deferred(&self, range: u64, now_ms: u64) -> bool {
        self.0.get(&range).is_some_and(|failure| now_ms < failure.retry_at_ms)
    }

    pub(super) fn failed_at_ms(&self, range: u64) -> Option<u64> {
        self.0.get(&range).map(|failure| failure.at_ms)
    }

    pub(super) fn forget(&mut self, range: u64) {
        self.0.remove(&range);
    }

    pub(super) fn retain(&mut self, exists: impl Fn(u64) -> bool) {
        self.0.retain(|range, _| exists(*range));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_doubles_the_delay_once() {
        let (mut retries, mut now_ms) = (Retries::default(), 0);
        for delay_ms in [30, 60, 100, 100] {
            (0..2).for_each(|round| retries.back_off(2, now_ms + round, 30, 100));
            now_ms += delay_ms;
            assert!(retries.is_deferred(2, now_ms - 1) && !retries.is_deferred(2, now_ms));
        }
    }
}
