//! Receives control messages, and distributes the node table to peers and to the other shards.

use std::sync::Arc;

use bytes::Bytes;
use multi_raft::PeerShard;
use net::NodeVersions;
use net::flow::Class;

use super::Host;
use super::mesh::{SendError, ShardMessage};
use crate::api::view::NodeSpec;
use crate::shard::ControlMessage;

impl Host {
    /// Sends a newly connected peer the state that it may have missed.
    pub(super) fn greet(&mut self, peer: PeerShard) {
        if self.represents_node(peer) {
            self.shard.send_node_updates(peer.node());
            self.exchange_versions(peer);
        }
        self.shard.greet(peer);
        self.shard.open_repair(peer.node());
    }

    /// Records the version of a newly connected peer, and sends it all known versions. If its
    /// version is news, the other peers get that one.
    fn exchange_versions(&mut self, peer: PeerShard) {
        let (Some(versions), Some(hello)) = (&mut self.versions, self.peers.hello(peer)) else {
            return;
        };
        let change = versions.observe(&hello, &self.view).map(Bytes::from);
        let table = Bytes::from(versions.table().encode());
        for node in if change.is_some() { self.peers.up() } else { vec![peer.node()] } {
            let table = change.as_ref().filter(|_| node != peer.node()).unwrap_or(&table);
            self.peers.push_note(
                node,
                Class::Requests,
                |shard| shard.shard() == 0,
                || table.clone(),
            );
        }
    }

    /// Decodes and processes a control message.
    pub(super) fn receive_control(&mut self, from: PeerShard, bytes: &[u8]) {
        if bytes.first() == Some(&crate::shard::bare::REPAIR_TAG) {
            return self.receive_repair(from.node(), bytes);
        }
        if let Some((versions, table)) = self.versions.as_mut().zip(NodeVersions::decode(bytes)) {
            return versions.merge(&table, &self.view);
        }
        let for_shard_0 = |note: &ControlMessage| matches!(note, ControlMessage::Nodes(_));
        match ControlMessage::decode(bytes).filter(|note| self.index == 0 || !for_shard_0(note)) {
            Some(note) => self.with_shard(|shard, io| shard.receive_control(from, note, io)),
            None => {
                self.metrics.peers_refused.add(1);
                tracing::debug!(from = %from.node(), "invalid control message rejected");
            }
        }
    }

    /// Sends a changed node table to the other shards, and its changes to all peers. Only shard 0
    /// sees changes.
    pub(super) fn broadcast_nodes(&mut self) {
        let retry = std::mem::take(&mut self.work.resend_nodes);
        if !self.shard.take_nodes_changed() && !retry {
            return;
        }
        let nodes = Arc::new(self.shard.nodes());
        self.view.note_nodes(nodes.to_vec());
        self.peers.cluster().set_members(nodes.iter().map(|node| node.id));
        for shard in 1..self.mesh.shards() {
            // A full queue drains quickly, so retry in the next turn.
            let message = ShardMessage::Nodes(Arc::clone(&nodes));
            let full = matches!(self.mesh.send(shard, message), Err(SendError::Full(_)));
            self.work.resend_nodes |= full;
        }
        // Send before closing connections, so that a removed node learns of its removal.
        self.shard.broadcast_node_changes(self.peers.up(), |peer, update| {
            self.peers.push_note(
                peer,
                Class::Urgent,
                |shard| update.is_for(shard),
                || update.encode(),
            )
        });
        self.peers.flush(self.work.now, &mut self.sockets, &self.metrics);
        self.take_nodes(&nodes);
    }

    /// Adds the members that have introduced themselves. Only shard 0 accepts their inquiries.
    pub(super) fn add_introduced_members(&mut self) {
        for (id, peer_addr) in self.peers.cluster().introduced_members() {
            self.shard.introduce_node(NodeSpec { id, peer_addr, client_addr: None });
        }
    }

    /// Updates the peer connections to match `nodes`.
    pub(super) fn take_nodes(&mut self, nodes: &[NodeSpec]) {
        // Report lost messages first: the record of them is dropped with the connection.
        for peer in self.peers.unwanted(nodes) {
            self.peer_disconnected(peer);
        }
        self.peers.set_nodes(nodes, &self.metrics, self.work.now, &mut self.sockets);
    }
}
