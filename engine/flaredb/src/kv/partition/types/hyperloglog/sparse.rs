//! The sparse encoding of a HyperLogLog: runs of equal registers.
//!
//! | bits | run, with lengths and values stored minus 1 |
//! |---|---|
//! | `00llllll` | up to 64 zeros |
//! | `01llllll llllllll` | up to 16,384 zeros |
//! | `1vvvvvll` | up to 4 registers with a value up to 32 |

use smallvec::SmallVec;

use super::sketch::{CORRUPT, REGISTERS, Registers};
use crate::kv::partition::types::Result;

pub(super) const EMPTY: [u8; 2] = [0x7f, 0xff];

const VALUE_MAX: u8 = 32;
const VALUE_RUN_MAX: usize = 4;
/// After a change, this many attempts are made to join runs. Redis's bytes depend on it.
const JOIN_ATTEMPTS: usize = 5;
/// A search passes this many runs at once if each has one byte.
const CHUNK_BYTES: usize = 16;
const LOW_BITS: u128 = u128::MAX / 0xff;

#[derive(Clone, Copy)]
struct Run {
    value: u8,
    len: usize,
}

impl Run {
    /// Returns the first run of `bytes`, and the size of its encoding.
    #[inline]
    fn decode(bytes: &[u8]) -> Option<(Self, usize)> {
        let (value, len, size) = match *bytes {
            [byte @ ..0x40, ..] => (0, usize::from(byte), 1),
            [high @ ..0x80, low, ..] => (0, usize::from(high & 0x3f) << 8 | usize::from(low), 2),
            [byte @ 0x80..=0xff, ..] => ((byte >> 2 & 31) + 1, usize::from(byte & 3), 1),
            _ => return None,
        };
        Some((Self { value, len: len + 1 }, size))
    }

    fn encode(self) -> SmallVec<u8, 5> {
        match (self.value, self.len.checked_sub(1)) {
            (_, None) => SmallVec::new(),
            (0, Some(len @ ..64)) => SmallVec::from(&[len as u8]),
            (0, Some(len)) => SmallVec::from(&[0x40 | (len >> 8) as u8, len as u8]),
            (value, Some(len)) => SmallVec::from(&[0x80 | (value - 1) << 2 | len as u8]),
        }
    }
}

pub(super) fn merge_into(mut body: &[u8], registers: &mut Registers) -> Result<()> {
    let mut start = 0;
    while !body.is_empty() {
        let (run, size) = Run::decode(body).ok_or(CORRUPT)?;
        let covered = registers.get_mut(start..start + run.len).ok_or(CORRUPT)?;
        if run.value > 0 {
            covered.iter_mut().for_each(|own| *own = run.value.max(*own));
        }
        (start, body) = (start + run.len, &body[size..]);
    }
    if start == REGISTERS { Ok(()) } else { Err(CORRUPT) }
}

/// Whether one of these bytes may start a run of two bytes.
#[inline]
fn has_long_run(word: u128) -> bool {
    word >> 6 & !(word >> 7) & LOW_BITS != 0
}

/// Returns the number of registers in a chunk that has only runs of one byte.
#[inline]
fn registers_in(chunk: &[u8; CHUNK_BYTES]) -> Option<usize> {
    let word = u128::from_le_bytes(*chunk);
    // A run of values has two bits of length, and one of zeros has six.
    let lengths = word & ((LOW_BITS * 0x3f) ^ ((word >> 7 & LOW_BITS) * 0x3c));
    let bytes = lengths as u64 + (lengths >> 64) as u64;
    let pairs = (bytes + (bytes >> 8)) & 0x00ff_00ff_00ff_00ff;
    let sum = pairs.wrapping_mul(0x0001_0001_0001_0001) >> 48;
    (!has_long_run(word)).then_some(sum as usize + CHUNK_BYTES)
}

/// The [work](crate::kv::work) of finding one register in a sparse sketch.
pub(super) fn search_work(bytes: &[u8]) -> u64 {
    let chunks = bytes.chunks(CHUNK_BYTES).take(2 * REGISTERS / CHUNK_BYTES);
    let words = chunks.clone().filter_map(|it| it.first_chunk().copied().map(u128::from_le_bytes));
    (4 + chunks.len() / 8 + words.filter(|word| has_long_run(*word)).count()) as u64
}

/// Raises one register in the runs from `body` on. Returns whether it was lower, or `None` if the
/// result needs the dense encoding.
pub(super) fn raise(
    bytes: &mut Vec<u8>,
    body: usize,
    (index, value): (usize, u8),
    bytes_max: usize,
) -> Result<Option<bool>> {
    // Longer runs cannot be valid, and each change would move them.
    if bytes.len() - body > 2 * REGISTERS {
        return Err(CORRUPT);
    } else if value > VALUE_MAX {
        return Ok(None);
    }
    let (mut previous, mut at, mut start, mut chunk_end) = (body, body, 0, body);
    let (run, size) = loop {
        if at >= chunk_end {
            chunk_end = at + CHUNK_BYTES;
            let len = bytes[at..].first_chunk().and_then(registers_in);
            if let Some(len) = len.filter(|len| start + len <= index) {
                (previous, at, start) = (chunk_end - 1, chunk_end, start + len);
                continue;
            }
        }
        let (run, size) = Run::decode(&bytes[at..]).ok_or(CORRUPT)?;
        if index < start + run.len {
            break (run, size);
        }
        (previous, at, start) = (at, at + size, start + run.len);
    };
    if run.value >= value {
        return Ok(Some(false));
    }
    let (before, after) = (index - start, start + run.len - index - 1);
    let parts = [Run { len: before, ..run }, Run { value, len: 1 }, Run { len: after, ..run }];
    let encoded = SmallVec::<u8, 5>::from_iter(parts.into_iter().flat_map(Run::encode));
    if encoded.len() > size && bytes.len() + encoded.len() - size > bytes_max {
        return Ok(None);
    }
    bytes.splice(at..at + size, encoded);
    join_runs(bytes, previous);
    Ok(Some(true))
}

fn join_runs(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOIN_ATTEMPTS {
        let Some((run, size)) = Run::decode(&bytes[at..]) else { return };
        let next = Run::decode(&bytes[at + size..]).map(|(next, _)| next);
        match next.filter(|next| run.value > 0 && next.value == run.value) {
            Some(next) if run.len + next.len <= VALUE_RUN_MAX => {
                bytes.splice(at..at + 2, Run { len: run.len + next.len, ..run }.encode());
            }
            _ => at += size,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_chunk_has_the_registers_of_its_runs(bytes: [u8; CHUNK_BYTES], longest: u8) {
            let short = bytes.map(|it| if it < longest { 0x3f } else { it & (it >> 1 | 0xbf) });
            for chunk in [bytes, short] {
                let lengths = chunk.iter().map(|byte| Some(Run::decode(&[*byte])?.0.len));
                assert_eq!(registers_in(&chunk), lengths.sum());
            }
        }
    }
}
