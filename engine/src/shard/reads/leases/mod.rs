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

use std::collections::BTreeMap;

use multi_raft::PeerShard;
use net::health::{Monitor, Penalty};
use raft_core::{GroupId, NodeId, Storage, Tick};

use self::holder::HeldLeases;
pub(in crate::shard) use self::message::LeaseMessage;
use self::promises::Promises;
use crate::api::config::promise_ticks;
use crate::api::view::leases::LeaseObstacle;
use crate::plant::Plant;
use crate::shard::config::ShardLimits;
use crate::shard::forward::Forwarding;
use crate::shard::{Context, Part, Shard, earliest};

/// A lease is renewed this many times during its length.
const RENEWALS_PER_LEASE: u64 = 3;

/// What a connected peer does about leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Support {
    Disabled,
    Enabled,
}

/// The lease state of a shard. It is empty without the setting.
#[derive(Debug, Default)]
pub(in crate::shard) struct Leases {
    held: HeldLeases,
    promises: Promises,
    peers: BTreeMap<PeerShard, Support>,
    /// Messages with their lease IDs. They wait for the turn, because a promise must count from a
    /// clock reading that follows its request.
    inbox: Vec<(PeerShard, GroupId, u64, LeaseMessage)>,
    obstacle: Option<LeaseObstacle>,
    is_stopping: bool,
    /// When leases are renewed and holders are checked next, if there are any.
    next_renewal: Option<Tick>,
}

impl Leases {
    pub(in crate::shard) fn new(limits: &ShardLimits) -> Self {
        let waits = limits.lease_ticks > 0 && !Plant::RestartForgetsPromises.is_enabled();
        let forgotten_until = waits.then(|| Tick(promise_ticks(limits.lease_ticks)));
        Self { promises: Promises::new(forgotten_until), ..Self::default() }
    }

    pub(in crate::shard) fn shrink_to_fit(&mut self) {
        self.inbox.shrink_to_fit();
    }

    /// Returns the shard of `node` that holds `group`, if it is connected and uses leases.
    fn peer_for(&self, node: NodeId, group: GroupId) -> Option<PeerShard> {
        let mut peers = self.peers.iter().filter(|(_, support)| **support == Support::Enabled);
        peers.find_map(|(peer, _)| peer.serves(node, group).then_some(*peer))
    }

    /// Promises to and from the peer keep running.
    pub(in crate::shard) fn remove_peer(
        &mut self,
        ctx: &Context<impl Storage>,
        monitor: &Monitor,
        peer: PeerShard,
    ) {
        if self.peers.remove(&peer).is_some() {
            // A grant must not reach a later run of the peer. Its last releases still count.
            self.inbox.retain(|(from, .., it)| *from != peer || *it == LeaseMessage::Release);
            self.update_obstacle(ctx, monitor);
        }
    }

    fn set_support(
        &mut self,
        ctx: &Context<impl Storage>,
        monitor: &Monitor,
        peer: PeerShard,
        support: Support,
    ) {
        self.peers.insert(peer, support);
        self.update_obstacle(ctx, monitor);
    }

    /// Call it when a replica starts. It inherits the promises of an earlier one, but no lease.
    pub(in crate::shard) fn bind_new_replica(
        &mut self,
        ctx: &mut Context<impl Storage>,
        forwarding: &mut Forwarding,
        group: GroupId,
    ) {
        if ctx.uses_leases() {
            self.release(forwarding, group);
            self.update_votes(ctx, group);
        }
    }

    /// Call it after each health check.
    pub(in crate::shard) fn update_obstacle(
        &mut self,
        ctx: &Context<impl Storage>,
        monitor: &Monitor,
    ) {
        if !ctx.uses_leases() {
            return;
        }
        let has_disabled_peer = self.peers.values().any(|it| *it == Support::Disabled);
        let is_impaired = monitor.impairment().is_some() || monitor.penalty() != Penalty::default();
        let obstacles = [
            (self.is_stopping, LeaseObstacle::Stopping),
            (is_impaired, LeaseObstacle::Impaired),
            (self.held.is_refused(ctx.now), LeaseObstacle::Refused),
            (has_disabled_peer, LeaseObstacle::PeerDisabled),
        ];
        let obstacle = obstacles.into_iter().find_map(|(applies, it)| applies.then_some(it));
        if std::mem::replace(&mut self.obstacle, obstacle) != obstacle {
            ctx.view.note_lease_obstacle(ctx.index, obstacle);
        }
    }

