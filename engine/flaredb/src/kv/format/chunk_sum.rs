//! The sum of the hashes of a string's chunks. An edit updates it from the chunks that it touches.
//!
//! Versions in log entries depend on its exact value. Each chunk is hashed with its number as the
//! seed, so the sum also depends on their order.

use std::collections::BTreeSet;
use std::ops::Range;

use super::hash;

const CHUNK_BYTES: usize = 1024;

pub(super) fn of_value(value: &[u8]) -> u64 {
    of_chunks(value, 0..value.len().div_ceil(CHUNK_BYTES))
}

/// Returns the part of the sum for some chunks. Those beyond the value add nothing.
pub(super) fn of_chunks(value: &[u8], numbers: impl Iterator<Item = usize>) -> u64 {
    let hash_of = |number: usize| Some(hash(number as u64, value.chunks(CHUNK_BYTES).nth(number)?));
    numbers.filter_map(hash_of).fold(0, u64::wrapping_add)
}

/// Returns the numbers of the chunks that overlap these ranges of bytes.
pub(super) fn chunks_in(ranges: impl Iterator<Item = Range<usize>>) -> BTreeSet<usize> {
    let ranges = ranges.filter(|range| range.start < range.end);
    ranges.flat_map(|range| range.start / CHUNK_BYTES..range.end.div_ceil(CHUNK_BYTES)).collect()
}
