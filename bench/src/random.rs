//! Deterministic pseudo-random numbers, so that every run generates the same load.

/// The next number of a xorshift generator; `x` must not be zero.
pub(crate) fn next_random(mut x: u64) -> u64 {
    x ^= x << 13;
    x ^= x >> 7;
    x ^ (x << 17)
}

/// Returns bytes that do not compress.
pub(crate) fn incompressible(length: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15;
    let next = || {
        state = next_random(state);
        (state >> 32) as u8
    };
    std::iter::repeat_with(next).take(length).collect()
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
