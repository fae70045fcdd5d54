//! The holder's side of a lease: requests, renewals, and the check before each read.

use std::collections::BTreeMap;
use std::time::Duration;

use multi_raft::MultiReady;
use net::health::Monitor;
use raft_core::{GroupId, Index, NodeId, Storage, Term, Tick};

use super::conflicts::PendingWrites;
use super::{LeaseMessage, Leases};
use crate::api::id_map::GroupMap;
use crate::api::view::leases::LeaseObstacle;
use crate::plant::Plant;
use crate::shard::apply::backlog::Backlog;
use crate::shard::forward::Forwarding;
use crate::shard::{Context, Shard};

/// The most leases of a shard. This bounds the cost of renewals; further groups do without.
const LEASES_MAX: usize = 4096;
/// A lease ends when its group has not been read for this many election timeouts.
const IDLE_TIMEOUTS: u64 = 8;
/// A holder reports entries before they are durable if a peer's disk is this much faster.
const SLOWER_DISK: Duration = Duration::from_millis(1);

#[derive(Debug)]
struct Lease {
    /// Tells this lease from released ones, whose grants may still arrive.
    id: u64,
    term: Term,
    /// The nodes that were asked, and until when the promise of each can be relied on.
    promises: Vec<(NodeId, Tick)>,
    /// The leader may commit up to this index without an acknowledgement.
    floor: Index,
    last_read: Tick,
    pending: PendingWrites,
}

/// The leases that a shard holds or has asked for.
#[derive(Debug, Default)]
pub(super) struct HeldLeases {
    by_group: GroupMap<Lease>,
    last_id: u64,
    /// The leaders that have refused a lease, and when to ask each again.
    refusals: BTreeMap<NodeId, Tick>,
    /// Until when the node's status shows a refusal.
    refused_until: Tick,
    reports_receipts: bool,
}

impl HeldLeases {
    pub(super) fn is_refused(&self, now: Tick) -> bool {
        now < self.refused_until
    }

    /// Records a promise of `node`.
    pub(super) fn extend(
        &mut self,
        node: NodeId,
        group: GroupId,
        id: u64,
        until: Tick,
        floor: Index,
    ) {
        let Some(lease) = self.by_group.get_mut(&group).filter(|it| it.id == id) else { return };
        if !Plant::LeaseSkipsCatchUp.is_enabled() {
            lease.floor = lease.floor.max(floor);
        }
        for (_, end) in lease.promises.iter_mut().filter(|(asked, _)| *asked == node) {
            *end = until.max(*end);
        }
    }
}

impl Leases {
    #[inline(never)]
    fn has_conflict(
        &mut self,
        ctx: &Context<impl Storage>,
        backlog: &Backlog,
        group: GroupId,
        last: Index,
        query: &[u8],
    ) -> bool {
        if Plant::MissedConflict.is_enabled() {
            return false;
        }
        let lease = self.held.by_group.get_mut(&group);
        let parts = lease.zip(ctx.raft.replica(group)).zip(ctx.replicas.get(group));
        let Some(((lease, core), replica)) = parts else { return true };
        let unapplied = (replica.applied.index, last);
        let check = || lease.pending.conflict(core, &*replica.machine, unapplied, query);
        backlog.contains(group) || ctx.panics.query(group, check).unwrap_or(true)
    }

    fn read_index(&self, ctx: &Context<impl Storage>, group: GroupId) -> Option<Index> {
        let lease = self.held.by_group.get(&group)?;
        let core = ctx.raft.replica(group).filter(|core| core.term() == lease.term)?;
        let has_promised = |node| lease.promises.iter().any(|it| it.0 == node && ctx.now < it.1);
        core.lease_read_index(lease.floor, has_promised)
    }

    fn request_promises(
        &mut self,
        ctx: &Context<impl Storage>,
        forwarding: &mut Forwarding,
        group: GroupId,
    ) {
        self.schedule_renewal(ctx);
        let Some(core) = ctx.raft.replica(group) else { return };
        let (voters, leader) = (&core.conf().voters, core.leader());
        // Of up to three voters, a follower and the leader are a quorum.
        let needs_all = leader == Some(ctx.node) || voters.len() > 3 || core.conf().is_joint();
        for &node in voters.iter().filter(|node| needs_all || Some(**node) == leader) {
            let Some(peer) = self.peer_for(node, group) else { continue };
            let Some(lease) = self.held.by_group.get_mut(&group) else { return };
            if lease.promises.iter().all(|(asked, _)| *asked != node) {
                lease.promises.push((node, Tick(0)));
            }
            let request = LeaseMessage::Request { term: lease.term, asked: ctx.now };
            forwarding.send_lease(peer, group, lease.id, request);
        }
    }

    pub(super) fn release(&mut self, forwarding: &mut Forwarding, group: GroupId) {
        let Some(lease) = self.held.by_group.remove(&group) else { return };
        for (node, _) in lease.promises {
            self.send(forwarding, node, group, lease.id, LeaseMessage::Release);
        }
    }

    pub(super) fn handle_refusal(
        &mut self,
        ctx: &Context<impl Storage>,
        forwarding: &mut Forwarding,
        monitor: &Monitor,
        leader: NodeId,
        group: GroupId,
        id: u64,
    ) {
        if self.held.by_group.get(&group).is_some_and(|lease| lease.id == id) {
            self.release(forwarding, group);
            self.held.refusals.insert(leader, Tick(ctx.now.0 + ctx.limits.lease_ticks));
            self.held.refused_until = ctx.after_timeouts(1);
            self.update_obstacle(ctx, monitor);
        }
    }

