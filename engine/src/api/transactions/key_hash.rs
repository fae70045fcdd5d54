//! Hashes keys for the tables of locks and claims.
//!
//! Clients choose the keys, so each process has random seeds. Nothing may depend on the order of
//! such a table.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use hashbrown::HashTable;

static SEEDS: LazyLock<[u64; 2]> =
    LazyLock::new(|| [0u8, 1].map(|number| RandomState::new().hash_one(number)));

pub(super) fn hash_of(key: &[u8]) -> u64 {
    let [start, factor] = *SEEDS;
    let mix = |word: u64| {
        let product = u128::from(word) * u128::from(factor);
        (product as u64) ^ ((product >> 64) as u64)
    };
    let (mut state, mut rest) = (mix(start ^ key.len() as u64), key);
    while let Some((word, tail)) = rest.split_first_chunk::<8>() {
        (state, rest) = (mix(state ^ u64::from_le_bytes(*word)), tail);
    }
    let last = rest.iter().fold(0u64, |word, byte| (word << 8) | u64::from(*byte));
    mix(mix(state ^ last))
}

/// Frees most of the memory of a sparse table, and all that of an empty one.
pub(super) fn shrink_if_sparse<T>(table: &mut HashTable<T>, hash: impl Fn(&T) -> u64) {
    let length = table.len();
    if length <= table.capacity() / 16 {
        table.shrink_to(2 * length, hash);
    }
}
