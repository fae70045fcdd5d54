//! The IDs with which remote callers repeat their writes.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::str::FromStr;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::error::Failure;

/// Release 0.1.4 refuses an ID with this time. The highest may be the result of an overflow.
const NO_TIME: u64 = u64::MAX - 1;

/// Identifies a write that its caller may repeat, on any node. See
/// [`Client::write_with_id`](crate::Client::write_with_id).
///
/// Its text is the time in decimal, a hyphen, and the unique number in hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    unix_ms: u64,
    unique: [u64; 2],
}

impl RequestId {
    /// Creates an ID from the time of the **first** attempt, in milliseconds since 1970, and a
    /// number such as a UUID. Every repetition must have the same two values.
    #[must_use]
    pub fn new(unix_ms: u64, unique: u128) -> Self {
        Self { unix_ms, unique: [(unique >> 64) as u64, unique as u64] }
    }

    /// Creates an ID from the current time and a random number.
    #[must_use]
    pub fn random() -> Self {
        Self { unix_ms: unix_ms(), unique: [random(), random()] }
    }

    /// Creates an ID from a caller's unique text, such as a UUID. It has no time, so it never fails
    /// with [`Failure::Expired`]: **a repetition after the retention is applied again.**
    #[must_use]
    pub fn from_key(key: impl AsRef<[u8]>) -> Self {
        Self::new(NO_TIME, xxh3_128(key.as_ref()))
    }

    /// Returns the time of the first attempt, if it has one.
    pub(crate) fn unix_ms(self) -> Option<u64> {
        Some(self.unix_ms).filter(|ms| *ms != NO_TIME)
    }

    pub(crate) fn unique_bytes(self) -> [u8; 16] {
        (u128::from(self.unique[0]) << 64 | u128::from(self.unique[1])).to_be_bytes()
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}{:016x}", self.unix_ms, self.unique[0], self.unique[1])
    }
}

impl FromStr for RequestId {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let parsed = text.split_once('-').and_then(|(time, unique)| {
            Some(Self::new(time.parse().ok()?, u128::from_str_radix(unique, 16).ok()?))
        });
        let expected = "expected milliseconds since 1970, a hyphen and up to 32 hexadecimal digits";
        parsed.ok_or_else(|| Failure::InvalidId(expected.to_owned()))
    }
}

/// Returns the wall clock, in milliseconds since 1970.
pub(crate) fn unix_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(())
}
