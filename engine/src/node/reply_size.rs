//! Sizes the replies of a reader that has one request in flight.

use std::time::Duration;

use crate::api::admin::SNAPSHOT_PART_BYTES;
use crate::api::cut::REPLY_BYTES_MAX;

/// The time that a reply may take beyond two round trips. Forwarded requests wait behind it.
const TIME_MAX: Duration = Duration::from_millis(10);

/// Doubles while the round trip takes most of a request's time, and halves on a slow link.
#[derive(Debug)]
pub(super) struct ReplySize {
    bytes: usize,
    shortest_time: Duration,
    is_enabled: bool,
}

impl ReplySize {
    pub(super) const fn new() -> Self {
        Self { bytes: SNAPSHOT_PART_BYTES, shortest_time: Duration::MAX, is_enabled: true }
    }

    /// Returns the size to ask for, or `None` for the default.
    pub(super) fn bytes(&self) -> Option<usize> {
        (self.is_enabled && self.bytes > SNAPSHOT_PART_BYTES).then_some(self.bytes)
    }

    pub(super) fn record(&mut self, time: Duration) {
        self.shortest_time = self.shortest_time.min(time);
        let is_fast = time <= 2 * self.shortest_time + TIME_MAX;
        let bytes = if is_fast { 2 * self.bytes } else { self.bytes / 2 };
        self.bytes = bytes.clamp(SNAPSHOT_PART_BYTES, REPLY_BYTES_MAX);
    }

    /// Uses the default from now on. Nodes before release 0.1.3 refuse a request with a size.
    pub(super) fn disable(&mut self) {
        self.is_enabled = false;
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
}
