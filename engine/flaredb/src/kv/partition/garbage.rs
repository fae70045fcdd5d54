//! Frees the tables of a flushed partition in small steps, and counts their memory until then.
//!
//! Each entry takes a step, and the engine takes further ones between entries. None of this is
//! replicated.

use std::collections::BTreeSet;

use super::Partition;
use super::tracker::Tracker;
use crate::kv::storage::segment::Segment;
use crate::kv::storage::ttl_index::TtlIndex;

/// A step frees one segment, and this many entries of each kind of index.
pub(in crate::kv) const INDEX_FREED_PER_STEP: usize = 256;

/// The remains of cleared tables.
#[derive(Debug, Default)]
pub(in crate::kv) struct Garbage {
    segments: Vec<Segment>,
    indexes: Vec<BTreeSet<(u64, u64)>>,
    ttl_indexes: Vec<TtlIndex>,
    /// The average memory of a segment with its records, in bytes.
    segment_bytes: usize,
}

impl Garbage {
    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.indexes.is_empty() && self.ttl_indexes.is_empty()
    }

    #[cfg(test)]
    pub(in crate::kv) fn indexes(&self) -> &[BTreeSet<(u64, u64)>] {
        &self.indexes
    }

    #[cfg(test)]
    pub(in crate::kv) fn ttl_indexes(&self) -> &[TtlIndex] {
        &self.ttl_indexes
    }

    pub(in crate::kv) fn free_step(&mut self) {
        self.segments.pop();
        for _ in 0..INDEX_FREED_PER_STEP {
            if self.indexes.is_empty() && self.ttl_indexes.is_empty() {
                return;
            }
            if self.indexes.last_mut().is_some_and(|index| index.pop_first().is_none()) {
                self.indexes.pop();
            }
            if self.ttl_indexes.last_mut().is_some_and(|ttl_index| !ttl_index.free_one()) {
                self.ttl_indexes.pop();
            }
        }
    }
}

impl Partition {
    /// Removes all keys.
    pub(in crate::kv) fn clear(&mut self) {
        let bytes = self.garbage_memory() + self.table_memory();
        self.track(Tracker::cleared);
        let segments = [self.table.take(), self.fields.table.take()];
        self.discard(segments);
        self.garbage.segment_bytes = bytes / self.garbage_segments().max(1);
        self.slot_sizes.fill(0);
        self.database_sizes = Default::default();
        (self.record_bytes, self.unowned) = (0, 0);
    }

    /// Adds the segments of both tables, and the indexes, to the garbage.
    fn discard(&mut self, segments: [Vec<Segment>; 2]) {
        self.garbage.segments.extend(segments.into_iter().flatten());
        self.garbage.indexes.push(std::mem::take(&mut self.deadlines));
        self.garbage.indexes.push(self.fields.take_index());
        self.garbage.ttl_indexes.push(std::mem::take(&mut self.fields.ttl_index));
    }

    /// Includes those that a snapshot in progress frees as it copies them.
    pub(in crate::kv) fn garbage_segments(&self) -> usize {
        let pinned = self.table.detached_segments() + self.fields.table.detached_segments();
        self.garbage.segments.len() + pinned
    }

    /// Estimates the memory of cleared tables, in bytes.
    pub(in crate::kv) fn garbage_memory(&self) -> usize {
        self.garbage_segments() * self.garbage.segment_bytes
    }

    /// Takes a step, and frees some fields of deleted hashes. The latter is a replicated change.
    #[inline(always)]
    pub(in crate::kv) fn free_garbage(&mut self) {
        self.fields.free_some();
        if !self.garbage.is_empty() {
            self.garbage.free_step();
        }
    }

    /// Frees a part of a retired partition. Returns whether more remains.
    pub(in crate::kv) fn free_some(&mut self) -> bool {
        self.snapshot_writer = None;
        let segments = [self.table.take_all(), self.fields.table.take_all()];
        self.discard(segments);
        self.free_garbage();
        !self.garbage.is_empty()
    }
}
