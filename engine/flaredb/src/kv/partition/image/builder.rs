//! Builds the image of a large hash or collection in steps.
//!
//! Fields are stored in the order of their hashes, and an image has them in the order of their
//! names. So this is a merge sort: the first steps each encode one sorted run, and the others merge
//! the runs.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::{ControlFlow, Range};

use super::{read_field, sort_prefix, step_fields};
use crate::kv::format::codec::Reader;
use crate::kv::partition::Partition;

/// Sorted, encoded fields. Runs are ordered by the name of their current field.
#[derive(Debug)]
struct Run {
    /// The [`sort_prefix`] of that name, which decides most comparisons.
    prefix: u128,
    /// The position of the first field that is not merged yet.
    current: Range<usize>,
    fields: Box<[u8]>,
}

impl Run {
    /// Returns `None` if there are no fields.
    fn new(fields: Box<[u8]>) -> Option<Self> {
        let mut run = Self { prefix: 0, current: 0..0, fields };
        run.advance().then_some(run)
    }

    /// Moves to the next field. Returns false at the end.
    fn advance(&mut self) -> bool {
        let mut reader = Reader(&self.fields[self.current.end..]);
        let Some((_, name, _)) = read_field(&mut reader) else { return false };
        self.prefix = sort_prefix(name);
        self.current = self.current.end..self.fields.len() - reader.0.len();
        true
    }

    fn field(&self) -> &[u8] {
        &self.fields[self.current.clone()]
    }

    fn name(&self) -> Option<&[u8]> {
        let mut reader = Reader(self.field());
        reader.varint()?;
        reader.bytes()
    }
}

impl Ord for Run {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.prefix.cmp(&other.prefix).then_with(|| self.name().cmp(&other.name()))
    }
}

impl PartialOrd for Run {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Run {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Run {}

/// Computes [`Partition::image`] at the group clock. The key and the clock must not change.
#[derive(Debug)]
pub(in crate::kv) struct ImageBuilder {
    hash: u64,
    /// The place at which the next run starts.
    next: Option<u64>,
    runs: BinaryHeap<Reverse<Run>>,
    run_bytes: usize,
    image: Vec<u8>,
    /// The bytes that count against the limit. `None` once they have exceeded it.
    counted_bytes: Option<usize>,
}

impl ImageBuilder {
    /// Returns `None` unless the key has fields or pages.
    pub(in crate::kv) fn new(partition: &Partition, key: &[u8]) -> Option<Self> {
        let record = partition.live_record(key)?;
        let hash = record.head().filter(|head| head.fields > 0)?.hash;
        let image = partition.image_of(record, b"", std::iter::empty(), 0, usize::MAX)?;
        let counted_bytes = Some(image.len());
        Some(Self {
            hash,
            next: Some(0),
            runs: BinaryHeap::new(),
            run_bytes: 0,
            image,
            counted_bytes,
        })
    }

    /// Takes a step. Returns whether the image is complete, or exceeds `bytes_max`.
    pub(in crate::kv) fn step(&mut self, partition: &Partition, bytes_max: usize) -> bool {
        match self.next {
            Some(from) => self.counted_bytes = self.add_run(partition, from, bytes_max),
            None => self.merge_some(),
        }
        self.counted_bytes.is_none() || self.next.is_none() && self.runs.is_empty()
    }

    /// Returns the new value of `counted_bytes`.
    fn add_run(&mut self, partition: &Partition, from: u64, bytes_max: usize) -> Option<usize> {
        let (mut records, mut run, before) = (Vec::new(), Vec::new(), self.counted_bytes?);
        partition.fields.prefetch_page(self.hash, from, step_fields());
        self.next = partition.fields.page(self.hash, from, step_fields(), |record| {
            records.push(record);
            ControlFlow::Continue(())
        });
        let live = records.into_iter().filter(|record| record.lives_at(partition.clock.now));
        let added =
            partition.append_image_fields(live, 0, bytes_max.saturating_sub(before), &mut run)?;
        self.run_bytes += run.len();
        self.runs.extend(Run::new(run.into()).map(Reverse));
        Some(before + added)
    }

    fn merge_some(&mut self) {
        self.image.reserve_exact(self.run_bytes);
        for _ in 0..step_fields() {
            let Some(mut first) = self.runs.peek_mut() else { return };
            self.image.extend_from_slice(first.0.field());
            self.run_bytes -= first.0.field().len();
            if !first.0.advance() {
                PeekMut::pop(first);
            }
        }
    }

    /// A lower bound on the size of the image. `None` if it has exceeded the limit.
    pub(in crate::kv) fn counted_bytes(&self) -> Option<usize> {
        self.counted_bytes
    }

    /// Returns the image, unless it exceeds `bytes_max`, which may be lower than in the steps.
    pub(in crate::kv) fn finish(self, bytes_max: usize) -> Option<Vec<u8>> {
        (self.counted_bytes? <= bytes_max).then_some(self.image)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::format::entry::{Life, hash_set_for};

    #[test]
    fn names_with_the_same_prefix_are_merged_in_order() {
        let mut partition = Partition::scratch(1, 1);
        let long = (0..2 * step_fields()).map(|n| format!("a prefix of over 16 bytes {n}"));
        for name in long.chain((0..20).map(|length| "\0".repeat(length))) {
            let pair = [name.as_bytes(), &b"v"[..]].into_iter();
            let entry = hash_set_for(1, b"h", pair, Life::Forever, None);
            partition.write_speculatively(&entry, &mut Vec::new());
        }
        let mut builder = ImageBuilder::new(&partition, b"h").unwrap();
        assert_eq!((1..10).find(|_| builder.step(&partition, usize::MAX)), Some(6));
        assert_eq!(builder.finish(usize::MAX), partition.image(b"h", 1, 0, usize::MAX));
    }

    #[test]
    fn the_image_and_its_limit_are_those_of_one_step() {
        let mut partition = Partition::scratch(1, 1);
        for n in 0..3 * step_fields() {
            let (name, life) =
                (format!("{n:04}"), [Life::Forever, Life::In(5), Life::In(500)][n % 3]);
            let entry = hash_set_for(1, b"h", [name.as_bytes(), &b"v"[..]].into_iter(), life, None);
            partition.write_speculatively(&entry, &mut Vec::new());
        }
        partition.clock.now = 100;
        let counted = 2 + 2 * step_fields() * (4 + 1 + 3);
        for (bytes_max, steps) in [(0, 1), (counted - 1, 3), (counted, 5)] {
            let mut builder = ImageBuilder::new(&partition, b"h").unwrap();
            assert_eq!((1..10).find(|_| builder.step(&partition, bytes_max)), Some(steps));
            assert_eq!(builder.finish(bytes_max), partition.image(b"h", 100, 0, bytes_max));
        }
    }
}
