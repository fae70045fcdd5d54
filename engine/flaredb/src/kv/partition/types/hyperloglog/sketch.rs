//! The header and the dense encoding of a HyperLogLog, its hash function and its estimator.
//!
//! The header is `HYLL`, the encoding (0 dense, 1 sparse), three unused bytes, and the cached
//! cardinality (8 bytes, little-endian), which is invalid if its top bit is set. The dense encoding
//! packs 6-bit registers from the lowest bit of each byte on.

use super::sparse;
use crate::kv::partition::types::{Error, Result};

const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
/// The bits of a hash in which trailing zeros are counted.
const PATTERN_BITS: usize = 64 - INDEX_BITS as usize;

const HEADER_BYTES: usize = 16;
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
/// Redis's default for `hll-sparse-max-bytes`.
pub(super) const SPARSE_BYTES_MAX: usize = 3000;

const NOT_A_SKETCH: Error = Error::new("WRONGTYPE Key is not a valid HyperLogLog string value.");
pub(super) const CORRUPT: Error = Error::new("INVALIDOBJ Corrupted HLL object detected");

pub(super) type Registers = [u8; REGISTERS];

/// A string with a valid header.
#[derive(Clone, Copy)]
pub(super) struct Sketch<'a>(&'a [u8]);

impl<'a> Sketch<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self> {
        match bytes {
            [b'H', b'Y', b'L', b'L', DENSE, ..] if bytes.len() == DENSE_BYTES => Ok(Self(bytes)),
            [b'H', b'Y', b'L', b'L', SPARSE, ..] if bytes.len() >= HEADER_BYTES => Ok(Self(bytes)),
            _ => Err(NOT_A_SKETCH),
        }
    }

    pub(super) fn bytes(self) -> &'a [u8] {
        self.0
    }

    pub(super) fn is_dense(self) -> bool {
        self.0[ENCODING_AT] == DENSE
    }

    pub(super) fn cached_count(self) -> Option<i64> {
        self.0[8..].first_chunk().copied().map(i64::from_le_bytes).filter(|count| *count >= 0)
    }

    pub(super) fn dense_register(self, index: usize) -> u8 {
        unpack(&self.0[HEADER_BYTES + index / 4 * 3..])[index % 4]
    }

    /// Raises `registers` to its own.
    pub(super) fn merge_into(self, registers: &mut Registers) -> Result<()> {
        let body = &self.0[HEADER_BYTES..];
        if !self.is_dense() {
            return sparse::merge_into(body, registers);
        }
        for (four, packed) in
            registers.as_chunks_mut::<4>().0.iter_mut().zip(body.as_chunks::<3>().0)
        {
            four.iter_mut().zip(unpack(packed)).for_each(|(own, other)| *own = other.max(*own));
        }
        Ok(())
    }

    pub(super) fn to_dense(self) -> Result<Vec<u8>> {
        let (mut registers, mut dense) = ([0; REGISTERS], self.0[..HEADER_BYTES].to_vec());
        self.merge_into(&mut registers)?;
        dense[ENCODING_AT] = DENSE;
        dense.extend(registers.as_chunks().0.iter().flat_map(pack));
        Ok(dense)
    }
}

/// Returns the four registers in the first three bytes.
#[inline]
fn unpack(bytes: &[u8]) -> [u8; 4] {
    let word = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
    [0, 6, 12, 18].map(|shift| (word >> shift) as u8 & 63)
}

fn pack(four: &[u8; 4]) -> [u8; 3] {
    let [a, b, c, _] = four.iter().rfold(0, |word, it| word << 6 | u32::from(*it)).to_le_bytes();
    [a, b, c]
}

pub(super) fn empty() -> Vec<u8> {
    [&b"HYLL"[..], &[SPARSE], &[0; 11], &sparse::EMPTY].concat()
}

pub(super) fn invalidate_cache(bytes: &mut [u8]) {
    bytes[HEADER_BYTES - 1] |= 0x80;
}

/// Raises one register of a dense sketch to a value. Returns whether it was lower.
pub(super) fn raise_dense(bytes: &mut [u8], (index, value): (usize, u8)) -> bool {
    let packed = &mut bytes[HEADER_BYTES + index / 4 * 3..][..3];
    let mut four = unpack(packed);
    let is_lower = std::mem::replace(&mut four[index % 4], value) < value;
    if is_lower {
        packed.copy_from_slice(&pack(&four));
        invalidate_cache(bytes);
    }
    is_lower
}

/// Like [`raise_dense`], for any valid header. A sparse sketch may become dense.
pub(super) fn raise(bytes: &mut Vec<u8>, value: (usize, u8)) -> Result<bool> {
    if !Sketch(bytes).is_dense() {
        if let Some(is_lower) = sparse::raise(bytes, HEADER_BYTES, value, SPARSE_BYTES_MAX)? {
            return Ok(is_lower);
        }
        *bytes = Sketch(bytes).to_dense()?;
    }
    Ok(raise_dense(bytes, value))
}

/// Returns the register of an element, and the value that it has at least from now on.
pub(super) fn observe(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element);
    let pattern = hash >> INDEX_BITS | 1 << PATTERN_BITS;
    (hash as usize % REGISTERS, pattern.trailing_zeros() as u8 + 1)
}

/// MurmurHash64A with Redis's seed.
fn murmur64a(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let shift_in = |word: u64| word ^ word >> 47;
    let mut hash = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for chunk in bytes.chunks(8) {
        let mut word = chunk.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte));
        if chunk.len() == 8 {
            word = shift_in(word.wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        }
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    shift_in(shift_in(hash).wrapping_mul(FACTOR))
}

/// The improved estimator of Ertl (2017). It uses only operations that IEEE 754 defines exactly, so
/// all replicas agree.
pub(super) fn estimate(registers: &Registers) -> i64 {
    let mut histogram = [0u32; 64];
    registers.iter().for_each(|value| histogram[usize::from(*value)] += 1);
    let (size, count) = (REGISTERS as f64, |value: usize| f64::from(histogram[value]));
    let saturated = size * tau((size - count(PATTERN_BITS + 1)) / size);
    let sum = (1..=PATTERN_BITS).rfold(saturated, |sum, value| (sum + count(value)) * 0.5);
    let alpha = 0.5 * std::f64::consts::LOG2_E;
    (alpha * size * size / (sum + size * sigma(count(0) / size))).round() as i64
}

/// Adds terms to `sum` until it no longer changes.
fn converge(mut sum: f64, mut next_term: impl FnMut() -> f64) -> f64 {
    loop {
        let next = sum + next_term();
        if next == sum {
            return sum;
        }
        sum = next;
    }
}

/// The correction for the share of empty registers.
fn sigma(share: f64) -> f64 {
    let (mut power, mut weight) = (share, 0.5);
    let term = || {
        (power, weight) = (power * power, weight * 2.0);
        power * weight
    };
    if share == 1.0 { f64::INFINITY } else { converge(share, term) }
}

/// The correction for the share of unsaturated registers.
fn tau(share: f64) -> f64 {
    let (mut root, mut weight) = (share, 1.0);
    let term = || {
        (root, weight) = (root.sqrt(), weight * 0.5);
        -((1.0 - root) * (1.0 - root) * weight)
    };
    if share == 0.0 || share == 1.0 { 0.0 } else { converge(1.0 - share, term) / 3.0 }
}
