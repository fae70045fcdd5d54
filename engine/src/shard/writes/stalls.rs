//! Detects groups that keep their leader but commit nothing. The leader refuses further writes
//! with the cause, and fails the requests in flight instead of leaving them without a reply.
//!
//! Full disks are detected soon. A peer with a full disk announces itself as draining. So does one
//! that shuts down, but that one still acknowledges entries.
//!
//! Any other cause shows only by its duration. For example, a replica that is being rebuilt replies
//! to heartbeats long before it can store an entry, so its leader stays if the third node stops.

use std::collections::BTreeMap;

use raft_core::{GroupId, Index, NodeId, Storage, Term, Tick};

use crate::api::busy::BusyCause;
use crate::shard::leadership::Leadership;
use crate::shard::replicas::replica::Replica;
use crate::shard::replication::persist::Persistence;
use crate::shard::requests::deferred::Deferred;
use crate::shard::{Context, Effects, Part, Shard};

/// The requests of a stalled group fail after this many election timeouts.
const STALL_TIMEOUTS: u64 = 2;
/// Without a full disk, a group is stalled once it has been seen to commit nothing for this long.
/// With the interval below, that is less than the time after which a forwarded request is lost.
const COMMIT_TIMEOUTS: u64 = 16;
/// The interval between two searches for such groups, in election timeouts.
const SEARCH_TIMEOUTS: u64 = 4;
/// A search visits this many replicas per tick.
const SEARCH_STEP: usize = 4096;

/// The term and commit index of a leader whose log has uncommitted entries.
type CommitPosition = (Term, Index);

/// The groups that may be stalled, and the times of the next checks.
#[derive(Debug, Default)]
pub(in crate::shard) struct Stalls {
    /// When `draining` was last updated.
    updated: Tick,
    draining: Vec<NodeId>,
    /// The groups whose uncommitted entries need a draining peer: their commit index, and the time
    /// at which they count as stalled if it is still the same.
    waiting: BTreeMap<GroupId, (Index, Tick)>,
    next_check: Tick,
    /// The groups whose requests may be waiting for a full disk: their applied index, and the time
    /// at which the requests fail if it is still the same.
    watched: BTreeMap<GroupId, (Index, Tick)>,
    /// The groups that a search has found with requests and uncommitted entries, and the time from
    /// which they are stalled if their position is still the same.
    uncommitted: BTreeMap<GroupId, (CommitPosition, Tick)>,
    /// The earliest of those times. It spares writes a lookup while every group commits.
    earliest_stall: Tick,
    /// When the search continues, and at which place of the replicas.
    next_search: (Tick, usize),
}

/// The deadline is that of the next search. See also [`Stalls::next_stall_check`].
impl Part for Stalls {
    #[inline]
    fn next_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        (ctx.requests > 0 && !ctx.failed).then_some(self.next_search.0)
    }

    fn forget(&mut self, group: GroupId, _: bool) {
        self.waiting.remove(&group);
        self.watched.remove(&group);
        self.uncommitted.remove(&group);
    }
}

impl Stalls {
    /// Whether a group that this shard leads has waited for draining peers for an election timeout.
    #[inline]
    pub(in crate::shard) fn waits_for_full_disks(
        &mut self,
        ctx: &Context<impl Storage>,
        leadership: &Leadership,
        group: GroupId,
    ) -> bool {
        self.has_draining_peers(ctx.now, leadership) && self.is_stalled(ctx, group)
    }

    #[inline]
    fn has_draining_peers(&mut self, now: Tick, leadership: &Leadership) -> bool {
        if self.updated != now {
            self.update_draining_peers(now, leadership);
        }
        !self.draining.is_empty()
    }

    #[cold]
    fn update_draining_peers(&mut self, now: Tick, leadership: &Leadership) {
        self.updated = now;
        self.draining = leadership.balance().draining_peers().collect();
        if self.draining.is_empty() {
            self.waiting.clear();
        }
    }

    /// Returns the commit index of a group whose uncommitted entries need a draining peer.
    fn commit_awaiting_draining(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
    ) -> Option<Index> {
        let core = ctx.raft.replica(group)?;
        let is_draining = |node: &NodeId| self.draining.contains(node);
        let is_silent = |node: &NodeId| core.peers().any(|peer| peer.id == *node && !peer.active);
        let is_blocked = |voters: &Vec<NodeId>| {
            let out = voters.iter().filter(|node| is_draining(node) || is_silent(node)).count();
            voters.iter().any(is_draining) && 2 * out >= voters.len()
        };
        let (conf, commit) = (core.conf(), core.commit());
        let needs_draining = is_blocked(&conf.voters) || is_blocked(&conf.voters_outgoing);
        (needs_draining && commit != core.status().last.index).then_some(commit)
    }

    #[cold]
    fn is_stalled(&mut self, ctx: &Context<impl Storage>, group: GroupId) -> bool {
        let Some(commit) = self.commit_awaiting_draining(ctx, group) else {
            self.waiting.remove(&group);
            return false;
        };
        let fresh = (commit, ctx.after_timeouts(1));
        let waiting = self.waiting.entry(group).or_insert(fresh);
        if waiting.0 != commit {
            *waiting = fresh;
        }
        waiting.1 <= ctx.now
    }

    /// Returns when [`Shard::expire_stalled`] may have work.
    pub(in crate::shard) fn next_stall_check(
        &self,
        ctx: &Context<impl Storage>,
        leadership: &Leadership,
        persistence: &Persistence,
    ) -> Option<Tick> {
        let has_cause =
            || persistence.is_stuck() || leadership.balance().draining_peers().next().is_some();
        (ctx.requests > 0 && !ctx.failed && has_cause()).then_some(self.next_check)
    }

