//! The index of hash field TTLs.
//!
//! Once a hash has had a field TTL, the index keeps the position of its key until the hash is
//! deleted, so that expiring a field can decrement the hash's field count.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::defragment::IndexPosition;

/// Where a pass of defragmentation continues in a [`TtlIndex`].
#[derive(Debug, Default)]
pub(super) struct TtlPosition {
    order: IndexPosition<(u64, u64)>,
    by_hash: IndexPosition<(u64, u64, u64)>,
    keys: IndexPosition<(u64, u64)>,
}

/// Hash fields with a TTL, ordered by deadline.
#[derive(Debug, Default)]
pub(in crate::kv) struct TtlIndex {
    /// Deadline and place of each field.
    order: BTreeSet<(u64, u64)>,
    /// The deadlines by hash: the hash's number, then deadline and place.
    by_hash: BTreeSet<(u64, u64, u64)>,
    /// The number of fields with a TTL in each hash. Several fields may have the same place.
    counts: BTreeMap<u64, u64>,
    /// Each hash and the place of its key. A partition that is being received may briefly hold a
    /// renamed hash under both keys.
    keys: BTreeSet<(u64, u64)>,
}

impl TtlIndex {
    /// Moves the next entries to new allocations. Returns false at the end.
    pub(super) fn defragment(&mut self, position: &mut TtlPosition) -> bool {
        position.order.step(&mut self.order)
            || position.by_hash.step(&mut self.by_hash)
            || position.keys.step(&mut self.keys)
    }

    /// Notes where the key of a hash is.
    pub(in crate::kv) fn note_key(&mut self, hash: u64, place: u64) {
        self.keys.insert((hash, place));
    }

    pub(super) fn forget_key(&mut self, hash: u64) {
        while let Some(place) = self.key_of(hash) {
            self.forget_place(hash, place);
        }
    }

    pub(in crate::kv) fn forget_place(&mut self, hash: u64, place: u64) {
        self.keys.remove(&(hash, place));
    }

    /// Where the key of a hash is; none if the hash is gone.
    pub(in crate::kv) fn key_of(&self, hash: u64) -> Option<u64> {
        self.keys.range((hash, 0)..=(hash, u64::MAX)).next().map(|(_, place)| *place)
    }

    pub(in crate::kv) fn add(&mut self, hash: u64, deadline: u64, place: u64) {
        self.order.insert((deadline, place));
        self.by_hash.insert((hash, deadline, place));
        *self.counts.entry(hash).or_default() += 1;
    }

    /// Decrements a hash's count of fields with a TTL.
    pub(super) fn count_down(&mut self, hash: u64) {
        if let Entry::Occupied(mut count) = self.counts.entry(hash) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Records that no field at `place` expires at `deadline` any longer.
    pub(in crate::kv) fn remove(&mut self, deadline: u64, place: u64) {
        self.order.remove(&(deadline, place));
    }

    /// Records that no field of `hash` at `place` expires at `deadline` any longer.
    pub(super) fn remove_of(&mut self, hash: u64, deadline: u64, place: u64) {
        self.by_hash.remove(&(hash, deadline, place));
    }

    /// Deadline and place of the field that expires first.
    pub(in crate::kv) fn first(&self) -> Option<(u64, u64)> {
        self.order.first().copied()
    }

    /// Whether any field expires in `from..until`.
    pub(in crate::kv) fn any_expires(&self, from: u64, until: u64) -> bool {
        self.order.range((from, 0)..(until.max(from), 0)).next().is_some()
    }

    /// Whether any field of this hash expires in `from..until`.
    pub(in crate::kv) fn expires(&self, hash: u64, from: u64, until: u64) -> bool {
        self.by_hash.range((hash, from, 0)..(hash, until.max(from), 0)).next().is_some()
    }

    /// Whether all `fields` fields of a hash expired before `clock`. Does not iterate over them.
    pub(in crate::kv) fn all_expired(&self, hash: u64, fields: u64, clock: u64) -> bool {
        let mut all = self.by_hash.range((hash, 0, 0)..=(hash, u64::MAX, u64::MAX));
        self.counts.get(&hash) == Some(&fields)
            && all.next_back().is_some_and(|(_, last, _)| *last < clock)
    }

    /// The earliest field deadline of a hash at or after `clock`.
    pub(in crate::kv) fn next_expiry(&self, hash: u64, clock: u64) -> Option<u64> {
        let mut later = self.by_hash.range((hash, clock, 0)..=(hash, u64::MAX, u64::MAX));
        later.next().map(|(_, deadline, _)| *deadline)
    }

    /// Counts the fields of a hash that expired before `clock` and are not removed yet. Visits at
    /// most `most` expired and `most` unexpired fields; returns `most` if both limits are reached.
    pub(in crate::kv) fn count_expired(&self, hash: u64, clock: u64, most: usize) -> u64 {
        let count = |from, until| self.by_hash.range((hash, from, 0)..until).take(most).count();
        let dead = count(0, (hash, clock, 0));
        if dead < most {
            return dead as u64;
        }
        match count(clock, (hash, u64::MAX, u64::MAX)) {
            left if left < most => {
                self.counts.get(&hash).map_or(0, |all| all.saturating_sub(left as u64))
            }
            _ => most as u64,
        }
    }

    /// Frees a small part of a discarded index. Returns whether there was anything to free.
    pub(in crate::kv) fn free_one(&mut self) -> bool {
        let fields = (self.order.pop_first(), self.by_hash.pop_first());
        let hashes = (self.counts.pop_first(), self.keys.pop_first());
        (fields, hashes) != ((None, None), (None, None))
    }

    /// Whether no field has a TTL, and no existing hash has ever had such a field.
    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.order.is_empty()
    }

    /// The number of indexed field places.
    pub(in crate::kv) fn len(&self) -> usize {
        self.by_hash.len()
    }
}
