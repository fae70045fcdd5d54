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

/// Decides when a shard yields.
#[derive(Debug)]
pub(crate) struct YieldPolicy {
    not_before: Instant,
}

impl YieldPolicy {
    pub(crate) fn new(now: Instant) -> Self {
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
