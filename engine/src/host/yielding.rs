//! A shard without a processor of its own lets others run when it has sent something.
//!
//! Those are often whom it has sent it to. If it went on at once it would find one more request,
//! and spend a turn and a frame for each peer on it; afterwards it finds many. Where nobody else
//! wants the processor this costs two system calls.

use std::time::{Duration, Instant};

use super::Host;

/// With fewer requests under way there is nothing to gather.
const REQUESTS_MIN: usize = 4;
/// Who keeps the processor for so long does work of its own, and would after every turn.
const AWAY_MAX: Duration = Duration::from_millis(2);
/// Then the shard does not give way for so many times as long,
const PAUSE_TIMES: u32 = 20;
/// but no longer than this: the whole machine may have stood still.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// When a shard gives way.
#[derive(Debug)]
pub(crate) struct YieldPolicy {
    not_before: Instant,
}

impl YieldPolicy {
    pub(crate) fn new(now: Instant) -> Self {
        Self { not_before: now }
    }

    /// Whether to give way, with so many requests of clients under way.
    fn is_due(&self, requests: usize, now: Instant) -> bool {
        requests >= REQUESTS_MIN && now >= self.not_before
    }

    /// It gave way, and for so long.
    fn note(&mut self, left: Instant, away: Duration) {
        if away > AWAY_MAX {
            self.not_before = left + away + (away * PAUSE_TIMES).min(PAUSE_MAX);
        }
    }
}

impl Host {
    /// At the end of a turn: submits what that has queued, and lets run who waits for this
    /// processor.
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
