//! The heartbeat sets of all peers, and when their heartbeats are due.

use raft_core::{ConfState, GroupId, NodeId, NodeMessage, Reach, Seen, Tick};

use super::peer::Peer;
use super::{BeatConfig, PEERS_MAX};
use crate::ready::MultiReady;

/// A shard's state for coalesced heartbeats.
#[derive(Debug)]
pub(crate) struct Coalescer {
    pub(super) config: BeatConfig,
    pub(super) peers: Vec<Peer>,
    pub(super) next_beat: Tick,
    pub(super) beats_due: bool,
    /// A heartbeat or a reply may be due.
    pub(super) has_output: bool,
    /// No heartbeat so far has a higher sequence number.
    pub(super) seq: u64,
    /// A buffer for the peers that confirm a read.
    pub(super) asked_peers: Vec<usize>,
}

impl Coalescer {
    pub(super) fn is_alive(&self, peer: &Peer, now: Tick) -> bool {
        peer.leading.is_alive(now, self.config.timeout_ticks())
    }

    pub(super) fn seen(&self, slot: u32, node: NodeId) -> Option<Seen> {
        self.peers.iter().filter(|p| p.id.node() == node).find_map(|p| p.leading.seen(slot))
    }

    pub(super) fn reach(&self, slot: u32, group: GroupId, node: NodeId, now: Tick) -> Reach {
        let Some(peer) = self.find_peer(node, group).map(|p| &self.peers[p]) else {
            // The node has made no contact yet. When it does, its quiesced leaders are woken. That
            // cannot happen if the peer table is full.
            return if self.peers.len() < PEERS_MAX { Reach::Away } else { Reach::Awake };
        };
        if !self.is_alive(peer, now) {
            Reach::Away
        } else if peer.leading.seen(slot).is_some() {
            Reach::Hangs
        } else {
            Reach::Awake
        }
    }

    /// Whether this node and the connected nodes form a quorum.
    pub(crate) fn is_quorum_up(&self, own: NodeId, group: GroupId, conf: &ConfState) -> bool {
        let is_up = |node: &&NodeId| {
            **node == own || self.find_peer(**node, group).is_some_and(|at| self.peers[at].up)
        };
        [&conf.voters, &conf.voters_outgoing].into_iter().all(|voters| {
            voters.is_empty() || 2 * voters.iter().filter(is_up).count() > voters.len()
        })
    }

    pub(super) fn beats_wanted(&self) -> bool {
        self.peers.iter().any(Peer::wants_beats)
    }

    pub(crate) fn elections_max(&self) -> u64 {
        self.config.elections_max
    }

    pub(crate) fn next_deadline(&self, now: Tick) -> Option<Tick> {
        let timeout = self.config.timeout_ticks();
        // `next_beat` is in the past after a period without heartbeats. Use the next tick then.
        let beat = self.beats_wanted().then(|| self.next_beat.max(Tick(now.0 + 1)));
        let peers = self.peers.iter().flat_map(|p| {
            let to_wake = (!p.to_wake.is_empty()).then(|| Tick(now.0 + 1));
            [p.leading.deadline(timeout), p.following.deadline(timeout), to_wake]
        });
        peers.chain([beat]).flatten().min()
    }

    pub(crate) fn has_output(&self) -> bool {
        self.has_output
    }

    /// Moves the pending heartbeats and replies to `out`.
    pub(crate) fn take_output(&mut self, now: Tick, out: &mut MultiReady) {
        let beats = std::mem::take(&mut self.beats_due);
        (self.has_output, self.seq) = (false, self.seq + 1);
        for peer in &mut self.peers {
            if let Some(reply) = peer.following.take_reply(self.config.incarnation) {
                out.push_beat(peer.id, NodeMessage::BeatReply(reply));
            }
            if beats && peer.wants_beats() || peer.leading.has_new_reads() {
                out.push_beat(peer.id, NodeMessage::Beat(peer.leading.beat(self.seq, now)));
            }
        }
    }
}
