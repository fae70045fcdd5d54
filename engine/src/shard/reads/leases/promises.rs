//! The promises that a shard has given to holders, and the suspension of holders that delay writes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use multi_raft::PeerShard;
use net::health::{Monitor, Penalty};
use raft_core::{GroupId, Index, NodeId, Storage, Term, Tick};

use super::{LeaseMessage, Leases};
use crate::api::config::promise_ticks;
use crate::plant::Plant;
use crate::shard::forward::Forwarding;
use crate::shard::health::monitor::penalty_of;
use crate::shard::{Context, Shard, earliest};

/// A first suspension lasts one election timeout. Each relapse doubles that, this many times.
const DOUBLINGS_MAX: u32 = 6;
/// A suspension is a relapse within this many election timeouts of the end of the last one.
const RELAPSE_TIMEOUTS: u64 = 16;

#[derive(Debug)]
struct Promise {
    lease_id: u64,
    term: Term,
    until: Tick,
    /// On the leader: the index that a quorum had at the last check.
    expected: Index,
}

#[derive(Clone, Copy, Debug)]
struct Suspension {
    until: Tick,
    doublings: u32,
}

/// The running promises of a shard. They stay when their replica is reloaded or destroyed.
#[derive(Debug, Default)]
pub(super) struct Promises {
    running: BTreeMap<(GroupId, NodeId), Promise>,
    /// No promise expires before this time.
    next_expiry: Option<Tick>,
    /// Until when promises of the node's last run may be running, in any group.
    forgotten_until: Option<Tick>,
    suspensions: BTreeMap<NodeId, Suspension>,
}

impl Promises {
    pub(super) fn new(forgotten_until: Option<Tick>) -> Self {
        Self { forgotten_until, next_expiry: forgotten_until, ..Self::default() }
    }

    pub(super) fn next_expiry(&self) -> Option<Tick> {
        self.next_expiry
    }

    fn is_suspended(&self, node: NodeId, now: Tick) -> bool {
        self.suspensions.get(&node).is_some_and(|suspension| now < suspension.until)
    }
}

fn of_group(group: GroupId) -> RangeInclusive<(GroupId, NodeId)> {
    (group, NodeId(0))..=(group, NodeId(u64::MAX))
}

impl Leases {
    /// On the leader: makes commits wait for a healthy follower, and returns its floor.
    fn add_holder(
        &mut self,
        ctx: &mut Context<impl Storage>,
        forwarding: &mut Forwarding,
        monitor: &Monitor,
        holder: PeerShard,
        group: GroupId,
    ) -> Option<Index> {
        if monitor.is_lossy((holder.node(), holder.shard())) {
            self.suspend_holder(ctx, forwarding, holder.node());
            return None;
        }
        if penalty_of(monitor, holder) != Penalty::default() {
            return None;
        }
        let floor = ctx.raft.add_lease_holder(group, holder.node())?;
        if Plant::CommitIgnoresHolder.is_enabled() {
            ctx.raft.remove_lease_holder(group, holder.node());
        }
        self.schedule_renewal(ctx);
        Some(floor)
    }

    pub(super) fn note_received(
        &self,
        ctx: &mut Context<impl Storage>,
        holder: NodeId,
        group: GroupId,
        id: u64,
        index: Index,
    ) {
        let term = ctx.raft.replica(group).map(|core| core.term());
        let promise = self.promises.running.get(&(group, holder));
        if promise.is_some_and(|it| it.lease_id == id && Some(it.term) == term) {
            ctx.raft.holder_received(group, holder, index);
        }
    }

    pub(super) fn end_promise(
        &mut self,
        ctx: &mut Context<impl Storage>,
        group: GroupId,
        holder: NodeId,
    ) {
        if self.promises.running.remove(&(group, holder)).is_some() {
            ctx.raft.remove_lease_holder(group, holder);
            self.update_votes(ctx, group);
        }
    }

    /// Withholds the votes of a replica for as long as any promise may be running.
    pub(super) fn update_votes(&self, ctx: &mut Context<impl Storage>, group: GroupId) {
        let promises = &self.promises;
        let has_promised = promises.running.range(of_group(group)).next().is_some()
            && !Plant::VoteIgnoresPromise.is_enabled();
        match has_promised || promises.forgotten_until.is_some() {
            true => ctx.raft.withhold_votes(group),
            false => ctx.raft.release_votes(group),
        }
    }

    pub(super) fn expire_promises(&mut self, ctx: &mut Context<impl Storage>) {
        if self.promises.forgotten_until.take_if(|until| *until <= ctx.now).is_some() {
            for group in Vec::from_iter(ctx.raft.groups()) {
                self.update_votes(ctx, group);
            }
        }
        let expired = self.promises.running.iter().filter(|(_, it)| it.until <= ctx.now);
        for (group, holder) in Vec::from_iter(expired.map(|(key, _)| *key)) {
            ctx.metrics.leases().lease_timeouts.add(1);
            self.end_promise(ctx, group, holder);
        }
        let promises = &mut self.promises;
        let first = promises.running.values().map(|promise| promise.until).min();
        promises.next_expiry = earliest([first, promises.forgotten_until]);
    }

