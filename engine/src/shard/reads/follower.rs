//! Linearizable reads on a follower (Raft thesis, section 6.4).
//!
//! Under a lease, the replica knows a read index itself. Otherwise it asks the leader for one,
//! which covers the reads that arrived before that request; a group has one request in flight. A
//! read is served once its index is applied. Whatever goes wrong, it is forwarded to the leader
//! instead.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft_core::{GroupId, Index, LogId, ReadId, ReadOutcome, Storage, Tick};

use crate::api::cut::{CutRequest, address_on, encode, take_words};
use crate::api::reply::{ReplyTo, Source};
use crate::api::request::{Op, Outcome, RequestError};
use crate::api::slice::Slice;
use crate::plant::Plant;
use crate::shard::disk::DiskMachines;
use crate::shard::forward::Requester;
use crate::shard::replicas::replica::{Replica, WaitingRead};
use crate::shard::turn::Budget;
use crate::shard::{Context, Effects, Part, Shard};

/// A read that has its index.
#[derive(Debug)]
struct ConfirmedRead {
    index: Index,
    /// When it is forwarded instead.
    until: Tick,
    is_leased: bool,
    read: WaitingRead,
}

/// The waiting reads of one group, oldest first.
#[derive(Debug, Default)]
struct GroupReads {
    confirmed: VecDeque<ConfirmedRead>,
    /// The number of confirmed reads of each connection. Its later reads must not overtake them.
    connections: BTreeMap<Source, usize>,
    /// The reads that the request in flight covers. Empty if there is no such request.
    asked: Vec<WaitingRead>,
    open: Vec<WaitingRead>,
}

impl GroupReads {
    fn confirm(&mut self, confirmed: ConfirmedRead) {
        if let Some(connection) = confirmed.read.reply_to.connection() {
            *self.connections.entry(connection).or_default() += 1;
        }
        self.confirmed.push_back(confirmed);
    }

    fn pop_confirmed(&mut self) -> Option<ConfirmedRead> {
        let first = self.confirmed.pop_front()?;
        let count = first.read.reply_to.connection().map(|it| self.connections.entry(it));
        match count {
            Some(Entry::Occupied(count)) if *count.get() == 1 => _ = count.remove(),
            Some(Entry::Occupied(count)) => *count.into_mut() -= 1,
            _ => {}
        }
        Some(first)
    }

    fn holds_back(&self, caller: &ReplyTo) -> bool {
        caller.connection().is_some_and(|connection| self.connections.contains_key(&connection))
    }
}

/// Both sides of follower reads. Empty while there are none.
#[derive(Debug, Default)]
pub(in crate::shard) struct FollowerReads {
    /// With leases: the new reads. They wait for the turn, which has read the clock after them.
    arrived: VecDeque<(GroupId, WaitingRead)>,
    groups: BTreeMap<GroupId, GroupReads>,
    /// The group whose reads are served first, because the last slice did not reach it.
    first: Option<GroupId>,
    /// The memory of the waiting reads.
    bytes: usize,
    /// On the leader: the followers that wait for a read index.
    followers: BTreeMap<(GroupId, ReadId), ReplyTo>,
}

fn memory_of(read: &WaitingRead) -> usize {
    size_of::<WaitingRead>() + read.query.len()
}

impl Part for FollowerReads {
    #[inline]
    fn next_deadline(&self, _: &Context<impl Storage>) -> Option<Tick> {
        let oldest = self.groups.values().filter_map(|reads| reads.confirmed.front());
        oldest.map(|read| read.until).min()
    }

    fn forget(&mut self, group: GroupId, _: bool) {
        self.first.take_if(|first| *first == group);
    }
}

impl<S: Storage> Shard<S> {
    pub(in crate::shard) fn queue_follower_read(
        &mut self,
        group: GroupId,
        query: Bytes,
        reply_to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let is_local = !matches!(reply_to, ReplyTo::Forwarded(_));
        if self.ctx.failed || !is_local || self.ctx.view.shard_of(group) != self.ctx.index {
            return self.reply(reply_to, Err(RequestError::Stopped), io);
        }
        // Only the leader can order a read behind writes in flight.
        if reply_to.follows_writes()
            || self.follower_reads.bytes > self.ctx.limits.parked_bytes_max
            || self.pipelines.fence(group, &reply_to).is_some()
        {
            return self.forward(group, Op::Read(query), reply_to, io);
        }
        let read = WaitingRead {
            query,
            reply_to,
            floor: LogId::default(),
            awaits_floor: false,
            may_be_stale: false,
        };
        if self.ctx.uses_leases() {
            self.follower_reads.bytes += memory_of(&read);
            self.follower_reads.arrived.push_back((group, read));
        } else {
            self.read_without_lease(group, read, io);
        }
    }

