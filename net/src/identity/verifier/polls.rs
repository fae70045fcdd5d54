//! Schedules the polls, with which a node exchanges credentials outside of its connections.

use std::time::Duration;

use raft_core::NodeId;

use super::{Peer, Verifier};

/// The shortest time between two polls of a peer.
const POLL_GAP: Duration = Duration::from_millis(10);
/// The time between repeated polls of a peer.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The same while an upgraded cluster has no UUID.
const UPGRADE_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Peer {
    /// Returns the time from the last poll to the next, or `None` if none is wanted now.
    fn next_poll_gap(&self) -> Option<Duration> {
        if self.is_polling {
            None
        } else if self.wants_poll {
            Some(POLL_GAP)
        } else {
            (self.wants_retry || self.is_lost).then_some(POLL_INTERVAL)
        }
    }
}

impl Verifier {
    pub(super) fn other_members(&self) -> Vec<NodeId> {
        self.members.iter().copied().filter(|node| *node != self.settings.own.node).collect()
    }

    pub(super) fn poll_members(&mut self) {
        for node in self.other_members() {
            self.peer(node).wants_poll = true;
        }
    }

    pub(in crate::identity) fn set_connected(&mut self, node: NodeId, is_connected: bool) {
        let was_connected = std::mem::replace(&mut self.peer(node).is_connected, is_connected);
        if was_connected && !is_connected {
            self.forget_plaintext_address(node);
        }
        self.update_lost_members();
    }

    /// Unless this node is a founder, it polls the members that are not connected. One may return
    /// on an empty directory, with a configuration that lists only the founders. The polls then
    /// show that its cluster is running.
    pub(super) fn update_lost_members(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.is_lost = false);
        if self.settings.checks_addresses && (self.state.joins || self.state.groups.is_none()) {
            for node in self.other_members() {
                let peer = self.peer(node);
                peer.is_lost = !peer.is_connected;
            }
        }
    }

    pub(in crate::identity) fn take_polls(&mut self, now: Duration) -> Vec<NodeId> {
        let is_due = |peer: &Peer, gap| peer.polled_at.is_none_or(|at| now >= at + gap);
        if self.is_searching() {
            let interval = if self.state.is_new { POLL_INTERVAL } else { UPGRADE_POLL_INTERVAL };
            // The node's own name may not resolve yet.
            if !self.is_at_own_address() {
                self.peer(self.settings.own.node).wants_retry = true;
            }
            for node in self.other_members() {
                let peer = self.peer(node);
                peer.wants_poll |= !peer.is_polling && is_due(peer, interval);
            }
        }
        let mut due = Vec::new();
        for (node, peer) in &mut self.peers {
            if peer.next_poll_gap().is_some_and(|gap| is_due(peer, gap)) {
                (peer.wants_poll, peer.wants_retry) = (false, false);
                (peer.is_polling, peer.polled_at) = (true, Some(now));
                peer.callers.poll_started();
                due.push(*node);
            }
        }
        due
    }

    pub(in crate::identity) fn poll_ended(&mut self, node: NodeId, has_replied: bool) {
        if node == self.settings.own.node {
            self.own_address.poll_ended();
        }
        let peer = self.peer(node);
        (peer.is_polling, peer.has_been_polled) = (false, true);
        peer.callers.poll_ended();
        if !has_replied {
            // Ballots would otherwise go on without a quorum.
            (peer.answer, peer.verified, peer.key_groups) = (None, None, None);
        }
    }

    /// Returns how long the agent may sleep unless it is woken, or `None` if it has no work.
    pub(in crate::identity) fn next_wait(&self) -> Option<Duration> {
        let gaps = self.peers.values().filter_map(Peer::next_poll_gap);
        let gap = gaps.chain(self.is_searching().then_some(POLL_INTERVAL)).min()?;
        Some(gap.min(POLL_INTERVAL / 2))
    }

    /// Returns the other new founders whose configuration has other groups than this one's.
    pub(in crate::identity) fn disagreeing(&self) -> Vec<NodeId> {
        let new = self.verified().filter(|theirs| theirs.is_new && self.state.is_new);
        let unrestored =
            new.filter(|theirs| theirs.restored_at.or(self.state.restored_at).is_none());
        unrestored.filter(|theirs| self.has_other_groups(theirs)).map(|it| it.node).collect()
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
                    peer.is_some_and(|peer| is_met(peer) && !peer.has_confirmed)
                }
            }
        };
        let others = self.electors().iter().filter(|node| **node != self.settings.own.node);
        others.copied().filter(|node| self.is_searching() && is_awaited(node)).collect()
    }
}