    pub(in crate::shard) fn receive(
        &mut self,
        ctx: &Context<impl Storage>,
        from: PeerShard,
        group: GroupId,
        id: u64,
        message: LeaseMessage,
    ) {
        if ctx.uses_leases() && !ctx.failed {
            self.inbox.push((from, group, id, message));
        }
    }

    fn schedule_renewal(&mut self, ctx: &Context<impl Storage>) {
        let interval = (ctx.limits.lease_ticks / RENEWALS_PER_LEASE).max(1);
        self.next_renewal.get_or_insert(Tick(ctx.now.0 + interval));
    }

    fn send(
        &self,
        forwarding: &mut Forwarding,
        to: NodeId,
        group: GroupId,
        id: u64,
        message: LeaseMessage,
    ) {
        if let Some(peer) = self.peer_for(to, group) {
            forwarding.send_lease(peer, group, id, message);
        }
    }

    /// Returns the group's leader, if the local replica may give or rely on a promise.
    fn leader(&self, ctx: &Context<impl Storage>, group: GroupId) -> Option<NodeId> {
        let is_running = ctx.replicas.get(group).is_some_and(|replica| !replica.stopped);
        ctx.raft.replica(group).filter(|_| is_running)?.lease_leader()
    }
}

/// A promise outlasts its replica until it expires, and a lease until its next renewal.
impl Part for Leases {
    #[inline]
    fn next_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        earliest([self.next_renewal, self.promises.next_expiry()]).filter(|_| !ctx.failed)
    }
}

impl<S: Storage> Shard<S> {
    /// Tells the peer of a new forwarding stream if this node uses leases.
    pub(in crate::shard) fn add_lease_peer(&mut self, peer: PeerShard) {
        if self.ctx.uses_leases() {
            self.leases.set_support(&self.ctx, &self.monitor, peer, Support::Disabled);
            self.forwarding.send_lease(peer, GroupId(0), 0, LeaseMessage::Enabled);
        }
    }

    /// Call it when a group's term, leader or members have changed. An election or a commit may be
    /// waiting for a lease that has become useless.
    pub(in crate::shard) fn review_leases(&mut self, group: GroupId) {
        if self.ctx.uses_leases() {
            self.review_lease(group);
            self.leases.refuse_departed_holders(&self.ctx, &mut self.forwarding, group);
        }
    }

    /// Gives up all leases for good, so that no write waits for this node after it has stopped.
    pub(crate) fn stop_leases(&mut self) {
        self.leases.is_stopping = true;
        self.leases.update_obstacle(&self.ctx, &self.monitor);
        self.renew_leases();
    }

    /// Handles the messages and timers of leases. The clock must have been read after the input.
    #[inline(never)]
    pub(in crate::shard) fn advance_leases(&mut self) {
        let mut inbox = std::mem::take(&mut self.leases.inbox);
        for (from, group, id, message) in inbox.drain(..) {
            self.handle_lease_message(from, group, id, message);
        }
        self.leases.inbox = inbox;
        if self.leases.next_renewal.take_if(|at| *at <= self.ctx.now).is_some() {
            self.renew_leases();
            self.leases.check_holders(&self.ctx, &mut self.forwarding);
        }
        if self.leases.promises.next_expiry().is_some_and(|at| at <= self.ctx.now) {
            self.leases.expire_promises(&mut self.ctx);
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
            LeaseMessage::Enabled => {
                self.leases.set_support(&self.ctx, &self.monitor, from, Support::Enabled)
            }
            LeaseMessage::Release => self.leases.end_promise(&mut self.ctx, group, node),
            // Either node may run on a directory that has lost its votes.
            _ if self.repair.holds_messages_from(node) => {}
            LeaseMessage::Request { term, asked } => self.promise(from, group, id, term, asked),
            LeaseMessage::Received { index } => {
                self.leases.note_received(&mut self.ctx, node, group, id, index)
            }
            LeaseMessage::Grant { asked, micros, floor } => {
                let since =
                    if Plant::LeaseCountsFromGrant.is_enabled() { self.ctx.now } else { asked };
                let ticks = self.ctx.limits.lease_ticks.min(micros / self.ctx.limits.tick_micros);
                let until = Tick(since.min(self.ctx.now).0 + ticks);
                self.leases.held.extend(node, group, id, until, floor);
            }
            LeaseMessage::Refusal => self.leases.handle_refusal(
                &self.ctx,
                &mut self.forwarding,
                &self.monitor,
                node,
                group,
                id,
            ),
            LeaseMessage::Unknown(_) => {}
        }
    }
}
