//! The heartbeat state shared with one shard of another node.

use raft_core::NodeId;

use super::follower::Following;
use super::leader::Leading;
use crate::peer_shard::PeerShard;

/// No node has this ID.
const VACANT: NodeId = NodeId(0);

/// Both sets shared with one peer shard.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) id: PeerShard,
    /// Whether the host has ever reported a connection to the peer.
    pub(super) has_connected: bool,
    /// Whether the peer is connected.
    pub(super) up: bool,
    pub(super) leading: Leading,
    pub(super) following: Following,
    /// The slots of quiesced leaders that must contact the peer, now that it has returned.
    pub(super) to_wake: Vec<u32>,
    /// How many of them to wake per tick, so that all are done within an election timeout.
    pub(super) wake_rate: usize,
    /// Whether a leader quiesced while this peer, a member of its group, was silent.
    pub(super) needs_probe: bool,
}

impl Peer {
    /// Creates a peer with empty sets. `incarnation` is that of the local node.
    pub(super) fn new(id: PeerShard, incarnation: u64) -> Self {
        Self {
            id,
            has_connected: false,
            up: false,
            leading: Leading::new(incarnation),
            following: Following::default(),
            to_wake: Vec::new(),
            wake_rate: 0,
            needs_probe: false,
        }
    }

    pub(super) fn is(&self, id: PeerShard) -> bool {
        self.id == id
    }

    /// Frees this entry for another peer. Groups refer to peers by index, so it is not removed.
    pub(super) fn vacate(&mut self) {
        *self = Self::new(VACANT.into(), 0);
    }

    pub(super) fn is_vacant(&self) -> bool {
        self.id.node() == VACANT
    }

    /// Whether to send heartbeats: for the set, or to probe a peer that leaders quiesced without.
    /// Such a peer may have been up all along, with nothing to send.
    pub(super) fn wants_beats(&self) -> bool {
        self.has_connected && (self.leading.is_needed() || self.needs_probe && self.up)
    }
}
