//! Builds the image of a large hash or collection in steps.
//!
//! Fields are stored in the order of their hashes, and an image has them in the order of their
//! names. So this is a merge sort: the first steps each encode one sorted run, and the others merge
//! the runs.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{read_field, step_fields};
use crate::kv::format::codec::Reader;
use crate::kv::partition::Partition;

/// The fields of a run that are not merged yet. Runs are ordered by their first name.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    first_name: Bytes,
    first_bytes: usize,
    fields: Bytes,
}

impl Run {
    /// Returns `None` if there are no fields.
    fn new(fields: Bytes) -> Option<Self> {
        let mut reader = Reader(&fields);
        let first_name = fields.slice_ref(read_field(&mut reader)?.1);
        let first_bytes = fields.len() - reader.0.len();
        Some(Self { first_name, first_bytes, fields })
    }
}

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
            let Some(Reverse(Run { first_bytes, fields, .. })) = self.runs.pop() else { return };
            self.image.extend_from_slice(&fields[..first_bytes]);
            self.run_bytes -= first_bytes;
            self.runs.extend(Run::new(fields.slice(first_bytes..)).map(Reverse));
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
