//! The two environment variables that turn a test into a soak: `TEST_SEED` and `TEST_SCALE`.
//! [`Rng`] expands a seed into random numbers.

use std::env;
use std::ops::Range;

/// Returns `TEST_SEED` if it is set, and otherwise `default`.
#[must_use]
pub fn seed(default: u64) -> u64 {
    number("TEST_SEED").unwrap_or(default)
}

/// Multiplies a count of rounds, seeds or elements by `TEST_SCALE`, which defaults to 1.
#[must_use]
pub fn scaled<T: TryFrom<u64> + TryInto<u64>>(count: T) -> T {
    let scale = number("TEST_SCALE").unwrap_or(1);
    assert!(scale > 0, "TEST_SCALE must be at least 1");
    let product = count.try_into().ok().and_then(|count| count.checked_mul(scale));
    product.and_then(|product| T::try_from(product).ok()).expect("TEST_SCALE is too large")
}

/// Returns `scaled(count)` consecutive seeds, starting at `seed(0)`.
#[must_use]
pub fn seeds(count: u64) -> Range<u64> {
    let first = seed(0);
    first..first + scaled(count)
}

fn number(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|error| panic!("{name}={text}: {error}")))
}

/// SplitMix64. The same seed gives the same numbers on every platform.
#[derive(Debug)]
pub struct Rng(u64);

impl Rng {
    /// Accepts any seed, including 0.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ z >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ z >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ z >> 31
    }

    /// Returns a number in `0..end`.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next_u64() % end
    }

    /// Returns `true` with probability `1 / n`.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }
}