    /// Returns the cause if this leader has committed nothing for [`COMMIT_TIMEOUTS`].
    #[inline]
    pub(in crate::shard) fn commit_stall(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
    ) -> Option<BusyCause> {
        if ctx.now < self.earliest_stall || self.uncommitted.is_empty() {
            return None;
        }
        self.stall_cause(ctx, group)
    }

    #[cold]
    fn stall_cause(&self, ctx: &Context<impl Storage>, group: GroupId) -> Option<BusyCause> {
        let &(position @ (_, commit), from) = self.uncommitted.get(&group)?;
        if ctx.now < from || commit_position(ctx, group) != Some(position) {
            return None;
        }
        let is_durable = ctx.raft.replica(group)?.storage().last_index() > commit;
        Some(if is_durable { BusyCause::Replication } else { BusyCause::WalBacklog })
    }
}

impl<S: Storage> Shard<S> {
    /// Fails the requests of the groups that full disks have stalled. Checks once per election
    /// timeout, and visits the replicas only while a disk may be full.
    pub(in crate::shard) fn expire_stalled(&mut self, io: &mut impl Effects) {
        if self.ctx.now < self.stalls.next_check {
            return;
        }
        self.stalls.next_check = self.ctx.after_timeouts(1);
        let before = std::mem::take(&mut self.stalls.watched);
        let is_full = self.persistence.is_full(self.ctx.now);
        if self.ctx.requests == 0
            || !is_full && !self.stalls.has_draining_peers(self.ctx.now, &self.leadership)
        {
            return;
        }
        let has_requests = |r: &&Replica| has_requests_in_flight(&self.deferred, r);
        let may_be_stalled = |r: &&Replica| {
            is_full || r.leading && self.stalls.commit_awaiting_draining(&self.ctx, r.id).is_some()
        };
        let watch = |r: &Replica| {
            let earlier = before.get(&r.id).filter(|(applied, _)| *applied == r.applied.index);
            let fresh = (r.applied.index, self.ctx.after_timeouts(STALL_TIMEOUTS));
            (r.id, earlier.copied().unwrap_or(fresh))
        };
        let watched =
            self.ctx.replicas.iter().filter(has_requests).filter(may_be_stalled).map(watch);
        let watched = BTreeMap::from_iter(watched);
        for (group, (_, deadline)) in &watched {
            if *deadline <= self.ctx.now {
                self.fail_stalled(*group, BusyCause::DiskFull, io);
            }
        }
        self.stalls.watched = watched;
    }

    /// Searches for groups that commit nothing, and fails the requests of the stalled ones.
    #[inline]
    pub(in crate::shard) fn expire_uncommitted(&mut self, io: &mut impl Effects) {
        if self.stalls.next_deadline(&self.ctx).is_some_and(|at| at <= self.ctx.now) {
            self.search_uncommitted(io);
        }
    }

    #[cold]
    fn search_uncommitted(&mut self, io: &mut impl Effects) {
        let mut found = std::mem::take(&mut self.stalls.uncommitted);
        found.retain(|group, (position, _)| commit_position(&self.ctx, *group) == Some(*position));
        let start = self.stalls.next_search.1;
        let end = self.ctx.replicas.places().min(start + SEARCH_STEP);
        let replicas = (start..end).filter_map(|place| self.ctx.replicas.at(place));
        let busy = replicas.filter(|it| it.leading && has_requests_in_flight(&self.deferred, it));
        let busy =
            Vec::from_iter(busy.filter_map(|it| Some((it.id, commit_position(&self.ctx, it.id)?))));
        for &(group, position) in &busy {
            found.entry(group).or_insert((position, self.ctx.after_timeouts(COMMIT_TIMEOUTS)));
        }
        self.stalls.earliest_stall =
            found.values().map(|(_, from)| *from).min().unwrap_or_default();
        self.stalls.uncommitted = found;
        self.stalls.next_search = match end < self.ctx.replicas.places() {
            true => (Tick(self.ctx.now.0 + 1), end),
            false => (self.ctx.after_timeouts(SEARCH_TIMEOUTS), 0),
        };
        for (group, _) in busy {
            if let Some(cause) = self.stalls.commit_stall(&self.ctx, group) {
                tracing::warn!(%group, ?cause, "the group commits nothing; failing its requests");
                self.fail_stalled(group, cause, io);
            }
        }
    }

    /// Abandons the writes in the log, and refuses the reads that wait for them.
    fn fail_stalled(&mut self, group: GroupId, cause: BusyCause, io: &mut impl Effects) {
        // A read that a logged write follows must not be retried, so it fails with that write.
        self.pipelines.hold_pending_reads(&mut self.ctx, group);
        self.give_up(group, Term(u64::MAX), io);
        self.fail_deferred(group, io);
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        // Other reads wait only for their confirmation, which needs no disk space.
        let is_established = replica.is_established();
        let waiting = replica.reads_asked.iter_mut().filter(|b| b.confirmed || !is_established);
        let reads = Vec::from_iter(waiting.flat_map(|batch| std::mem::take(&mut batch.reads)));
        replica.reads_asked.retain(|batch| !batch.reads.is_empty());
        for read in reads {
            self.refuse(group, read.reply_to, cause, io);
        }
    }
}

fn has_requests_in_flight(deferred: &Deferred, r: &Replica) -> bool {
    !r.writes.is_empty() || !r.reads_asked.is_empty() || deferred.has_callers(r.id)
}

fn commit_position(ctx: &Context<impl Storage>, group: GroupId) -> Option<CommitPosition> {
    ctx.replicas.get(group).filter(|replica| replica.leading)?;
    let core = ctx.raft.replica(group)?;
    (core.commit() < core.status().last.index).then(|| (core.term(), core.commit()))
}
