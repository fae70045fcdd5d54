//! Saying once what is wrong with others: whoever does the same thing again and again is counted
//! every time, but does not fill the log.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The same complaint is made again after so long.
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// How many complaints are remembered; then all are forgotten, so that a flood of different ones is
/// bounded as well.
const MESSAGES_MAX: usize = 256;

/// What was said lately, of whom.
#[derive(Debug)]
pub(crate) struct LogLimiter<K> {
    logged: BTreeMap<(K, String), Instant>,
}

impl<K: Ord> LogLimiter<K> {
    /// Nothing was said yet.
    pub(crate) const fn new() -> Self {
        Self { logged: BTreeMap::new() }
    }

    /// Whether this is to be said now.
    pub(crate) fn allow(&mut self, source: K, message: &str, now: Instant) -> bool {
        let key = (source, message.to_owned());
        if self.logged.get(&key).is_some_and(|logged| now < *logged + REPEAT_AFTER) {
            return false;
        }
        if self.logged.len() >= MESSAGES_MAX {
            self.logged.clear();
        }
        self.logged.insert(key, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_is_said_once_in_a_while() {
        let (mut log_limiter, start) = (LogLimiter::new(), Instant::now());
        assert!(log_limiter.allow(1, "late", start));
        assert!(!log_limiter.allow(1, "late", start + REPEAT_AFTER / 2));
        assert!(log_limiter.allow(1, "loud", start));
        assert!(log_limiter.allow(2, "late", start));
        assert!(log_limiter.allow(1, "late", start + REPEAT_AFTER));
        for number in 0..10_000 {
            log_limiter.allow(number, "late", start);
        }
        assert!(log_limiter.logged.len() <= MESSAGES_MAX);
    }
}
