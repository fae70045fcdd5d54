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

    fn encode(self) -> SmallVec<[u8; 5]> {
        match (self.value, self.len.checked_sub(1)) {
            (_, None) => SmallVec::new(),
            (0, Some(len @ ..64)) => SmallVec::from_slice(&[len as u8]),
            (0, Some(len)) => SmallVec::from_slice(&[0x40 | (len >> 8) as u8, len as u8]),
            (value, Some(len)) => SmallVec::from_slice(&[0x80 | (value - 1) << 2 | len as u8]),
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
    let (mut previous, mut at, mut start) = (body, body, 0);
    let (run, size) = loop {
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
    let encoded = SmallVec::<[u8; 5]>::from_iter(parts.into_iter().flat_map(Run::encode));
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
