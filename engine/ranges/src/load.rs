//! Chooses the key at which to split a range by its load.
//!
//! The median of the recent requests is not enough. If the keys ascend, all later requests are
//! above it, so the split would leave one side idle and the other as busy as before. A key
//! therefore has to divide two samples: the one at the previous search, and the current one.

use std::collections::VecDeque;

use bytes::Bytes;

const RECENT_KEYS_MAX: usize = 128;
/// A smaller sample says too little about the load.
const SAMPLE_KEYS_MIN: usize = 16;
/// Each side of a split gets at least one of this many parts of each sample.
const SPLIT_PARTS: usize = 8;

/// The sampled keys of a replica's requests. Not replicated.
#[derive(Debug, Default)]
pub(crate) struct RecentKeys {
    /// The newest is first.
    keys: VecDeque<Bytes>,
    /// The sorted sample of the previous search.
    earlier: Vec<Bytes>,
    /// The number of keys that were added after that sample.
    added: usize,
}

impl RecentKeys {
    pub(crate) fn add(&mut self, key: Bytes) {
        self.keys.truncate(RECENT_KEYS_MAX - 1);
        self.keys.push_front(key);
        self.added = self.added.saturating_add(1);
    }

    /// Returns the key of the earlier sample that divides the current one most evenly, if any
    /// divides both. So the first search finds none, and must be repeated later.
    pub(crate) fn split_key(&mut self, is_owned: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        // Concurrent requests arrive out of order, so the samples must not be adjacent.
        let newer_half = self.keys.iter().take(self.added / 2);
        let mut current = Vec::from_iter(newer_half.filter(|key| is_owned(key)).cloned());
        if current.len() < SAMPLE_KEYS_MIN {
            return None;
        }
        current.sort_unstable();
        self.earlier.retain(|key| is_owned(key));
        let candidates = self.earlier.iter().filter(|it| smaller_side(&self.earlier, it).is_some());
        let best = candidates.filter_map(|key| Some((smaller_side(&current, key)?, key))).max();
        let best = best.map(|(_, key)| key.clone());
        if best.is_none() {
            (self.earlier, self.added) = (current, 0);
        }
        best
    }
}

/// Returns how many of the sorted keys are on the smaller side of `key`, if those are enough.
fn smaller_side(sorted: &[Bytes], key: &Bytes) -> Option<usize> {
    let below = sorted.partition_point(|other| other < key);
    Some(below.min(sorted.len() - below)).filter(|side| side * SPLIT_PARTS >= sorted.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first split key of a workload, which is searched after every `interval` samples.
    fn search(interval: u32, key_at: impl Fn(u32) -> u32) -> Option<u32> {
        let mut recent = RecentKeys::default();
        let key = (0..20).find_map(|round| {
            for time in round * interval..(round + 1) * interval {
                recent.add(key_at(time).to_be_bytes().to_vec().into());
            }
            recent.split_key(|_| true)
        })?;
        assert_eq!(recent.split_key(|_| true).as_ref(), Some(&key), "a reply can be lost");
        let after_split = recent.split_key(|owned| *owned < key[..]);
        assert!(after_split.is_none_or(|next| next < key));
        Some(u32::from_be_bytes(key[..].try_into().unwrap()))
    }

    #[test]
    fn a_load_that_moves_on_or_has_one_key_is_not_split() {
        for interval in [5, 50, 1000] {
            assert_eq!(search(interval, |time| time), None);
            assert_eq!(search(interval, |time| u32::MAX - time), None);
            assert_eq!(search(interval, |time| time + time * 7 % 16), None);
            assert_eq!(search(interval, |_| 7), None);
        }
    }

    #[test]
    fn a_steady_load_is_split_in_the_middle() {
        for interval in [5, 50, 1000] {
            assert_eq!(search(interval, |time| time % 4), Some(2));
        }
    }

    #[test]
    fn two_ascending_sequences_are_split_apart() {
        const SECOND: u32 = 1 << 20;
        let key = search(1000, |time| if time % 4 == 0 { SECOND + time } else { time });
        assert!(key.is_some_and(|key| key >= SECOND), "{key:?}");
    }
}
