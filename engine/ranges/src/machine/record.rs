//! The keys of the metadata in a node's database.

use serde::Serialize;

use crate::storage::Change;
use crate::wire;

/// The kinds of metadata. A record's key is a zero, its kind and its ID.
#[derive(Clone, Copy)]
pub(super) enum Record {
    /// The entry format, and the last namespace that was taken. Its ID is zero.
    Node = 0,
    /// By group: the layout and the descriptor.
    Descriptor = 1,
    /// By group.
    Progress = 2,
    /// By child: the metadata that a split has detached.
    Part = 3,
    /// A layout whose items are being deleted. Its ID is an otherwise unused namespace.
    Garbage = 4,
}

impl Record {
    pub(super) fn key(self, id: u64) -> Vec<u8> {
        [&[0, self as u8][..], &id.to_be_bytes()].concat()
    }

    pub(super) fn id_of(key: &[u8]) -> u64 {
        key.last_chunk().copied().map_or(0, u64::from_be_bytes)
    }

    pub(super) fn put(self, id: u64, value: &impl Serialize) -> Change {
        (self.key(id), Some(wire::encode(value)))
    }

    pub(super) fn delete(self, id: u64) -> Change {
        (self.key(id), None)
    }
}
