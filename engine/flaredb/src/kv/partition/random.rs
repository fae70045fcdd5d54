//! Random sampling of hash fields, seeded by the query.
//!
//! Small hashes are sampled uniformly. For a large hash only a window of fields after a random
//! position is examined, since a full pass would stall the shard.

use std::ops::ControlFlow;

use crate::kv::format::hash::{PLACE_BITS, hash};
use crate::kv::format::record::{Head, Record};
use crate::kv::storage::fields::Fields;

/// A hash with more fields than this counts as large.
const FIELDS_MIXED_MAX: u64 = 10_000;
/// The number of adjacent fields of a large hash that are fetched together.
const NEIGHBOURS: usize = 64;

/// The most expired fields that are skipped. Very many may still be awaiting removal.
const DEAD_MAX: usize = 100_000;

/// The hash that fields are sampled from.
pub(super) struct Sampler<'a> {
    fields: &'a Fields,
    head: Head,
    /// All fields, unless the hash is large.
    all: Vec<&'a Record>,
    /// For a large hash, adjacent fields to sample from until they are used up. Searching again for
    /// each sample would delay other clients.
    near: Vec<&'a Record>,
    seed: u64,
    /// Fields that had expired by this time are not sampled.
    clock: u64,
    /// How many more expired fields may be skipped.
    patience: usize,
    drawn: u64,
}

impl<'a> Sampler<'a> {
    pub(in crate::kv) fn new(fields: &'a Fields, head: Head, seed: u64, clock: u64) -> Self {
        let all = if head.fields > FIELDS_MIXED_MAX {
            Vec::new()
        } else {
            fields.of(head.hash).filter(|record| record.lives_at(clock)).collect()
        };
        Self { fields, head, all, near: Vec::new(), seed, clock, patience: DEAD_MAX, drawn: 0 }
    }

    fn number(&mut self) -> u64 {
        self.drawn += 1;
        hash(self.seed, &self.drawn.to_le_bytes())
    }

    /// Returns `count` fields starting at a random place, wrapping around at the end.
    fn behind(&mut self, count: usize) -> Vec<&'a Record> {
        let from = self.number() >> (64 - PLACE_BITS);
        let (mut found, mut enough) = (Vec::<&Record>::new(), count == 0);
        for start in [from, 0] {
            if enough {
                break;
            }
            self.fields.page(self.head.hash, start, usize::MAX, |record| {
                // Stop after one full cycle.
                enough |= found.first().is_some_and(|first| std::ptr::eq(*first, record));
                if !enough && record.lives_at(self.clock) {
                    found.push(record);
                    enough = found.len() == count;
                } else if !enough {
                    self.patience = self.patience.saturating_sub(1);
                    enough = self.patience == 0;
                }
                if enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
        }
        found
    }

    /// Samples one field. Repeated calls may return the same field.
    pub(in crate::kv) fn one(&mut self) -> Option<&'a Record> {
        let number = self.number() as usize;
        if !self.all.is_empty() {
            return Some(self.all[number % self.all.len()]);
        }
        if self.near.is_empty() {
            self.near = self.behind(NEIGHBOURS);
        }
        let left = self.near.len();
        (left > 0).then(|| self.near.swap_remove(number % left))
    }

    /// Returns `count` distinct fields, or all fields if there are fewer.
    pub(in crate::kv) fn different(&mut self, count: usize) -> Vec<&'a Record> {
        if self.all.is_empty() {
            return self.behind(count.min(self.head.fields as usize));
        }
        // There are fewer fields than the head counts while expired ones await removal.
        let count = count.min(self.all.len());
        for place in 0..count {
            let other = place + self.number() as usize % (self.all.len() - place);
            self.all.swap(place, other);
        }
        self.all.truncate(count);
        std::mem::take(&mut self.all)
    }
}
