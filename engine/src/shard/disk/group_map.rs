//! A hash map by group ID. Its hash function is fixed, so it is deterministic.

use std::hash::{BuildHasherDefault, Hasher};

use raft_core::GroupId;

pub(crate) type GroupMap<T> = hashbrown::HashMap<GroupId, T, BuildHasherDefault<GroupHasher>>;

#[derive(Default)]
pub(crate) struct GroupHasher(u64);

impl Hasher for GroupHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a group ID is one word");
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
