//! What is shared with one shard of another node.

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
    /// It understands beats.
    pub(super) speaks: bool,
    /// A connection to it stands.
    pub(super) up: bool,
    pub(super) leading: Leading,
    pub(super) following: Following,
    /// Groups that sleep here and need to be told of, now that the node is back.
    pub(super) returns: Vec<u32>,
    /// How many of them each tick: all within the time after which a follower campaigns.
    pub(super) returns_at_once: usize,
    /// A leader went to sleep while this member was silent.
    pub(super) missed: bool,
}

impl Peer {
    /// A node that nothing is known of, for a run with this incarnation.
    pub(super) fn new(id: PeerShard, incarnation: u64) -> Self {
        Self {
            id,
            speaks: false,
            up: false,
            leading: Leading::new(incarnation),
            following: Following::default(),
            returns: Vec::new(),
            returns_at_once: 0,
            missed: false,
        }
    }

    pub(super) fn is(&self, id: PeerShard) -> bool {
        self.id == id
    }

    /// Frees this place for another peer. Groups refer to peers by place, so it is not removed.
    pub(super) fn vacate(&mut self) {
        *self = Self::new(VACANT.into(), 0);
    }

    pub(super) fn is_vacant(&self) -> bool {
        self.id.node() == VACANT
    }

    /// Whether beats are for anybody: for the groups of the set, or to hear whether a node lives
    /// that leaders sleep without. It may be up all the time, and only have had nothing to say.
    pub(super) fn wants_beats(&self) -> bool {
        self.speaks && (self.leading.is_needed() || self.missed && self.up)
    }
}
