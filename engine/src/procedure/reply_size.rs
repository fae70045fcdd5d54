//! Sizes the replies of a reader that has one request in flight.

use std::time::Duration;

use crate::api::admin::SNAPSHOT_PART_BYTES;
use crate::api::cut::REPLY_BYTES_MAX;

/// The time that a reply may take beyond two round trips. Other large replies wait behind it.
const TIME_MAX: Duration = Duration::from_millis(10);
/// The requests that use the default size after a failure.
const PAUSE_REQUESTS: u32 = 64;

/// Doubles while the round trip takes most of a request's time, and halves on a slow link.
#[derive(Debug)]
pub(super) struct ReplySize {
    bytes: usize,
    shortest_time: Duration,
    /// The requests until the size may grow again.
    paused_for: u32,
}

impl ReplySize {
    pub(super) const fn new() -> Self {
        Self { bytes: SNAPSHOT_PART_BYTES, shortest_time: Duration::MAX, paused_for: 0 }
    }

    /// Returns the size to ask for, or `None` for the default.
    pub(super) fn bytes(&self) -> Option<usize> {
        (self.bytes > SNAPSHOT_PART_BYTES).then_some(self.bytes)
    }

    pub(super) fn record(&mut self, time: Duration) {
        if self.paused_for > 0 {
            self.paused_for -= 1;
            return;
        }
        // A delay at the smallest size is a queue of others, which each request has to pass.
        self.shortest_time = self.bytes().map_or(time, |_| self.shortest_time.min(time));
        let is_fast = time <= 2 * self.shortest_time + TIME_MAX;
        let bytes = if is_fast { 2 * self.bytes } else { self.bytes / 2 };
        self.bytes = bytes.clamp(SNAPSHOT_PART_BYTES, REPLY_BYTES_MAX);
    }

    /// Uses the default for a while. Call it when a request with a size fails, since large
    /// replies are the first to be dropped.
    pub(super) fn disable(&mut self) {
        (self.bytes, self.paused_for) = (SNAPSHOT_PART_BYTES, PAUSE_REQUESTS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_follows_the_delay_and_the_bandwidth() {
        let largest = |rtt_ms: usize, bytes_per_ms: usize| {
            let mut size = ReplySize::new();
            let request = |_| {
                let bytes = size.bytes().unwrap_or(SNAPSHOT_PART_BYTES);
                size.record(Duration::from_millis((rtt_ms + bytes / bytes_per_ms) as u64));
                bytes
            };
            (0..20).map(request).max().unwrap()
        };
        assert_eq!([largest(50, 125_000), largest(1, 12_500)], [REPLY_BYTES_MAX, 512 << 10]);
    }

    #[test]
    fn the_size_recovers_from_a_failure_and_from_a_lasting_delay() {
        let after = |size: &mut ReplySize, requests: u32, millis: u64| {
            (0..requests).for_each(|_| size.record(Duration::from_millis(millis)));
            size.bytes()
        };
        let mut size = ReplySize::new();
        size.disable();
        assert_eq!(after(&mut size, PAUSE_REQUESTS, 1), None);
        assert_eq!(after(&mut size, 6, 1), Some(REPLY_BYTES_MAX));
        assert_eq!(after(&mut size, 6, 2000), None);
        assert_eq!(after(&mut size, 6, 2000), Some(REPLY_BYTES_MAX));
    }
}
