//! Linearizable reads. The reads that a group receives in one turn share one ReadIndex round (Raft
//! thesis, section 6.4).
//!
//! A read is served before any entry proposed after it is applied. If its caller has writes in
//! flight, it is also served after all entries proposed before it. A pipelining caller thus sees
//! its earlier writes and not its later ones, and other callers do not wait for those writes. The
//! commit of an entry proposed after a read also confirms the read: a quorum has followed this
//! leader since the read arrived.
//!
//! A forwarded read needs no round if it brings the term of its origin's replica, and that replica
//! and the leader are a quorum. No read needs one while the leader has a lease.

use std::collections::VecDeque;

use bytes::Bytes;
use multi_raft::{MultiReady, ReadError};
use raft_core::{Entry, GroupId, Index, LogId, ReadId, ReadOutcome, Storage};

use crate::api::reply::{Access, Forwarded, LOCAL_SESSION, ReplyTo};
use crate::plant::Plant;
use crate::shard::replicas::replica::{ReadBatch, WaitingRead};
use crate::shard::{Context, Effects, Part, Shard};

/// Reads per prefetch hint to the state machine.
const PREFETCH_READS: usize = 32;
/// A shard keeps this many queues of reads for reuse, if they are this small.
const SPARES_MAX: usize = 256;
const SPARE_READS_MAX: usize = 4;

/// The reads that a leader has received since the last turn. Each replica has its own.
#[derive(Debug, Default)]
pub(in crate::shard) struct LeaderReads {
    /// The groups that have such reads.
    open_groups: Vec<GroupId>,
    spares: SpareQueues,
}

impl LeaderReads {
    /// Whether some reads wait for their confirmation to begin.
    pub(in crate::shard) fn has_open(&self) -> bool {
        !self.open_groups.is_empty()
    }

    /// Adds a read to those that its group confirms together in the next turn.
    #[inline(always)]
    pub(in crate::shard) fn queue_read(
        &mut self,
        ctx: &mut Context<impl Storage>,
        group: GroupId,
        query: Bytes,
        reply_to: ReplyTo,
        may_be_stale: bool,
    ) {
        let Some(replica) = ctx.replicas.get_mut(group) else { return };
        let floor = replica.newest;
        let read = WaitingRead { query, reply_to, floor, awaits_floor: false, may_be_stale };
        if replica.reads_open.is_empty() {
            self.spares.lend(&mut replica.reads_open);
            self.open_groups.push(group);
        }
        replica.reads_open.push_back(read);
    }
}

impl Part for LeaderReads {}

/// Empty queues. With many groups, nearly every read needs one.
#[derive(Debug, Default)]
struct SpareQueues(Vec<VecDeque<WaitingRead>>);

impl SpareQueues {
    /// Replaces an empty queue with a spare, if there is one.
    #[inline(always)]
    fn lend(&mut self, empty: &mut VecDeque<WaitingRead>) {
        if let Some(spare) = self.0.pop() {
            *empty = spare;
        }
    }

