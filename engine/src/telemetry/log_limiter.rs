//! Saying once what is wrong with others: whoever does the same thing again and again is counted
//! every time, but does not fill the log.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The same complaint is made again after so long.
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// How many complaints are remembered; then all are forgotten, so that a flood of different ones is
/// bounded as well.
const REMEMBERED: usize = 256;

/// What was said lately, of whom.
#[derive(Debug)]
pub(crate) struct Complaints<K> {
    said: BTreeMap<(K, String), Instant>,
}

impl<K: Ord> Complaints<K> {
    /// Nothing was said yet.
    pub(crate) const fn new() -> Self {
        Self { said: BTreeMap::new() }
    }

    /// Whether this is to be said now.
    pub(crate) fn is_new(&mut self, of: K, what: &str, now: Instant) -> bool {
        let complaint = (of, what.to_owned());
        if self.said.get(&complaint).is_some_and(|said| now < *said + REPEAT_AFTER) {
            return false;
        }
        if self.said.len() >= REMEMBERED {
            self.said.clear();
        }
        self.said.insert(complaint, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_is_said_once_in_a_while() {
        let (mut complaints, start) = (Complaints::new(), Instant::now());
        assert!(complaints.is_new(1, "late", start));
        assert!(!complaints.is_new(1, "late", start + REPEAT_AFTER / 2));
        assert!(complaints.is_new(1, "loud", start));
        assert!(complaints.is_new(2, "late", start));
        assert!(complaints.is_new(1, "late", start + REPEAT_AFTER));
        for number in 0..10_000 {
            complaints.is_new(number, "late", start);
        }
        assert!(complaints.said.len() <= REMEMBERED);
    }
}
