//! Node-wide counter totals and their rates.

use std::time::{Duration, Instant};

use crate::state::error_stats::ErrorTotals;

/// Rates are taken over at least this long.
const RATE_WINDOW_MIN: Duration = Duration::from_millis(500);

/// Totals whose growth is shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) commands: u64,
    pub(crate) wal_writes: u64,
    pub(crate) wal_entries: u64,
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    pub(crate) connections: u64,
    pub(crate) errors: ErrorTotals,
    pub(crate) redirects: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
}

impl Totals {
    /// The increase since `earlier`.
    pub(crate) fn since(self, earlier: Self) -> Self {
        self.map(earlier, u64::saturating_sub)
    }

    fn map(self, other: Self, f: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            commands: f(self.commands, other.commands),
            wal_writes: f(self.wal_writes, other.wal_writes),
            wal_entries: f(self.wal_entries, other.wal_entries),
            bytes_in: f(self.bytes_in, other.bytes_in),
            bytes_out: f(self.bytes_out, other.bytes_out),
            connections: f(self.connections, other.connections),
            errors: std::array::from_fn(|code| f(self.errors[code], other.errors[code])),
            redirects: f(self.redirects, other.redirects),
            hits: f(self.hits, other.hits),
            misses: f(self.misses, other.misses),
        }
    }
}

/// The totals of two moments gone by.
#[derive(Debug)]
pub(crate) struct Rates {
    earlier: (Instant, Totals),
    last: (Instant, Totals),
}

impl Rates {
    pub(crate) fn new(start: Instant) -> Self {
        Self { earlier: (start, Totals::default()), last: (start, Totals::default()) }
    }

    pub(crate) fn note(&mut self, totals: Totals, now: Instant) {
        self.earlier = self.last;
        self.last = (now, totals);
    }

    /// The growth per second since the last moment that is long enough ago.
    pub(crate) fn until(&self, totals: Totals, now: Instant) -> Totals {
        let since = |at: Instant| now.saturating_duration_since(at);
        let recent = since(self.last.0) < RATE_WINDOW_MIN;
        let (at, before) = if recent { self.earlier } else { self.last };
        let millis = since(at).max(RATE_WINDOW_MIN).as_millis() as u64;
        totals.map(before, |now, then| now.saturating_sub(then) * 1000 / millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_growth_over_time() {
        let start = Instant::now();
        let mut rates = Rates::new(start);
        let of = |commands| Totals { commands, ..Totals::default() };
        let at = |millis| start + Duration::from_millis(millis);
        assert_eq!(rates.until(of(100), at(0)).commands, 200);
        assert_eq!(rates.until(of(1000), at(2000)).commands, 500);
        rates.note(of(1000), at(2000));
        // Too soon after the last note: since the one before.
        assert_eq!(rates.until(of(2100), at(2100)).commands, 1000);
        assert_eq!(rates.until(of(4000), at(5000)).commands, 1000);
    }
}
