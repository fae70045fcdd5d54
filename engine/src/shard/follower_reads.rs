//! Linearizable reads on a follower (Raft thesis, section 6.4).
//!
//! The follower asks the leader for a read index, and serves the reads that arrived before that
//! request once it has applied the index. A group has one request in flight. Whatever goes wrong,
//! the read is forwarded to the leader instead.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft_core::{GroupId, Index, LogId, ReadId, ReadOutcome, Storage, Tick};

use super::forward::Requester;
use super::replica::{Replica, WaitingRead};
use super::{Effects, Shard};
use crate::api::cut::{CutRequest, address_on, encode, take_words};
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, Outcome, RequestError};
use crate::api::slice::Slice;
use crate::plant::Plant;

/// The waiting reads of one group, oldest first.
#[derive(Debug, Default)]
struct GroupReads {
    /// The reads that have their index, and the time at which each is forwarded instead.
    confirmed: VecDeque<(Index, Tick, WaitingRead)>,
    /// The reads that the request in flight covers. Empty if there is no such request.
    asked: Vec<WaitingRead>,
    open: Vec<WaitingRead>,
}

/// Both sides of follower reads. Empty while there are none.
#[derive(Debug, Default)]
pub(super) struct FollowerReads {
    groups: BTreeMap<GroupId, GroupReads>,
    /// The group whose reads are served first, because the last slice did not reach it.
    first: Option<GroupId>,
    /// The memory of the waiting reads.
    bytes: usize,
    /// On the leader: the followers that wait for a read index.
    followers: BTreeMap<(GroupId, ReadId), ReplyTo>,
}

impl FollowerReads {
    pub(super) fn next_deadline(&self) -> Option<Tick> {
        let oldest = self.groups.values().filter_map(|reads| reads.confirmed.front());
        oldest.map(|(_, until, _)| *until).min()
    }
}

fn memory_of(read: &WaitingRead) -> usize {
    size_of::<WaitingRead>() + read.query.len()
}

impl<S: Storage> Shard<S> {
    pub(super) fn queue_follower_read(
        &mut self,
        group: GroupId,
        query: Bytes,
        reply_to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let is_local = !matches!(reply_to, ReplyTo::Forwarded(_));
        if self.failed || !is_local || self.view.shard_of(group) != self.index {
            return self.reply(reply_to, Err(RequestError::Stopped), io);
        }
        // Only the leader can order a read behind writes in flight, or knows about locks.
        let needs_leader = |replica: &Replica| {
            replica.leading || replica.stopped || replica.machine.defers_replies()
        };
        if reply_to.follows_writes()
            || self.follower_reads.bytes > self.limits.parked_bytes_max
            || self.replicas.get(self.resolve(group)).is_none_or(needs_leader)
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
        self.follower_reads.bytes += memory_of(&read);
        let reads = self.follower_reads.groups.entry(self.resolve(group)).or_default();
        if Plant::FollowerReadJoinsRound.is_enabled() && !reads.asked.is_empty() {
            return reads.asked.push(read);
        }
        reads.open.push(read);
    }

    /// Requests read indexes, and serves the reads that are due. Returns whether more are due.
    #[inline]
    pub(super) fn advance_follower_reads(&mut self, io: &mut impl Effects) -> bool {
        !self.follower_reads.groups.is_empty() && self.advance_waiting_groups(io)
    }

    #[inline(never)]
    fn advance_waiting_groups(&mut self, io: &mut impl Effects) -> bool {
        if matches!(self.slice, Slice::Unlimited) {
            self.slice = self.limits.slice.start();
        }
        let mut groups = Vec::from_iter(self.follower_reads.groups.keys().copied());
        let first = self.follower_reads.first.take();
        let skipped = groups.partition_point(|group| Some(*group) < first);
        groups.rotate_left(skipped);
        let mut more = false;
        for group in groups {
            if self.slice.is_spent() {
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
        let Some(leader) = self.raft.leader(group).filter(|leader| *leader != self.node) else {
            return self.receive_read_index(group, &Err(RequestError::NoLeader), io);
        };
        let address = address_on(leader, group, &self.view);
        let request = CutRequest::ReadIndex { group }.encode(leader);
        let requester = Requester::FollowerReads(group);
        self.relay(leader, address, request, requester, RequestError::NoLeader, io);
    }

    /// Handles the outcome of the group's request for a read index.
    pub(super) fn receive_read_index(
        &mut self,
        group: GroupId,
        outcome: &Outcome,
        io: &mut impl Effects,
    ) {
        let until = self.after_timeouts(1);
        let Some(reads) = self.follower_reads.groups.get_mut(&group) else { return };
        let asked = std::mem::take(&mut reads.asked).into_iter();
        match outcome.as_ref().ok().and_then(|reply| take_words(&mut &reply[..])) {
            Some([index]) => reads.confirmed.extend(asked.map(|read| (Index(index), until, read))),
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
            let is_busy = self.disk.is_enabled()
                && (self.disk.is_unfit(group, self.now) || self.is_disk_machine_busy(group));
            let replica = self.replicas.get(group).filter(|replica| !replica.stopped && !is_busy);
            let Some(reads) = self.follower_reads.groups.get_mut(&group) else { return false };
            let Some(&(index, until, _)) = reads.confirmed.front() else { return false };
            let local = replica.filter(|_| self.now < until);
            if let Some(replica) = local {
                if replica.applied.index < index && !Plant::FollowerReadSkipsWait.is_enabled() {
                    return false;
                }
                // A suspended read keeps its group in the backlog.
                let is_full = self.read_reply_bytes > self.limits.read_reply_bytes_max;
                if is_full || self.slice.is_spent() || self.backlog.contains(group) {
                    return true;
                }
            }
            let Some((.., read)) = reads.confirmed.pop_front() else { return false };
            self.follower_reads.bytes -= memory_of(&read);
            // The leader may have proposed entries that a reply which is not final depends on.
            let unserved =
                if local.is_some() { self.serve_read(group, read, true, io) } else { Some(read) };
            if let Some(read) = unserved {
                self.forward(group, Op::Read(read.query), read.reply_to, io);
            }
        }
    }

    /// On the leader: replies with a read index, once leadership is confirmed.
    pub(super) fn serve_read_index(&mut self, group: GroupId, to: ReplyTo, io: &mut impl Effects) {
        let id = self.new_read();
        let leads = self.replicas.get(group).is_some_and(|replica| replica.leading);
        if leads && self.raft.read_index(group, id).is_ok() {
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
        let _ = self.raft.commit_awaited(group);
        self.reply(to, Ok(encode([index.0])), io);
    }

    /// Fails the requests for a read index of a replica that stops.
    pub(super) fn fail_read_indexes(&mut self, group: GroupId, io: &mut impl Effects) {
        let waiting =
            self.follower_reads.followers.range((group, ReadId(0))..=(group, ReadId(u64::MAX)));
        for id in Vec::from_iter(waiting.map(|((_, id), _)| *id)) {
            self.finish_read_index(group, id, ReadOutcome::Lost, io);
        }
    }

    /// The shard stops: fails the waiting reads.
    pub(super) fn end_follower_reads(&mut self, io: &mut impl Effects) {
        self.follower_reads.bytes = 0;
        for reads in std::mem::take(&mut self.follower_reads.groups).into_values() {
            let confirmed = reads.confirmed.into_iter().map(|(.., read)| read);
            for read in confirmed.chain(reads.asked).chain(reads.open) {
                self.reply(read.reply_to, Err(RequestError::Stopped), io);
            }
        }
    }
}
