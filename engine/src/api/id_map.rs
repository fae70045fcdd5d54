//! A hash map by one-word IDs. Its hash function is fixed, so it is deterministic.

use raft_core::GroupId;
use wal::index::IdHash;

pub(crate) type IdMap<K, T> = hashbrown::HashMap<K, T, IdHash>;
pub(crate) type GroupMap<T> = IdMap<GroupId, T>;
