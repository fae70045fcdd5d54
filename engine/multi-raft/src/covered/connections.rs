//! Input about peer connections. Each peer shard has its own sets, so a coalesced heartbeat counts
//! only for the groups that its connection carries.

use raft_core::{GroupId, NodeId, NodeMessage, Storage, Tick};

use super::peer::Peer;
use super::{Coalescer, PEERS_MAX};
use crate::multi::MultiRaft;
use crate::peer_shard::PeerShard;

impl Coalescer {
    /// Returns the index of the peer that carries `group` to `node`.
    pub(super) fn find_peer(&self, node: NodeId, group: GroupId) -> Option<usize> {
        self.peers.iter().position(|p| p.id.serves(node, group))
    }

    /// Keeps the sets of a node that is busy at tick `at`, so that its groups stay quiesced.
    pub(crate) fn note_busy(&mut self, node: NodeId, at: Tick, grace_ticks: u64) {
        for peer in self.peers.iter_mut().filter(|p| p.id.node() == node) {
            peer.leading.note_busy(at, grace_ticks);
            peer.following.note_busy(at, grace_ticks);
        }
    }

    /// Finds a peer on the same node as `id` that has a different shard count.
    fn former_shard(&self, id: PeerShard) -> Option<usize> {
        self.peers.iter().position(|p| p.id.node() == id.node() && p.id.shards() != id.shards())
    }

    pub(super) fn ensure_peer(&mut self, id: PeerShard) -> Option<usize> {
        let known = self.peers.iter().position(|p| p.is(id));
        if known.is_some() || self.former_shard(id).is_some() {
            return known;
        }
        if let Some(at) = self.peers.iter().position(Peer::is_vacant) {
            self.peers[at] = Peer::new(id, self.config.incarnation);
            return Some(at);
        }
        (self.peers.len() < PEERS_MAX).then(|| {
            self.peers.push(Peer::new(id, self.config.incarnation));
            self.peers.len() - 1
        })
    }
}

impl<S: Storage> MultiRaft<S> {
    /// Reports a new connection to `node`. That node must have called
    /// [`MultiRaft::share_beats`] too. A node that is never reported gets per-group heartbeats.
    pub fn peer_up(&mut self, node: NodeId) {
        self.peer_shard_up(node.into());
    }

    /// Reports that the connection to `node` was lost.
    pub fn peer_down(&mut self, node: NodeId) {
        self.peer_shard_down(node.into());
    }

    /// Processes a coalesced heartbeat or its reply. Late, duplicate and invalid messages are
    /// harmless.
    pub fn step_node(&mut self, from: NodeId, message: NodeMessage) {
        self.step_peer_shard(from.into(), message);
    }

    /// Like [`MultiRaft::peer_up`], for a host that connects to several shards of a node. Output
    /// for them is in [`crate::MultiReady::peer_shards`].
    ///
    /// The node's shard count may change only when it restarts. All state that was shared with its
    /// former shards is then dropped.
    pub fn peer_shard_up(&mut self, peer: PeerShard) {
        self.drop_former_shards(peer);
        let Some(coalescer) = &mut self.coalescer else { return };
        let Some(at) = coalescer.ensure_peer(peer) else { return };
        coalescer.peers[at].has_connected = true;
        coalescer.peers[at].up = true;
        if coalescer.peers[at].leading.has_reads() {
            // Their heartbeat was lost with the last connection.
            (coalescer.beats_due, coalescer.has_output) = (true, true);
        }
        self.on_contact(at);
    }

    /// Like [`MultiRaft::peer_down`], for one shard of a node.
    pub fn peer_shard_down(&mut self, peer: PeerShard) {
        if let Some(known) =
            self.coalescer.iter_mut().flat_map(|c| &mut c.peers).find(|p| p.is(peer))
        {
            known.up = false;
        }
    }

    /// Like [`MultiRaft::step_node`], for one shard of a node.
    pub fn step_peer_shard(&mut self, from: PeerShard, message: NodeMessage) {
        let Some(at) = self.coalescer.as_mut().and_then(|c| c.ensure_peer(from)) else { return };
        match message {
            NodeMessage::Beat(beat) => self.on_beat(at, &beat),
            NodeMessage::BeatReply(reply) => self.on_beat_reply(at, &reply),
        }
    }

    /// Ends the sets of the shards that the node of `peer` had with another shard count.
    fn drop_former_shards(&mut self, peer: PeerShard) {
        while let Some(at) = self.coalescer.as_ref().and_then(|c| c.former_shard(peer)) {
            self.drop_follower_set(at);
            self.reset_leader_set(at);
            if let Some(coalescer) = &mut self.coalescer {
                coalescer.peers[at].vacate();
            }
        }
    }
}
