//! The node table of shard 0, for this workspace's simulator. Not part of the API.

use raft_core::{NodeId, Storage};

use super::{BareShard, ControlMessage};
use crate::api::nodes::NodeRecord;

impl<S: Storage> BareShard<S> {
    /// Returns the records that differ from the configuration, in ascending order of node IDs.
    #[must_use]
    pub fn node_records(&self) -> Vec<NodeRecord> {
        self.shard.membership.node_updates()
    }

    /// Queues those records for a newly connected peer.
    pub fn send_node_updates(&mut self, peer: NodeId) {
        self.shard.send_node_updates(peer);
    }

    /// Offers the changed records to `send`, which returns false if the peer's queue is full.
    pub fn broadcast_node_changes(
        &mut self,
        peers: impl IntoIterator<Item = NodeId>,
        send: impl FnMut(NodeId, &ControlMessage) -> bool,
    ) {
        if self.shard.take_nodes_changed() {
            self.shard.broadcast_node_changes(peers, send);
        }
    }
}
