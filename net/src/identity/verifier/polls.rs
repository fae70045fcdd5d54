//! Schedules the polls, with which a node exchanges credentials outside of its connections.

use std::time::Duration;

use raft_core::NodeId;

use super::{Peer, Verifier};

/// The shortest time between two polls of a peer.
const POLL_GAP: Duration = Duration::from_millis(10);
/// The time between polls while the UUID is unknown: on a new node, and during an upgrade.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(1));

impl Verifier {
    pub(super) fn other_members(&self) -> Vec<NodeId> {
        self.members.iter().copied().filter(|node| *node != self.settings.own.node).collect()
    }

    /// Asks for a poll of each member, except those known to run an earlier release.
    pub(super) fn poll_upgraded_members(&mut self) {
        for node in self.other_members() {
            let peer = self.peer(node);
            peer.wants_poll |= !peer.is_earlier_release;
        }
    }

    pub(in crate::identity) fn take_polls(&mut self, now: Duration) -> Vec<NodeId> {
        let is_due = |peer: &Peer, gap| peer.polled_at.is_none_or(|at| now >= at + gap);
        if self.is_searching() {
            let interval = if self.state.is_new { POLL_INTERVALS.0 } else { POLL_INTERVALS.1 };
            for node in self.other_members() {
                let peer = self.peer(node);
                // A peer polls this node as soon as it is upgraded.
                let is_skipped = peer.is_earlier_release && peer.has_been_polled;
                peer.wants_poll |= !is_skipped && !peer.is_polling && is_due(peer, interval);
            }
        }
        let mut due = Vec::new();
        for (node, peer) in &mut self.peers {
            if peer.wants_poll && !peer.is_polling && is_due(peer, POLL_GAP) {
                (peer.wants_poll, peer.is_polling, peer.polled_at) = (false, true, Some(now));
                due.push(*node);
            }
        }
        due
    }

    pub(in crate::identity) fn poll_ended(&mut self, node: NodeId, has_replied: bool) {
        let peer = self.peer(node);
        (peer.is_polling, peer.has_been_polled) = (false, true);
        if !has_replied {
            // Ballots would otherwise go on without a quorum.
            (peer.answer, peer.verified, peer.key_groups) = (None, None, None);
        }
    }

    /// Returns how long the agent may sleep unless it is woken, or `None` if it has no work.
    pub(in crate::identity) fn next_wait(&self) -> Option<Duration> {
        match self.peers.values().any(|peer| peer.wants_poll && !peer.is_polling) {
            true => Some(POLL_GAP),
            false => self.is_searching().then_some(POLL_INTERVALS.0 / 2),
        }
    }

    /// Returns the other new founders whose configuration has other groups than this one's.
    pub(in crate::identity) fn disagreeing(&self) -> Vec<NodeId> {
        let new = self.verified().filter(|theirs| theirs.is_new && self.state.is_new);
        new.filter(|theirs| self.has_other_groups(theirs)).map(|theirs| theirs.node).collect()
    }

    /// Returns the peers that this node is waiting for: as a new founder, those that it has not
    /// verified; during an upgrade, those that it has met but cannot verify.
    pub(in crate::identity) fn awaited(&self) -> Vec<NodeId> {
        let is_awaited = |node: &NodeId| {
            let peer = self.peers.get(node);
            match self.state.is_new {
                true => self.state.groups.is_some() && peer.is_none_or(|it| it.verified.is_none()),
                false => {
                    let is_met = |peer: &Peer| peer.answer.is_some() || !peer.callers.is_empty();
                    peer.is_some_and(|peer| {
                        is_met(peer) && !peer.is_earlier_release && !peer.has_confirmed
                    })
                }
            }
        };
        let others = self.electors().iter().filter(|node| **node != self.settings.own.node);
        others.copied().filter(|node| self.is_searching() && is_awaited(node)).collect()
    }
}
