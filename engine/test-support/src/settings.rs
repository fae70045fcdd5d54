//! The two environment variables that turn a test into a soak: `TEST_SEED` and `TEST_SCALE`.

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