    fn read_without_lease(&mut self, group: GroupId, read: WaitingRead, io: &mut impl Effects) {
        // Only the leader knows about the locks that it has proposed.
        let needs_leader = |replica: &Replica| {
            replica.leading || replica.stopped || replica.machine.defers_replies()
        };
        if self.ctx.replicas.get(self.ctx.resolve(group)).is_none_or(needs_leader) {
            return self.forward(group, Op::Read(read.query), read.reply_to, io);
        }
        self.follower_reads.bytes += memory_of(&read);
        let reads = self.follower_reads.groups.entry(self.ctx.resolve(group)).or_default();
        if Plant::FollowerReadJoinsRound.is_enabled() && !reads.asked.is_empty() {
            return reads.asked.push(read);
        }
        reads.open.push(read);
    }

    /// Requests read indexes, and serves the reads that are due. Returns whether more are due.
    #[inline]
    pub(in crate::shard) fn advance_follower_reads(&mut self, io: &mut impl Effects) -> bool {
        let FollowerReads { arrived, groups, .. } = &self.follower_reads;
        !(arrived.is_empty() && groups.is_empty()) && self.advance_waiting_groups(io)
    }

    /// Serves a new read under the group's lease, at once if no unapplied entry conflicts with it.
    fn read_under_lease(&mut self, named: GroupId, read: WaitingRead, io: &mut impl Effects) {
        let group = self.ctx.resolve(named);
        let Some(index) = self.local_read_index(group, &read.query) else {
            return self.read_without_lease(named, read, io);
        };
        let is_applied = self.backlog.is_readable_at(&self.ctx, group, index);
        let waiting = self.follower_reads.groups.get(&group);
        if is_applied
            && waiting.is_none_or(|reads| !reads.holds_back(&read.reply_to))
            && has_read_budget(&self.ctx, &self.budget)
            && !is_machine_blocked(&self.ctx, &self.disk, group)
        {
            return self.serve_or_forward(group, read, true, io);
        }
        self.ctx.metrics.leases().local_reads_delayed.add((!is_applied).into());
        self.follower_reads.bytes += memory_of(&read);
        let read =
            ConfirmedRead { index, until: self.ctx.after_timeouts(1), is_leased: true, read };
        self.follower_reads.groups.entry(group).or_default().confirm(read);
    }

    fn serve_or_forward(
        &mut self,
        group: GroupId,
        read: WaitingRead,
        is_leased: bool,
        io: &mut impl Effects,
    ) {
        let count = |shard: &Self| shard.ctx.count_own_reads(1, !is_leased);
        if let Some(read) = self.serve_counted_read(group, read, true, count, io) {
            // The leader may have proposed entries that a reply which is not final depends on.
            self.forward(group, Op::Read(read.query), read.reply_to, io);
        }
    }

    #[inline(never)]
    fn advance_waiting_groups(&mut self, io: &mut impl Effects) -> bool {
        if matches!(self.budget.slice, Slice::Unlimited) {
            self.budget.slice = self.ctx.limits.slice.start();
        }
        while let Some((group, read)) = self.follower_reads.arrived.pop_front() {
            self.follower_reads.bytes -= memory_of(&read);
            self.read_under_lease(group, read, io);
        }
        let mut groups = Vec::from_iter(self.follower_reads.groups.keys().copied());
        let first = self.follower_reads.first.take();
        let skipped = groups.partition_point(|group| Some(*group) < first);
        groups.rotate_left(skipped);
        let mut more = false;
        for group in groups {
            if self.budget.slice.is_spent() {
                self.follower_reads.first.get_or_insert(group);
            }
            self.request_index_from_leader(group, io);
            more |= self.serve_follower_reads(group, io);
        }
        // Open reads wait only behind a request in flight.
        self.follower_reads.groups.retain(|_, it| it.confirmed.len() + it.asked.len() > 0);
        more
    }

    fn request_index_from_leader(&mut self, group: GroupId, io: &mut impl Effects) {
        let reads = self.follower_reads.groups.get_mut(&group);
        let Some(reads) = reads.filter(|it| it.asked.is_empty() && !it.open.is_empty()) else {
            return;
        };
        reads.asked = std::mem::take(&mut reads.open);
        let Some(leader) = self.ctx.raft.leader(group).filter(|leader| *leader != self.ctx.node)
        else {
            return self.receive_read_index(group, &Err(RequestError::NoLeader), io);
        };
        let address = address_on(leader, group, &self.ctx.view);
        let request = CutRequest::ReadIndex { group }.encode(leader);
        let requester = Requester::FollowerReads(group);
        self.relay(leader, address, request, requester, RequestError::NoLeader, io);
    }

