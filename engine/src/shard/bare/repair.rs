//! Rollback detection and replica repair, for simulators.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::{GroupId, NodeId, Storage};

use super::{BareShard, Bridge, ShardIo};
pub use crate::shard::repair::history::IncarnationHistory;
pub use crate::shard::repair::incarnations::Incarnations;
pub use crate::shard::repair::wire::REPAIR_TAG;

impl<S: Storage> BareShard<S> {
    /// Enables rollback detection and, if `is_automatic`, the rebuilding of lost replicas. Call it
    /// before the first turn, with the same `incarnations` on all shards of a node.
    pub fn enable_repair(&mut self, incarnations: Arc<Incarnations>, is_automatic: bool) {
        self.shard.enable_repair(incarnations, is_automatic);
    }

    /// Reports a new connection, before any of its messages.
    pub fn open_repair(&mut self, peer: NodeId) {
        self.shard.open_repair(peer);
    }

    /// Processes a control message that starts with [`REPAIR_TAG`]. Returns false if it is
    /// malformed.
    pub fn receive_repair(&mut self, from: NodeId, bytes: &[u8], io: &mut impl ShardIo) -> bool {
        self.shard.receive_repair(from, bytes, &mut Bridge(io))
    }

    /// Offers each queued repair message to `send`, with its group if it has one. Call it after
    /// each turn. `send` returns false to have the message offered again.
    pub fn flush_repair(&mut self, send: impl FnMut(NodeId, Option<GroupId>, Bytes) -> bool) {
        self.shard.flush_repair(send);
    }
}
