//! A hash map by one-word IDs. Its hash function is fixed, so it is deterministic.

use std::hash::{BuildHasherDefault, Hasher};

use raft_core::GroupId;

pub(crate) type IdMap<K, T> = hashbrown::HashMap<K, T, BuildHasherDefault<IdHasher>>;
pub(crate) type GroupMap<T> = IdMap<GroupId, T>;

#[derive(Default)]
pub(crate) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("an ID is one word");
    }

    #[inline]
    fn write_u64(&mut self, id: u64) {
        self.0 = id.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// The IDs of a shard may all have the same low bits.
    #[inline]
    fn finish(&self) -> u64 {
        self.0 ^ self.0 >> 32
    }
}
