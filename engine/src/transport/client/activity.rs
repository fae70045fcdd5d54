//! Whether a client has the shard to itself.

use std::time::{Duration, Instant};

/// Who has asked for nothing for so long is not there: others need not leave it room.
const GONE: Duration = Duration::from_millis(100);

/// When a connection has last asked for something, and when any other has.
#[derive(Debug)]
pub(super) struct Recent {
    latest: u64,
    latest_at: Instant,
    others_at: Instant,
}

impl Recent {
    pub(super) fn new(now: Instant) -> Self {
        Self { latest: 0, latest_at: now, others_at: now }
    }

    /// A connection asks for something.
    pub(super) fn note(&mut self, key: u64, now: Instant) {
        if key != self.latest {
            self.others_at = self.latest_at;
            self.latest = key;
        }
        self.latest_at = now;
    }

    /// Whether no other connection has asked for anything of late.
    pub(super) fn is_alone(&self, key: u64, now: Instant) -> bool {
        let others_at = if key == self.latest { self.others_at } else { self.latest_at };
        now.saturating_duration_since(others_at) > GONE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks_one_thing_at_a_time_is_there_in_between() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut recent = Recent::new(start);
        assert!(!recent.is_alone(1, at(100)));
        for millis in [110, 120, 130] {
            recent.note(1, at(millis));
        }
        assert!(recent.is_alone(1, at(131)));
        recent.note(2, at(140));
        assert!(!recent.is_alone(1, at(150)) && !recent.is_alone(2, at(150)));
        recent.note(1, at(200));
        assert!(!recent.is_alone(1, at(240)));
        recent.note(1, at(241));
        assert!(recent.is_alone(1, at(241)), "the other has asked for nothing since");
        assert!(!recent.is_alone(2, at(241)));
    }
}
