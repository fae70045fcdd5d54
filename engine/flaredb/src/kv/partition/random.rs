//! Random sampling of hash fields, seeded by the query.
//!
//! Small hashes are sampled uniformly. For a large hash only a window of fields after a random
//! position is examined, since a full pass would stall the shard.

use std::ops::ControlFlow;

use crate::kv::format::hash::{PLACE_BITS, hash};
use crate::kv::format::record::{Head, Record};
use crate::kv::storage::fields::Fields;

/// A hash of more fields is large.
const FIELDS_MIXED_MAX: u64 = 10_000;
/// Fields of a large hash that are looked at together.
const NEIGHBOURS: usize = 64;

/// So many dead fields are passed over at most: a great many may not be buried yet.
const DEAD_MAX: usize = 100_000;

/// The hash that fields are sampled from.
pub(super) struct Sampler<'a> {
    fields: &'a Fields,
    head: Head,
    /// All fields, unless the hash is large.
    all: Vec<&'a Record>,
    /// Of a large one some that lie together, to draw from until there are none left: to look for
    /// others each time would hold up everybody else.
    near: Vec<&'a Record>,
    seed: u64,
    /// What was dead by then is not drawn.
    clock: u64,
    /// How many more of those are passed over.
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

    /// So many fields from a random place on, and on from the first when the last was passed.
    fn behind(&mut self, count: usize) -> Vec<&'a Record> {
        let from = self.number() >> (64 - PLACE_BITS);
        let (mut found, mut enough) = (Vec::<&Record>::new(), count == 0);
        for start in [from, 0] {
            if enough {
                break;
            }
            self.fields.page(self.head.hash, start, usize::MAX, |record| {
                // Once around all of them.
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

    /// One field, again and again; the same may come twice.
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

    /// So many different fields, or all if there are no more.
    pub(in crate::kv) fn different(&mut self, count: usize) -> Vec<&'a Record> {
        if self.all.is_empty() {
            return self.behind(count.min(self.head.fields as usize));
        }
        // Fewer than the head says while dead ones are not buried.
        let count = count.min(self.all.len());
        for place in 0..count {
            let other = place + self.number() as usize % (self.all.len() - place);
            self.all.swap(place, other);
        }
        self.all.truncate(count);
        std::mem::take(&mut self.all)
    }
}
