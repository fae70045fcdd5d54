//! Deterministic pseudo-random numbers, so that every run generates the same load.

/// The next number of a xorshift generator; `x` must not be zero.
pub(crate) fn next_random(mut x: u64) -> u64 {
    x ^= x << 13;
    x ^= x >> 7;
    x ^ (x << 17)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_numbers_spread() {
        let mut seen = [0u32; 10];
        let mut x = 1;
        for _ in 0..10_000 {
            x = next_random(x);
            seen[(x % 10) as usize] += 1;
        }
        assert!(seen.iter().all(|&n| n > 800), "{seen:?}");
    }
}