    /// Suspends the holders that still lack entries which a quorum had at the last check.
    pub(super) fn check_holders(
        &mut self,
        ctx: &Context<impl Storage>,
        forwarding: &mut Forwarding,
    ) {
        let (mut late, mut has_holders) = (BTreeSet::new(), false);
        for (&(group, holder), promise) in &mut self.promises.running {
            let Some(core) = ctx.raft.replica(group) else { continue };
            let Some((index, quorum)) = core.holder_index(holder).zip(core.quorum_index()) else {
                continue;
            };
            has_holders = true;
            if index < std::mem::replace(&mut promise.expected, quorum) {
                late.insert(holder);
            }
        }
        late.into_iter().for_each(|holder| self.suspend_holder(ctx, forwarding, holder));
        if has_holders {
            self.schedule_renewal(ctx);
        }
    }

    /// Stops granting leases to a node, in all groups that this shard leads, and asks for them
    /// back.
    fn suspend_holder(
        &mut self,
        ctx: &Context<impl Storage>,
        forwarding: &mut Forwarding,
        node: NodeId,
    ) {
        if self.promises.is_suspended(node, ctx.now) {
            return;
        }
        let relapse_ticks = ctx.timeout_ticks(RELAPSE_TIMEOUTS);
        let last = self.promises.suspensions.get(&node);
        let recent = last.filter(|last| ctx.now.0 < last.until.0 + relapse_ticks);
        let doublings = recent.map_or(0, |last| DOUBLINGS_MAX.min(last.doublings + 1));
        let until = ctx.after_timeouts(1 << doublings);
        self.promises.suspensions.insert(node, Suspension { until, doublings });
        ctx.metrics.leases().lease_refusals.add(1);
        let millis = (until.0 - ctx.now.0) * ctx.limits.tick_micros / 1000;
        tracing::info!(%node, millis, "read leases of a peer suspended because it delays writes");
        let held = self.promises.running.keys().filter(|(_, holder)| *holder == node);
        for (group, holder) in Vec::from_iter(held.copied()) {
            self.refuse_holder(ctx, forwarding, group, holder);
        }
    }

    /// A removed member gets no more entries, so it would not learn that it blocks the commits.
    pub(super) fn refuse_departed_holders(
        &self,
        ctx: &Context<impl Storage>,
        forwarding: &mut Forwarding,
        group: GroupId,
    ) {
        let holders = self.promises.running.range(of_group(group)).map(|(key, _)| key.1);
        for holder in Vec::from_iter(holders.filter(|it| !ctx.voters(group).contains(it))) {
            self.refuse_holder(ctx, forwarding, group, holder);
        }
    }

    /// Asks a holder to release its lease, if commits of this shard wait for it.
    fn refuse_holder(
        &self,
        ctx: &Context<impl Storage>,
        forwarding: &mut Forwarding,
        group: GroupId,
        holder: NodeId,
    ) {
        let waits = ctx.raft.replica(group).is_some_and(|it| it.holder_index(holder).is_some());
        if let Some(promise) = self.promises.running.get(&(group, holder)).filter(|_| waits) {
            self.send(forwarding, holder, group, promise.lease_id, LeaseMessage::Refusal);
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Handles a request. One that cannot be granted yet gets no reply, since the holder repeats
    /// it.
    pub(super) fn promise(
        &mut self,
        holder: PeerShard,
        group: GroupId,
        lease_id: u64,
        term: Term,
        asked: Tick,
    ) {
        let is_current = self.ctx.raft.replica(group).is_some_and(|core| core.term() == term);
        let Some(leader) = self.leases.leader(&self.ctx, group).filter(|_| is_current) else {
            return;
        };
        let mut floor = Index(0);
        if leader == self.ctx.node {
            if self.leases.promises.is_suspended(holder.node(), self.ctx.now) {
                return self.forwarding.send_lease(holder, group, lease_id, LeaseMessage::Refusal);
            }
            let Some(index) = self.leases.add_holder(
                &mut self.ctx,
                &mut self.forwarding,
                &self.monitor,
                holder,
                group,
            ) else {
                return;
            };
            floor = index;
        }
        let until = Tick(self.ctx.now.0 + promise_ticks(self.ctx.limits.lease_ticks));
        let promises = &mut self.leases.promises;
        let earlier = promises.running.get(&(group, holder.node())).filter(|it| it.term == term);
        let expected = earlier.map_or(Index(0), |promise| promise.expected);
        promises
            .running
            .insert((group, holder.node()), Promise { lease_id, term, until, expected });
        promises.next_expiry.get_or_insert(until);
        self.leases.update_votes(&mut self.ctx, group);
        let micros = self.ctx.limits.lease_ticks * self.ctx.limits.tick_micros;
        let grant = LeaseMessage::Grant { asked, micros, floor };
        self.forwarding.send_lease(holder, group, lease_id, grant);
    }
}
