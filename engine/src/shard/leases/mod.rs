//! Read leases, under which any voter serves linearizable reads from its own state.
//!
//! A voter whose group is read asks the other voters for *promises* (`promises`), and is then the
//! *holder* of a lease (`holder`). `docs/internals/protocols/LEASES.md` has the safety argument.
//! This file has the timing, the peers and the messages, which travel in order on the forwarding
//! stream.

mod conflicts;
mod holder;
mod message;
mod promises;

use std::collections::{BTreeMap, BTreeSet};

use multi_raft::PeerShard;
use net::health::Penalty;
use raft_core::{GroupId, NodeId, Storage, Tick};

use self::holder::HeldLeases;
pub(super) use self::message::LeaseMessage;
use self::promises::Promises;
use super::Shard;
use super::config::ShardLimits;
use crate::api::config::promise_ticks;
use crate::api::view::leases::LeaseObstacle;
use crate::plant::Plant;

/// A lease is renewed this many times during its length.
const RENEWALS_PER_LEASE: u64 = 3;

/// What a connected peer does about leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Support {
    /// Its release has only leader leases.
    Old,
    Disabled,
    Enabled,
}

/// The lease state of a shard. It is empty without the setting.
#[derive(Debug, Default)]
pub(super) struct Leases {
    held: HeldLeases,
    promises: Promises,
    peers: BTreeMap<PeerShard, Support>,
    /// The nodes whose last connection was from an old release. They may hold leader leases.
    old_nodes: BTreeSet<NodeId>,
    /// Messages with their lease IDs. They wait for the turn, because a promise must count from a
    /// clock reading that follows its request.
    inbox: Vec<(PeerShard, GroupId, u64, LeaseMessage)>,
    obstacle: Option<LeaseObstacle>,
    is_stopping: bool,
    /// When leases are renewed and holders are checked next, if there are any.
    next_renewal: Option<Tick>,
}

impl Leases {
    pub(super) fn new(limits: &ShardLimits) -> Self {
        let waits = limits.lease_ticks > 0 && !Plant::RestartForgetsPromises.is_enabled();
        let forgotten_until = waits.then(|| Tick(promise_ticks(limits.lease_ticks)));
        Self { promises: Promises::new(forgotten_until), ..Self::default() }
    }

    pub(super) fn next_deadline(&self) -> Option<Tick> {
        super::earliest([self.next_renewal, self.promises.next_expiry()])
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.inbox.shrink_to_fit();
    }

    /// Returns the shard of `node` that holds `group`, if it is connected and uses leases.
    fn peer_for(&self, node: NodeId, group: GroupId) -> Option<PeerShard> {
        let mut peers = self.peers.iter().filter(|(_, support)| **support == Support::Enabled);
        peers.find_map(|(peer, _)| peer.serves(node, group).then_some(*peer))
    }
}

impl<S: Storage> Shard<S> {
    #[inline]
    pub(super) fn uses_leases(&self) -> bool {
        self.limits.lease_ticks > 0
    }

    /// Call it after [`Shard::open_forwarding`]. `supported` says whether the peer accepts lease
    /// messages.
    pub(crate) fn add_lease_peer(&mut self, peer: PeerShard, supported: bool) {
        if !self.uses_leases() {
            return;
        }
        if supported {
            self.set_lease_support(peer, Support::Disabled);
            self.forwarding.send_lease(peer, GroupId(0), 0, LeaseMessage::Enabled);
        } else {
            self.set_lease_support(peer, Support::Old);
        }
    }

    /// Promises to and from the peer keep running.
    pub(super) fn remove_lease_peer(&mut self, peer: PeerShard) {
        if self.leases.peers.remove(&peer).is_some() {
            // A grant must not reach a later run of the peer. Its last releases still count.
            self.leases
                .inbox
                .retain(|(from, .., it)| *from != peer || *it == LeaseMessage::Release);
            self.update_lease_obstacle();
        }
    }

    fn set_lease_support(&mut self, peer: PeerShard, support: Support) {
        self.leases.peers.insert(peer, support);
        let had_old = !self.leases.old_nodes.is_empty();
        match support {
            Support::Old => self.leases.old_nodes.insert(peer.node()),
            Support::Disabled | Support::Enabled => self.leases.old_nodes.remove(&peer.node()),
        };
        let has_old = !self.leases.old_nodes.is_empty();
        if has_old != had_old {
            self.replicas.iter().for_each(|it| self.raft.honour_leader_leases(it.id, has_old));
        }
        self.update_lease_obstacle();
    }

    /// Call it when a replica starts. It inherits the promises of an earlier one, but no lease.
    pub(super) fn bind_new_replica(&mut self, group: GroupId) {
        if self.uses_leases() {
            self.release_lease(group);
            self.update_votes(group);
            self.raft.honour_leader_leases(group, !self.leases.old_nodes.is_empty());
        }
    }

