//! The peer input of a [`BareShard`] in a cluster whose nodes have different shard counts.

use multi_raft::PeerShard;
use raft_core::{NodeMessage, Storage};

use super::{BareShard, Bridge, ControlMessage, ForwardingError, ShardIo};

impl<S: Storage> BareShard<S> {
    /// Reports a new connection to one shard of a node. If `forwards`, the host carries its
    /// forwarding stream. Call [`BareShard::greet_peer_shard`] next.
    ///
    /// If the node's shard count has changed, first report the loss of its earlier connections.
    pub fn peer_shard_up(&mut self, peer: PeerShard, forwards: bool) {
        self.shard.ctx.view.note_shards(peer.node(), peer.shards() as usize);
        self.shard.peer_up(peer);
        if forwards {
            self.shard.open_forwarding(peer);
        }
    }

    /// Like [`BareShard::greet`], for one shard of a node.
    pub fn greet_peer_shard(&mut self, peer: PeerShard) {
        self.shard.greet(peer);
    }

    /// Like [`BareShard::lost`], for one shard of a node.
    pub fn peer_shard_down(&mut self, peer: PeerShard) {
        self.shard.peer_down(peer);
    }

    /// Like [`BareShard::step_node`], for one shard of a node.
    pub fn step_peer_shard(&mut self, from: PeerShard, message: NodeMessage) {
        self.shard.step_node(from, message);
    }

    /// Like [`BareShard::noted`], for one shard of a node.
    pub fn receive_control(
        &mut self,
        from: PeerShard,
        note: ControlMessage,
        io: &mut impl ShardIo,
    ) {
        self.shard.receive_control(from, note, &mut Bridge(io));
    }

    /// Offers the pending forwarding bytes for each peer shard to `send`, until it returns false.
    /// Call it after each turn. Within a connection, bytes must not be lost, repeated or reordered.
    pub fn flush_streams(&mut self, send: impl FnMut(PeerShard, &[u8]) -> bool) {
        self.shard.flush_forwarding(send);
    }

    /// Gives the replies of at least `reply_bytes_min` a stream of their own, which holds
    /// `bytes_max`. Call it on both sides of a new connection. For the simulator.
    pub fn enable_large_replies(
        &mut self,
        peer: PeerShard,
        reply_bytes_min: usize,
        bytes_max: usize,
    ) {
        self.shard.forwarding.enable_large_replies_with(peer, reply_bytes_min, bytes_max);
    }

    /// Like [`BareShard::flush_streams`], for large replies.
    pub fn flush_large_replies(&mut self, send: impl FnMut(PeerShard, &[u8]) -> bool) {
        self.shard.forwarding.flush_large_replies(send);
    }

    /// Like [`BareShard::receive_stream`], for large replies.
    pub fn receive_large_replies(
        &mut self,
        from: PeerShard,
        bytes: &[u8],
        io: &mut impl ShardIo,
    ) -> Result<(), ForwardingError> {
        self.shard.receive_large_replies(from, bytes, &mut Bridge(io))
    }

    /// Like [`BareShard::receive_forwarding`], for one shard of a node.
    ///
    /// # Errors
    /// If the peer violates the protocol. The connection must be closed.
    pub fn receive_stream(
        &mut self,
        from: PeerShard,
        bytes: &[u8],
        unix_ms: u64,
        io: &mut impl ShardIo,
    ) -> Result<(), ForwardingError> {
        self.shard.receive_forwarding(from, bytes, unix_ms, &mut Bridge(io))
    }
}
