//! Hashes keys for the tables of locks and claims.
//!
//! Clients choose the keys, so each process has a random seed. Nothing may depend on the order of
//! such a table.

use std::hash::BuildHasher;
use std::sync::LazyLock;

use foldhash::quality::RandomState;
use hashbrown::HashTable;

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

pub(super) fn hash_of(key: &[u8]) -> u64 {
    HASHER.hash_one(key)
}

/// Frees most of the memory of a sparse table, and all that of an empty one.
pub(super) fn shrink_if_sparse<T>(table: &mut HashTable<T>, hash: impl Fn(&T) -> u64) {
    let length = table.len();
    if length <= table.capacity() / 16 {
        table.shrink_to(2 * length, hash);
    }
}