    /// Tells the leaders of the entries that are about to be written, if this disk would delay
    /// their commit. Otherwise the acknowledgement that follows the write is enough.
    #[inline(never)]
    pub(in crate::shard) fn report_receipts(
        &mut self,
        ctx: &Context<impl Storage>,
        forwarding: &mut Forwarding,
        ready: &MultiReady,
    ) {
        if !self.held.reports_receipts {
            return;
        }
        for &(group, _) in &ready.entries_to_persist {
            let Some(lease) = self.held.by_group.get_mut(&group) else { continue };
            let core = ctx.raft.replica(group).filter(|core| core.term() == lease.term);
            let receipt = core.and_then(|core| core.leader().zip(core.received_index()));
            if let Some((leader, index)) = receipt.filter(|(_, index)| *index > lease.floor) {
                lease.floor = index;
                let id = lease.id;
                self.send(forwarding, leader, group, id, LeaseMessage::Received { index });
            }
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Returns whether the present state of an in-memory state machine answers `query`
    /// linearizably. The clock must have been read after the query arrived.
    #[inline]
    pub(crate) fn is_readable_now(&mut self, group: GroupId, query: &[u8]) -> bool {
        // Without leases, only a sole voter can. That is the cheapest test.
        (self.ctx.uses_leases() || self.ctx.voters(group).len() == 1)
            && !self.ctx.is_on_disk
            && self
                .local_read_index(group, query)
                .is_some_and(|it| self.backlog.is_readable_at(&self.ctx, group, it))
    }

    /// Returns the index that the local replica must apply before it serves `query`, or `None` if
    /// the query needs another node.
    #[inline]
    pub(in crate::shard::reads) fn local_read_index(
        &mut self,
        group: GroupId,
        query: &[u8],
    ) -> Option<Index> {
        let replica = self.ctx.replicas.get(group).filter(|it| !it.stopped && !self.ctx.failed)?;
        let applied = replica.applied.index;
        self.ctx
            .panics
            .query(group, || replica.machine.allows_local_read(query))
            .filter(|it| *it)?;
        let index = self.use_lease(group)?;
        let must_wait = index > applied
            && self.leases.has_conflict(&self.ctx, &self.backlog, group, index, query);
        Some(if must_wait { index } else { applied })
    }

    /// Returns an index that no committed entry exceeds, if the local replica has a lease or is the
    /// sole voter. Keeps the lease alive, or asks for one.
    #[inline]
    pub(in crate::shard::reads) fn use_lease(&mut self, group: GroupId) -> Option<Index> {
        if let Some(lease) = self.leases.held.by_group.get_mut(&group) {
            lease.last_read = self.ctx.now;
            return self.leases.read_index(&self.ctx, group);
        }
        let index = self.ctx.raft.replica(group)?.lease_read_index(Index(0), |_| false);
        if index.is_none() && self.ctx.uses_leases() {
            self.begin_lease(group);
        }
        index
    }

    #[cold]
    fn begin_lease(&mut self, group: GroupId) {
        let HeldLeases { by_group, refusals, .. } = &self.leases.held;
        let retry = self.ctx.raft.leader(group).and_then(|leader| refusals.get(&leader));
        if by_group.len() >= LEASES_MAX || retry.is_some_and(|at| *at > self.ctx.now) {
            return;
        }
        let Some(term) = self.term_for_lease(group) else { return };
        let held = &mut self.leases.held;
        held.last_id += 1;
        let lease = Lease {
            id: held.last_id,
            term,
            promises: Vec::new(),
            floor: Index(0),
            last_read: self.ctx.now,
            pending: PendingWrites::default(),
        };
        held.by_group.insert(group, lease);
        self.leases.request_promises(&self.ctx, &mut self.forwarding, group);
    }

    /// Returns the current term, if the local replica is fit to hold a lease.
    fn term_for_lease(&self, group: GroupId) -> Option<Term> {
        let leader = self.leases.leader(&self.ctx, group).filter(|_| !self.leases.is_stopping)?;
        // Only the lease of a follower can delay writes.
        let is_fit = leader == self.ctx.node
            || self.leases.obstacle != Some(LeaseObstacle::Impaired)
                && self.leases.peer_for(leader, group).is_some()
                && !self.is_lagging(group);
        self.ctx.raft.replica(group).filter(|_| is_fit).map(|core| core.term())
    }

    /// Renews the leases that are in use, and releases the others.
    pub(super) fn renew_leases(&mut self) {
        let mut valid = 0;
        for group in Vec::from_iter(self.leases.held.by_group.keys().copied()) {
            if self.review_lease(group) {
                valid += u64::from(self.leases.read_index(&self.ctx, group).is_some());
                self.leases.request_promises(&self.ctx, &mut self.forwarding, group);
            }
        }
        self.ctx.metrics.leases().read_leases.set(valid);
        self.leases.held.reports_receipts = has_slower_disk(&self.ctx, &self.monitor);
        if self.leases.held.by_group.is_empty() {
            self.leases.held.by_group.shrink_to_fit();
        }
    }

    /// Releases the group's lease if it is idle or can no longer be used. Returns whether it stays.
    pub(super) fn review_lease(&mut self, group: GroupId) -> bool {
        let Some(lease) = self.leases.held.by_group.get(&group) else { return false };
        let idle_ticks = self.ctx.timeout_ticks(IDLE_TIMEOUTS);
        let stays = self.ctx.now.0 < lease.last_read.0 + idle_ticks
            && self.term_for_lease(group) == Some(lease.term);
        if !stays {
            self.leases.release(&mut self.forwarding, group);
        }
        stays
    }
}

fn has_slower_disk(ctx: &Context<impl Storage>, monitor: &Monitor) -> bool {
    let mut latencies = monitor.conditions(ctx.node).map(|it| it.disk_latency);
    let own = latencies.next().unwrap_or_default();
    latencies.any(|other| !other.is_zero() && own > other + SLOWER_DISK)
}
