//! Keys that must not expire, because a transaction has checked them and is yet to commit.

use std::collections::{BTreeMap, BTreeSet};

/// The pinned keys of a partition, each with the time at which its transaction sees it.
#[derive(Debug, Default)]
pub(in crate::kv) struct Pins {
    by_key: BTreeMap<Vec<u8>, u64>,
    by_time: BTreeSet<(u64, Vec<u8>)>,
}

impl Pins {
    pub(in crate::kv) fn add(&mut self, key: &[u8], time: u64) {
        self.remove(key);
        self.by_key.insert(key.to_vec(), time);
        self.by_time.insert((time, key.to_vec()));
    }

    pub(in crate::kv) fn remove(&mut self, key: &[u8]) {
        if let Some((key, time)) = self.by_key.remove_entry(key) {
            self.by_time.remove(&(time, key));
        }
    }

    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(in crate::kv) fn time_of(&self, key: &[u8]) -> Option<u64> {
        self.by_key.get(key).copied()
    }

    /// The time up to which expired keys and fields may be removed.
    #[inline]
    pub(in crate::kv) fn limit(&self, now: u64) -> u64 {
        self.by_time.first().map_or(now, |(time, _)| now.min(*time))
    }

    pub(in crate::kv) fn iter(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.by_key.iter().map(|(key, time)| (&key[..], *time))
    }
}
