//! The two stored forms of a score. Neither holds NaN, and both store -0 as 0.

use crate::kv::types::set::index::Entry;

const SIGN: u64 = 1 << 63;

/// Integers below this magnitude are exact as scores, and fit in 7 bytes.
const INTEGER_LIMIT: f64 = (1u64 << 53) as f64;

/// Returns a number that sorts as the score does. Trees store it big-endian.
pub(super) fn to_ordered(score: f64) -> u64 {
    let bits = if score == 0.0 { 0 } else { score.to_bits() };
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

pub(super) const fn from_ordered(ordered: u64) -> f64 {
    f64::from_bits(if ordered & SIGN == 0 { !ordered } else { ordered ^ SIGN })
}

/// Appends the short form: an integer as its 0 to 7 significant zigzag bytes, and any other score
/// as its 8 bytes, both little-endian.
pub(super) fn append_short(score: f64, entry: &mut Entry) {
    let integer = score as i64;
    if score.abs() < INTEGER_LIMIT && integer as f64 == score {
        let zigzag = ((integer << 1) ^ (integer >> 63)) as u64;
        entry.extend_from_slice(&zigzag.to_le_bytes()[..8 - zigzag.leading_zeros() as usize / 8]);
    } else {
        entry.extend_from_slice(&score.to_le_bytes());
    }
}

pub(super) fn from_short(bytes: &[u8]) -> f64 {
    if let Ok(bytes) = bytes.try_into() {
        return f64::from_le_bytes(bytes);
    }
    let zigzag = bytes.iter().rev().fold(0, |word, &byte| (word << 8) | i64::from(byte));
    ((zigzag >> 1) ^ -(zigzag & 1)) as f64
}