    /// Call it when a group's term, leader or members have changed. An election or a commit may be
    /// waiting for a lease that has become useless.
    pub(super) fn review_leases(&mut self, group: GroupId) {
        if self.uses_leases() {
            self.review_lease(group);
            self.refuse_departed_holders(group);
        }
    }

    /// Gives up all leases for good, so that no write waits for this node after it has stopped.
    pub(crate) fn stop_leases(&mut self) {
        self.leases.is_stopping = true;
        self.update_lease_obstacle();
        self.renew_leases();
    }

    /// Call it after each health check.
    pub(super) fn update_lease_obstacle(&mut self) {
        if !self.uses_leases() {
            return;
        }
        let is_member = |node: &NodeId| self.view.node_spec(*node).is_some();
        let has_old_peer = self.leases.old_nodes.iter().any(is_member);
        let has_disabled_peer = self.leases.peers.values().any(|it| *it == Support::Disabled);
        let is_impaired =
            self.monitor.impairment().is_some() || self.monitor.penalty() != Penalty::default();
        let obstacles = [
            (self.leases.is_stopping, LeaseObstacle::Stopping),
            (has_old_peer, LeaseObstacle::OldPeer),
            (is_impaired, LeaseObstacle::Impaired),
            (self.leases.held.is_refused(self.now), LeaseObstacle::Refused),
            (has_disabled_peer, LeaseObstacle::PeerDisabled),
        ];
        let obstacle = obstacles.into_iter().find_map(|(applies, it)| applies.then_some(it));
        if std::mem::replace(&mut self.leases.obstacle, obstacle) != obstacle {
            self.view.note_lease_obstacle(self.index, obstacle);
        }
    }

    pub(super) fn receive_lease_message(
        &mut self,
        from: PeerShard,
        group: GroupId,
        id: u64,
        message: LeaseMessage,
    ) {
        if self.uses_leases() && !self.failed {
            self.leases.inbox.push((from, group, id, message));
        }
    }

    /// Handles the messages and timers of leases. The clock must have been read after the input.
    #[inline(never)]
    pub(super) fn advance_leases(&mut self) {
        let mut inbox = std::mem::take(&mut self.leases.inbox);
        for (from, group, id, message) in inbox.drain(..) {
            self.handle_lease_message(from, group, id, message);
        }
        self.leases.inbox = inbox;
        if self.leases.next_renewal.take_if(|at| *at <= self.now).is_some() {
            self.renew_leases();
            self.check_holders();
        }
        if self.leases.promises.next_expiry().is_some_and(|at| at <= self.now) {
            self.expire_promises();
        }
    }

    fn handle_lease_message(
        &mut self,
        from: PeerShard,
        group: GroupId,
        id: u64,
        message: LeaseMessage,
    ) {
        let node = from.node();
        match message {
            LeaseMessage::Enabled => self.set_lease_support(from, Support::Enabled),
            LeaseMessage::Release => self.end_promise(group, node),
            // Either node may run on a directory that has lost its votes.
            _ if self.holds_messages_from(node) => {}
            LeaseMessage::Request { term, asked } => self.promise(from, group, id, term, asked),
            LeaseMessage::Received { index } => self.note_received(node, group, id, index),
            LeaseMessage::Grant { asked, micros, floor } => {
                let since = if Plant::LeaseCountsFromGrant.is_enabled() { self.now } else { asked };
                let ticks = self.limits.lease_ticks.min(micros / self.limits.tick_micros);
                let until = Tick(since.min(self.now).0 + ticks);
                self.leases.held.extend(node, group, id, until, floor);
            }
            LeaseMessage::Refusal => self.handle_refusal(node, group, id),
            LeaseMessage::Unknown(_) => {}
        }
    }

    fn schedule_renewal(&mut self) {
        let interval = (self.limits.lease_ticks / RENEWALS_PER_LEASE).max(1);
        self.leases.next_renewal.get_or_insert(Tick(self.now.0 + interval));
    }

    fn send_lease_message(&mut self, to: NodeId, group: GroupId, id: u64, message: LeaseMessage) {
        if let Some(peer) = self.leases.peer_for(to, group) {
            self.forwarding.send_lease(peer, group, id, message);
        }
    }

    /// Returns the group's leader, if the local replica may give or rely on a promise.
    fn lease_leader(&self, group: GroupId) -> Option<NodeId> {
        let is_running = self.replicas.get(group).is_some_and(|replica| !replica.stopped);
        let is_allowed = self.leases.obstacle != Some(LeaseObstacle::OldPeer);
        self.raft.replica(group).filter(|_| is_running && is_allowed)?.lease_leader()
    }
}
