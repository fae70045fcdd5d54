//! Detects whether a client is the only active one on its shard.

use std::time::{Duration, Instant};

/// A client without requests for this long counts as idle.
const IDLE_AFTER: Duration = Duration::from_millis(100);

/// The last request times of the most recently active connection and of all others.
#[derive(Debug)]
pub(super) struct Activity {
    latest: u64,
    latest_at: Instant,
    others_at: Instant,
}

impl Activity {
    pub(super) fn new(now: Instant) -> Self {
        Self { latest: 0, latest_at: now, others_at: now }
    }

    /// Records a request from a connection.
    pub(super) fn note(&mut self, key: u64, now: Instant) {
        if key != self.latest {
            self.others_at = self.latest_at;
            self.latest = key;
        }
        self.latest_at = now;
    }

    /// Whether all other connections are idle.
    pub(super) fn is_alone(&self, key: u64, now: Instant) -> bool {
        let others_at = if key == self.latest { self.others_at } else { self.latest_at };
        now > others_at + IDLE_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks_one_thing_at_a_time_is_there_in_between() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut activity = Activity::new(start);
        assert!(!activity.is_alone(1, at(100)));
        for millis in [110, 120, 130] {
            activity.note(1, at(millis));
        }
        assert!(activity.is_alone(1, at(131)));
        activity.note(2, at(140));
        assert!(!activity.is_alone(1, at(150)) && !activity.is_alone(2, at(150)));
        activity.note(1, at(200));
        assert!(!activity.is_alone(1, at(240)));
        activity.note(1, at(241));
        assert!(activity.is_alone(1, at(241)), "the other has asked for nothing since");
        assert!(!activity.is_alone(2, at(241)));
    }
}