    /// Handles the outcome of the group's request for a read index.
    pub(in crate::shard) fn receive_read_index(
        &mut self,
        group: GroupId,
        outcome: &Outcome,
        io: &mut impl Effects,
    ) {
        let until = self.ctx.after_timeouts(1);
        let Some(reads) = self.follower_reads.groups.get_mut(&group) else { return };
        let asked = std::mem::take(&mut reads.asked).into_iter();
        match outcome.as_ref().ok().and_then(|reply| take_words(&mut &reply[..])) {
            Some([index]) => asked.for_each(|read| {
                reads.confirm(ConfirmedRead { index: Index(index), until, is_leased: false, read });
            }),
            None => {
                for read in asked.chain(std::mem::take(&mut reads.open)) {
                    self.follower_reads.bytes -= memory_of(&read);
                    self.forward(group, Op::Read(read.query), read.reply_to, io);
                }
            }
        }
    }

    /// Returns whether a read is due, but must wait for the next turn.
    fn serve_follower_reads(&mut self, group: GroupId, io: &mut impl Effects) -> bool {
        loop {
            let (is_busy, has_budget) = (
                is_machine_blocked(&self.ctx, &self.disk, group),
                has_read_budget(&self.ctx, &self.budget),
            );
            let replica =
                self.ctx.replicas.get(group).filter(|replica| !replica.stopped && !is_busy);
            let Some(reads) = self.follower_reads.groups.get_mut(&group) else { return false };
            let Some(&ConfirmedRead { index, until, .. }) = reads.confirmed.front() else {
                return false;
            };
            let local = replica.filter(|_| self.ctx.now < until);
            if let Some(replica) = local {
                if replica.applied.index < index && !Plant::FollowerReadSkipsWait.is_enabled() {
                    return false;
                }
                // A suspended read keeps its group in the backlog.
                if !has_budget || self.backlog.contains(group) {
                    return true;
                }
            }
            let Some(ConfirmedRead { is_leased, read, .. }) = reads.pop_confirmed() else {
                return false;
            };
            self.follower_reads.bytes -= memory_of(&read);
            let is_allowed = local.and_then(|replica| {
                self.ctx.panics.query(group, || replica.machine.allows_local_read(&read.query))
            });
            if is_allowed == Some(true) {
                self.serve_or_forward(group, read, is_leased, io);
            } else {
                self.forward(group, Op::Read(read.query), read.reply_to, io);
            }
        }
    }

    /// On the leader: replies with a read index, once leadership is confirmed.
    pub(in crate::shard) fn serve_read_index(
        &mut self,
        group: GroupId,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let id = self.ctx.new_read();
        let leads = self.ctx.replicas.get(group).is_some_and(|replica| replica.leading);
        if leads && self.ctx.raft.read_index(group, id).is_ok() {
            self.follower_reads.followers.insert((group, id), to);
        } else {
            self.reply(to, Err(RequestError::NoLeader), io);
        }
    }

    /// Replies to the follower that waits for read `id`, if any.
    #[inline]
    pub(super) fn finish_read_index(
        &mut self,
        group: GroupId,
        id: ReadId,
        outcome: ReadOutcome,
        io: &mut impl Effects,
    ) {
        let Some(to) = self.follower_reads.followers.remove(&(group, id)) else { return };
        let ReadOutcome::Ready { index } = outcome else {
            return self.reply(to, Err(RequestError::NoLeader), io);
        };
        // Fails only if the group has been removed since.
        let _ = self.ctx.raft.commit_awaited(group);
        self.reply(to, Ok(encode([index.0])), io);
    }

    /// Fails the requests for a read index of a replica that stops.
    pub(in crate::shard) fn fail_read_indexes(&mut self, group: GroupId, io: &mut impl Effects) {
        let waiting =
            self.follower_reads.followers.range((group, ReadId(0))..=(group, ReadId(u64::MAX)));
        for id in Vec::from_iter(waiting.map(|((_, id), _)| *id)) {
            self.finish_read_index(group, id, ReadOutcome::Lost, io);
        }
    }

    /// The shard stops: fails the waiting reads.
    pub(in crate::shard) fn end_follower_reads(&mut self, io: &mut impl Effects) {
        self.follower_reads.bytes = 0;
        for (_, read) in std::mem::take(&mut self.follower_reads.arrived) {
            self.reply(read.reply_to, Err(RequestError::Stopped), io);
        }
        for reads in std::mem::take(&mut self.follower_reads.groups).into_values() {
            let confirmed = reads.confirmed.into_iter().map(|it| it.read);
            for read in confirmed.chain(reads.asked).chain(reads.open) {
                self.reply(read.reply_to, Err(RequestError::Stopped), io);
            }
        }
    }
}

fn has_read_budget(ctx: &Context<impl Storage>, budget: &Budget) -> bool {
    budget.read_reply_bytes <= ctx.limits.read_reply_bytes_max && !budget.slice.is_spent()
}

fn is_machine_blocked(ctx: &Context<impl Storage>, disk: &DiskMachines, group: GroupId) -> bool {
    ctx.is_on_disk && (disk.is_unfit(group, ctx.now) || disk.is_busy(ctx, group))
}
