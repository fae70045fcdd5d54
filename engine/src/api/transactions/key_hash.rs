//! Hashes keys for the tables of locks and claims.
//!
//! Clients choose the keys, so each process has a random seed. Nothing may depend on the order of
//! such a table.

use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::sync::LazyLock;

use foldhash::SharedSeed;
use foldhash::quality::FoldHasher;
use hashbrown::HashTable;

/// `RandomState` gets its keys from the operating system. The default seeds of `foldhash` come
/// from addresses, which are predictable without address space randomization.
static SEEDS: LazyLock<(u64, SharedSeed)> = LazyLock::new(|| {
    let random = RandomState::new();
    (random.hash_one(0_u8), SharedSeed::from_u64(random.hash_one(1_u8)))
});

pub(super) fn hash_of(key: &[u8]) -> u64 {
    let (seed, shared_seed) = &*SEEDS;
    let mut hasher = FoldHasher::with_seed(*seed, shared_seed);
    key.hash(&mut hasher);
    hasher.finish()
}

/// Frees most of the memory of a sparse table, and all that of an empty one.
pub(super) fn shrink_if_sparse<T>(table: &mut HashTable<T>, hash: impl Fn(&T) -> u64) {
    let length = table.len();
    if length <= table.capacity() / 16 {
        table.shrink_to(2 * length, hash);
    }
}
