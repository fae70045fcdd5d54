//! Where membership meets the lanes and the mesh of a host, and how a host takes its leave.

use std::sync::Arc;

use raft_core::NodeId;

use super::Host;
use super::mesh::{SendError, ShardMessage};
use crate::api::view::NodeSpec;
use crate::shard::ControlMessage;

impl Host {
    /// A lane is up: its node learns what it may have missed.
    pub(super) fn greet(&mut self, peer: NodeId) {
        if self.index == 0 {
            self.shard.send_node_updates(peer);
        }
        self.shard.greet(peer);
    }

    /// A peer says something beside Raft.
    pub(super) fn receive_control(&mut self, from: NodeId, bytes: &[u8]) {
        let for_shard_0 = |note: &ControlMessage| matches!(note, ControlMessage::Nodes(_));
        match ControlMessage::decode(bytes).filter(|note| self.index == 0 || !for_shard_0(note)) {
            Some(note) => self.with_shard(|shard, io| shard.noted(from, note, io)),
            None => {
                self.metrics.peers_refused.add(1);
                tracing::debug!(%from, "a note that means nothing is refused");
            }
        }
    }

    /// Tells everybody when the nodes of the cluster have changed. Shard 0 alone hears of it.
    pub(super) fn broadcast_nodes(&mut self) {
        let retry = std::mem::take(&mut self.work.resend_nodes);
        if !self.shard.take_nodes_changed() && !retry {
            return;
        }
        let nodes = Arc::new(self.shard.nodes());
        self.view.note_nodes(nodes.to_vec());
        for shard in 1..self.mesh.shards() {
            // Told again in the next turn: it is a matter of moments.
            let message = ShardMessage::Nodes(Arc::clone(&nodes));
            let full = matches!(self.mesh.send(shard, message), Err(SendError::Full(_)));
            self.work.resend_nodes |= full;
        }
        // Who is removed hears of it with the others, as long as it is there.
        let updates = self.shard.node_updates();
        for peer in self.peers.up() {
            for update in &updates {
                self.peers.push_bulk(peer, &net::Bulk::Note(update.encode()));
            }
        }
        self.peers.flush(self.work.now, &mut self.sockets, &self.metrics);
        self.take_nodes(&nodes);
    }

    /// Talks to these nodes from now on.
    pub(super) fn take_nodes(&mut self, nodes: &[NodeSpec]) {
        // As long as its lane is there it can say what is lost with it.
        for peer in self.peers.unwanted(nodes) {
            self.peer_disconnected(peer);
        }
        self.peers.set_nodes(nodes, &self.metrics, self.work.now, &mut self.sockets);
    }
}
