//! Suppresses repeated log messages, so that a misbehaving peer or client cannot fill the log.
//! Shared by the hosts in this workspace; not a part of the stable API.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The minimum interval between identical messages.
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// Maximum messages remembered. At the limit all are forgotten, which bounds memory.
const MESSAGES_MAX: usize = 256;

/// Recently logged messages, by source.
#[derive(Debug)]
pub struct LogLimiter<K> {
    logged: BTreeMap<(K, String), Instant>,
}

impl<K: Ord> LogLimiter<K> {
    /// Creates an empty limiter.
    #[expect(clippy::new_without_default, reason = "no caller needs it")]
    pub const fn new() -> Self {
        Self { logged: BTreeMap::new() }
    }

    /// Returns whether to log this message now, and records it if so.
    pub fn allow(&mut self, source: K, message: &str, now: Instant) -> bool {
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
