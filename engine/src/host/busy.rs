//! Tells the groups and the peer connections which nodes are busy, so that they wait for them.

use std::time::Instant;

use net::Hello;
use raft_core::{NodeId, Tick};

use super::Host;
use super::mesh::ShardMessage;

impl Host {
    /// On shard 0: passes a peer's busy notice to all shards.
    pub(super) fn receive_busy_notice(&mut self, notice: &Hello) {
        if self.peers.peers().incarnation(notice.node) != Some(notice.incarnation) {
            return;
        }
        self.metrics.busy_notices_received.add(1);
        for shard in 0..self.mesh.shards() {
            // A shard with a full queue gets the next notice.
            let _ = self.mesh.send(shard, ShardMessage::PeerBusy(Some(notice.node)));
        }
    }

    /// Counts `node`, or every peer, as busy at tick `at`. A disconnected peer is never busy.
    #[cold]
    pub(super) fn excuse_peers(&mut self, node: Option<NodeId>, at: Tick) {
        for peer in self.peers.up().into_iter().filter(|peer| node.is_none_or(|id| id == *peer)) {
            self.peers.extend_timeout(peer, Instant::now(), self.shard.busy_grace());
            self.shard.peer_busy(peer, at);
        }
    }
}
