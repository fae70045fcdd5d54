//! The new fields of a large value that are not yet in the index of [fields](super::fields).
//!
//! They arrive in the order of their names, in which each insertion into the index would miss the
//! CPU cache. So their places are collected in buckets, each for one narrow range of the index.

use crate::kv::format::hash::PLACE_BITS;

/// A value gets one bucket for this many encoded bytes.
const BYTES_PER_BUCKET: usize = 16 << 10;
/// The ends of all buckets must fit in the cache too.
const BUCKETS_MAX: usize = 1024;

#[derive(Debug)]
pub(in crate::kv) struct IndexBacklog {
    buckets: Vec<Vec<u64>>,
    len: usize,
}

impl IndexBacklog {
    /// Returns `None` if a value of this encoded size is too small to need one.
    pub(in crate::kv) fn for_bytes(bytes: usize) -> Option<Self> {
        let count = (bytes / BYTES_PER_BUCKET).min(BUCKETS_MAX);
        (count > 0).then(|| Self { buckets: vec![Vec::new(); count], len: 0 })
    }

    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds a place. All of them must be added before the first is removed.
    pub(super) fn push(&mut self, place: u64) {
        let bucket = (place * self.buckets.len() as u64) >> PLACE_BITS;
        self.buckets[bucket as usize].push(place);
        self.len += 1;
    }

    /// Removes a place from the highest bucket that has one.
    pub(super) fn pop(&mut self) -> Option<u64> {
        while self.buckets.last()?.is_empty() {
            self.buckets.pop();
        }
        self.len -= 1;
        self.buckets.last_mut()?.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::format::hash::place;

    #[test]
    fn each_range_of_the_index_is_visited_once() {
        let mut backlog = IndexBacklog::for_bytes(16 * BYTES_PER_BUCKET).unwrap();
        let places = (0..1000u32).map(|n| place(1, &n.to_le_bytes()));
        let mut pushed = Vec::from_iter(places.chain([0, (1 << PLACE_BITS) - 1]));
        pushed.iter().for_each(|place| backlog.push(*place));
        let mut popped = Vec::from_iter(std::iter::from_fn(|| backlog.pop()));
        assert!(backlog.is_empty());
        assert_eq!(popped.chunk_by(|a, b| (a ^ b) >> (PLACE_BITS - 4) == 0).count(), 16);
        pushed.sort_unstable();
        popped.sort_unstable();
        assert_eq!(popped, pushed);
    }
}
