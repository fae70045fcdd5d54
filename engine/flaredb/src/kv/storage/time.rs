//! The group clock: a monotonic clock driven by the timestamps of log entries.
//!
//! A timestamp slightly in the past is ignored. One far in the past means that some node's clock is
//! or was wrong. Waiting for timestamps to catch up would suspend expiry: for a year, if a leader's
//! clock was briefly a year ahead. Instead the group clock keeps running at an offset from the
//! timestamps until they agree with it again.

/// If two clocks differ by more than this many milliseconds, one of them is wrong.
pub(in crate::kv) const STEP_MS: u64 = 60_000;

/// The clock of one group, in milliseconds since 1970 where no clock was ever wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::kv) struct GroupClock {
    pub(in crate::kv) now: u64,
    /// How far the group is ahead of its stamps.
    pub(in crate::kv) ahead: u64,
}

impl GroupClock {
    /// Moves on to the stamp of an entry.
    pub(in crate::kv) fn advance(&mut self, stamp: u64) {
        self.ahead = self.ahead_of(stamp);
        self.now = self.now.max(stamp.saturating_add(self.ahead));
    }

    /// Converts a stamp to group time.
    pub(in crate::kv) fn at(&self, stamp: u64) -> u64 {
        stamp.saturating_add(self.ahead_of(stamp))
    }

    /// A stamp that lags more than earlier ones comes from yet another clock, and the group waits
    /// for it. Adopting its lag would make the group clock jump at the next stamp of the others.
    fn ahead_of(&self, stamp: u64) -> u64 {
        match self.now.saturating_sub(stamp) {
            0..=STEP_MS => 0,
            lacks if self.ahead == 0 => lacks,
            _ => self.ahead,
        }
    }

    /// Converts a client's Unix time to group time. `date_of` is the inverse.
    pub(in crate::kv) fn time_of(&self, unix_ms: u64) -> u64 {
        unix_ms.saturating_add(self.ahead)
    }

    pub(in crate::kv) fn date_of(&self, at: u64) -> u64 {
        at.saturating_sub(self.ahead)
    }
}

/// The later one of the latest stamp and the clock, unless the clock was set back by so much that
/// the stamp was wrong.
pub(crate) fn later(latest: u64, clock: u64) -> u64 {
    if latest > clock.saturating_add(STEP_MS) { clock } else { latest.max(clock) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const YEAR: u64 = 31_536_000_000;

    fn after(stamps: impl IntoIterator<Item = u64>) -> GroupClock {
        let mut clock = GroupClock::default();
        stamps.into_iter().for_each(|stamp| clock.advance(stamp));
        clock
    }

    #[test]
    fn a_clock_that_is_a_little_behind_changes_nothing() {
        let clock = after([NOW, NOW - STEP_MS]);
        assert_eq!(clock, GroupClock { now: NOW, ahead: 0 });
        assert_eq!(clock.at(NOW - 5), NOW - 5);
    }

    #[test]
    fn time_goes_on_after_a_clock_that_was_a_year_ahead() {
        let clock = after([NOW, NOW + YEAR, NOW + 1, NOW + 5000]);
        assert_eq!(clock.now, NOW + YEAR + 4999);
        assert_eq!(clock.at(NOW + 5001), clock.now + 1);
        assert_eq!(clock.date_of(clock.time_of(7)), 7);
    }

    #[test]
    fn time_goes_on_with_a_clock_that_begins_in_1970_and_does_not_leap_after_it() {
        let mut clock = after([NOW, 1000, 3000]);
        assert_eq!(clock.now, NOW + 2000);
        clock.advance(NOW + 3000);
        assert_eq!((clock.now, clock.ahead), (NOW + 3000, 0));
        // Nor if another clock was wrong before.
        let clock = after([NOW, NOW + 70_000, NOW + 1000, 1000, NOW + 4000]);
        assert_eq!(clock.now, NOW + 73_000);
    }

    #[test]
    fn leaders_that_disagree_do_not_drive_it_on() {
        for apart in [150_000, YEAR] {
            let clock = after((0..100).map(|ms| NOW + ms + ms % 2 * apart));
            assert!(clock.now <= NOW + apart + 200, "{clock:?}");
            let clock = after(
                [NOW + YEAR].into_iter().chain((0..100).map(|ms| NOW + ms + ms % 2 * 150_000)),
            );
            assert!(clock.now <= NOW + YEAR + 150_200, "{clock:?}");
        }
    }

    #[test]
    fn stamps_follow_a_clock_only_if_it_is_set_back_by_much() {
        assert_eq!(later(NOW + 5, NOW), NOW + 5);
        assert_eq!(later(NOW, NOW + 5), NOW + 5);
        assert_eq!(later(NOW + YEAR, NOW), NOW);
    }
}
