//! Maps scores to integers of the same order. -0 becomes 0, and NaN is never stored.

const SIGN: u64 = 1 << 63;

/// Returns a number that sorts as the score does. Trees store it big-endian.
pub(super) fn to_ordered(score: f64) -> u64 {
    let bits = if score == 0.0 { 0 } else { score.to_bits() };
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

pub(super) const fn from_ordered(ordered: u64) -> f64 {
    f64::from_bits(if ordered & SIGN == 0 { !ordered } else { ordered ^ SIGN })
}