    #[inline(always)]
    fn keep(&mut self, empty: VecDeque<WaitingRead>) {
        if empty.capacity() <= SPARE_READS_MAX && self.0.len() < SPARES_MAX {
            self.0.push(empty);
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Starts one ReadIndex round per group that received reads in this turn.
    pub(in crate::shard) fn request_read_indexes(&mut self, io: &mut impl Effects) {
        if self.leader_reads.open_groups.is_empty() {
            return;
        }
        let mut groups = std::mem::take(&mut self.leader_reads.open_groups);
        for group in groups.drain(..) {
            let Some(replica) = self.ctx.replicas.get_mut(group) else { continue };
            let mut rest = Some(std::mem::take(&mut replica.reads_open));
            let has_lease = self.ctx.uses_leases() && self.use_lease(group).is_some();
            while let Some(mut reads) = rest.take() {
                let Some(kind) = reads.front().map(kind_of) else { break };
                let id = self.ctx.new_read();
                let started = match reads[0].reply_to {
                    _ if has_lease => self.ctx.raft.leased_read(group, id).map(|()| false),
                    ReplyTo::Forwarded(from) if from.access == Access::ConfirmedRead => {
                        confirm_reads(&mut self.ctx, group, from, id)
                    }
                    _ if reads[0].may_be_stale
                        || Plant::TermReadTooEarly.is_enabled()
                            && self.forwarding.has_confirmed() =>
                    {
                        self.ctx.raft.confirmed_read(group, id).map(|()| false)
                    }
                    _ => self.ctx.raft.read_index(group, id).map(|()| true),
                };
                let Ok(awaits_round) = started else {
                    self.reroute(group, reads, io);
                    break;
                };
                if let Some(end) = (1..reads.len()).find(|&at| kind_of(&reads[at]) != kind) {
                    let first = reads.drain(..end).collect();
                    rest = Some(std::mem::replace(&mut reads, first));
                }
                let (peer, may_be_stale) = kind;
                if peer.is_none() && (has_lease || !may_be_stale) {
                    self.ctx.count_own_reads(
                        reads.len(),
                        awaits_round && !self.ctx.peers_seen.is_empty(),
                    );
                }
                if let Some(replica) = self.ctx.replicas.get_mut(group) {
                    replica.reads_asked.push_back(ReadBatch {
                        id,
                        awaits_round,
                        confirmed: false,
                        reads,
                    });
                }
            }
        }
        groups.append(&mut self.leader_reads.open_groups);
        self.leader_reads.open_groups = groups;
    }

    /// Serves confirmed reads, and reroutes those whose confirmation failed.
    pub(in crate::shard) fn settle_reads(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
        for (group, id, outcome) in ready.reads.drain(..) {
            let has_backlog = self.backlog.contains(group);
            let Some(replica) = self.ctx.replicas.get_mut(group) else {
                self.membership.finish_membership_check(
                    &self.ctx,
                    &mut self.repair,
                    group,
                    id,
                    outcome,
                );
                continue;
            };
            let Some(place) = replica.reads_asked.iter().position(|b| b.id == id) else {
                self.membership.finish_membership_check(
                    &self.ctx,
                    &mut self.repair,
                    group,
                    id,
                    outcome,
                );
                // If no follower asked, the batch was served when a later entry committed, or
                // rerouted when leadership was lost.
                self.finish_read_index(group, id, outcome, io);
                continue;
            };
            match outcome {
                // Earlier reads may be waiting for the group's next slice.
                ReadOutcome::Ready { .. } if has_backlog => {
                    replica.reads_asked[place].confirmed = true;
                }
                ReadOutcome::Ready { .. } => self.serve_confirmed(group, place, io),
                ReadOutcome::Lost => {
                    let lost = replica.reads_asked.remove(place);
                    self.reroute(group, lost.into_iter().flat_map(|b| b.reads), io);
                }
            }
        }
    }

    /// Continues with the confirmed reads of a group from the backlog.
    pub(in crate::shard) fn resume_reads(&mut self, group: GroupId, io: &mut impl Effects) {
        let batches = self.ctx.replicas.get(group).into_iter().flat_map(|r| r.reads_asked.iter());
        for id in Vec::from_iter(batches.filter(|batch| batch.confirmed).map(|batch| batch.id)) {
            let Some(replica) = self.ctx.replicas.get(group) else { return };
            if let Some(place) = replica.reads_asked.iter().position(|batch| batch.id == id) {
                self.serve_confirmed(group, place, io);
            }
        }
    }

    /// Serves the reads of a confirmed batch, except those that wait for their callers' writes.
    fn serve_confirmed(&mut self, group: GroupId, place: usize, io: &mut impl Effects) {
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        let applied = replica.applied.index;
        let batch = &mut replica.reads_asked[place];
        batch.confirmed = true;
        let mut reads = std::mem::take(&mut batch.reads);
        let count = reads.len();
        for number in 0..count {
            if self.budget.slice.is_spent() {
                reads.rotate_left(count - number);
                self.backlog.enqueue(group);
                break;
            }
            if number % PREFETCH_READS == 0 && reads.len() > 1 {
                prefetch(&self.ctx, group, &reads);
            }
            let Some(read) = reads.pop_front() else { break };
            let early = read.floor.index > applied;
            let waits = early && (read.awaits_floor || read.reply_to.follows_writes());
            if waits {
                reads.push_back(read);
            } else if let Some(read) = self.serve_read(group, read, early, io) {
                reads.push_back(read);
            }
        }
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        if !reads.is_empty() {
            replica.reads_asked[place].reads = reads;
        } else if place == 0 {
            self.leader_reads.spares.keep(reads);
            replica.reads_asked.pop_front();
        } else {
            replica.reads_asked.remove(place);
        }
        // A later batch may have been confirmed first, and have waited behind this one.
        if replica.reads_asked.front().is_some_and(|batch| batch.confirmed) {
            self.serve_reads(group, applied, None, io);
        }
    }

    /// Serves, in order, the reads whose log position is reached. `next` is the entry about to be
    /// applied, if any.
    pub(in crate::shard) fn serve_reads(
        &mut self,
        group: GroupId,
        applied: Index,
        next: Option<LogId>,
        io: &mut impl Effects,
    ) {
        loop {
            let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
            let Some(batch) = replica.reads_asked.front_mut() else { return };
            let Some(read) = batch.reads.front() else {
                replica.reads_asked.pop_front();
                continue;
            };
            let passed = next.is_some_and(|next| is_behind(read.floor, next));
            if !(batch.confirmed && read.floor.index <= applied || passed) {
                return;
            }
            if self.budget.slice.is_spent() {
                self.backlog.enqueue(group);
                return;
            }
            let Some(read) = batch.reads.pop_front() else { return };
            self.serve_read(group, read, false, io);
        }
    }
}

impl<S: Storage> Context<S> {
    #[inline]
    pub(super) fn count_own_reads(&self, reads: usize, is_remote: bool) {
        let metrics = self.metrics.leases();
        let counter = if is_remote { &metrics.remote_reads } else { &metrics.local_reads };
        counter.add(reads as u64);
    }

    /// Returns how many of `entries` may be applied before the next read must be served.
    pub(in crate::shard) fn entries_before_reads(
        &self,
        group: GroupId,
        entries: &[Entry],
    ) -> usize {
        let waiting = self.replicas.get(group).and_then(|replica| {
            let reads = replica.reads_asked.iter().flat_map(|b| b.reads.front());
            reads.map(|read| read.floor).next()
        });
        let Some(floor) = waiting else { return entries.len() };
        entries.iter().position(|entry| is_behind(floor, entry.id)).unwrap_or(entries.len())
    }
}

/// Starts the batch `id`, whose origin has confirmed the read `by`. That also confirms the
/// origin's earlier reads, which the batch must not overtake. Returns `awaits_round`.
fn confirm_reads(
    ctx: &mut Context<impl Storage>,
    group: GroupId,
    by: Forwarded,
    id: ReadId,
) -> Result<bool, ReadError> {
    // A new leader does not know the commit index yet.
    if !ctx.raft.replica(group).is_some_and(|core| core.status().established) {
        return ctx.raft.read_index(group, id).map(|()| true);
    }
    let batches = ctx.replicas.get_mut(group).into_iter().flat_map(|it| it.reads_asked.iter_mut());
    let is_earlier = |read: &WaitingRead| match read.reply_to {
        ReplyTo::Forwarded(from) => from.session == by.session && from.id < by.id,
        _ => false,
    };
    for batch in batches.filter(|batch| batch.awaits_round && !batch.confirmed) {
        if batch.reads.iter().all(is_earlier) {
            ctx.raft.confirmed_read(group, batch.id)?;
            batch.awaits_round = false;
        }
    }
    ctx.raft.confirmed_read(group, id).map(|()| false)
}

/// Passes the next reads to the state machine as a prefetch hint.
fn prefetch(ctx: &Context<impl Storage>, group: GroupId, reads: &VecDeque<WaitingRead>) {
    if let Some(replica) = ctx.replicas.get(group) {
        let mut queries = reads.iter().take(PREFETCH_READS).map(|read| &read.query[..]);
        ctx.panics.query(group, || replica.machine.prefetch_reads(&mut queries));
    }
}

/// What the reads of a batch have in common: the connection and the access if they are from another
/// node, and whether they may be stale.
fn kind_of(read: &WaitingRead) -> (Option<(u32, Access)>, bool) {
    let ReplyTo::Forwarded(from) = &read.reply_to else { return (None, read.may_be_stale) };
    ((from.session != LOCAL_SESSION).then_some((from.session, from.access)), read.may_be_stale)
}

/// Whether `entry` was proposed after `floor` in the same term.
fn is_behind(floor: LogId, entry: LogId) -> bool {
    entry.term == floor.term && entry.index > floor.index
}
