//! Routes requests and tracks the outcomes of writes.
//!
//! A proposed write has a definite outcome once its entry is applied, or **another entry is
//! committed at its index**. Local truncation proves nothing: another replica may still hold the
//! entry and be elected. A write whose outcome is not known in time fails with `Uncertain`.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, LogId, ProposeError, Storage, Tick};

use crate::api::busy::BusyCause;
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, RequestError};
use crate::api::state_machine::Admission;
use crate::shard::replicas::replica::{Parked, Replica, WaitingRead, WaitingWrite};
use crate::shard::{Effects, Shard};

/// The retry delay for a request refused because of a byte limit.
pub(in crate::shard) const BUSY_RETRY: Duration = BusyCause::Requests.retry_after();

impl Replica {
    #[inline(always)]
    fn await_outcome(&mut self, id: LogId, reply_to: ReplyTo) {
        self.newest = id;
        // The write goes last, unless this node lost leadership, had its log truncated and was
        // elected again.
        let key = |id: LogId| (id.index, id.term);
        let is_before = |write: &WaitingWrite| key(write.id) < key(id);
        if self.writes.back().is_none_or(is_before) {
            return self.writes.push_back(WaitingWrite { id, reply_to });
        }
        let place = self.writes.partition_point(is_before);
        self.writes.insert(place, WaitingWrite { id, reply_to });
    }
}

impl<S: Storage> Shard<S> {
    /// Submits a request if this node leads, redirects it if another node does, and parks it
    /// otherwise. `until` is the deadline of a request that was parked before.
    pub(in crate::shard) fn route(
        &mut self,
        group: GroupId,
        op: Op,
        to: ReplyTo,
        until: Option<Tick>,
        io: &mut impl Effects,
    ) {
        let Some((op, to)) = self.deferred.pass(group, op, to) else { return };
        let node = self.node;
        let is_held = self.evaluations.holds_back(group, &op);
        let is_staging = self.staged.contains(group);
        let Some(replica) = self.replica(group) else {
            return self.reject(group, to, RequestError::UnknownGroup(group), io);
        };
        let (leading, leader) = (replica.leading, replica.leader);
        if replica.stopped {
            let elsewhere = leader.filter(|leader| self.view.is_connected(*leader));
            let error = match elsewhere {
                Some(leader) => RequestError::NotLeader { leader },
                None if self.expects_part(group) && !matches!(op, Op::ReadHere(_)) => {
                    return self.park(group, op, to, until, io);
                }
                None if self.is_starting(group) => RequestError::Replaying,
                None => RequestError::Stopped,
            };
            return self.reject(group, to, error, io);
        }
        if let Op::ReadHere(query) = op {
            return self.serve_stale_read(group, query, to, io);
        }
        match (leading, leader) {
            (true, _) if replica.is_catching_up() => self.park(group, op, to, until, io),
            // Preserve order: an earlier write of this caller may be parked.
            (true, _) if !replica.parked.is_empty() && (is_held || to.follows_writes()) => {
                self.park(group, op, to, until, io);
            }
            (true, _) if is_staging && (matches!(op, Op::Write(_)) || to.follows_writes()) => {
                self.park(group, op, to, until, io);
            }
            (true, _) => {
                self.rates.count(group);
                self.submit(group, op, None, to, until, io);
            }
            // An unreachable leader is about to be replaced, so park the request rather than
            // redirect the client to it.
            (false, Some(leader)) if leader != node && self.view.is_connected(leader) => {
                self.reject(group, to, RequestError::NotLeader { leader }, io);
            }
            (false, _) => self.park(group, op, to, until, io),
        }
    }

    /// Submits a request on the leader. `evaluated` replaces a write that has been evaluated.
    #[inline(always)]
    pub(in crate::shard) fn submit(
        &mut self,
        group: GroupId,
        op: Op,
        evaluated: Option<Bytes>,
        to: ReplyTo,
        until: Option<Tick>,
        io: &mut impl Effects,
    ) {
        if let Some(error) = self.order_violation(group, &to) {
            return self.reject(group, to, error, io);
        }
        if self.disk.is_enabled() {
            if let Some(cause) = self.disk_refusal(group, &op) {
                return self.refuse(group, to, cause.retry_after(), io);
            }
        }
        let unix_ms = self.unix_ms;
        let Some(replica) = self.replicas.get(group) else { return };
        let admission = self.panics.query(group, || match evaluated {
            None => replica.machine.admit(&op, unix_ms),
            Some(command) => {
                let admission = replica.machine.admit(&Op::Write(command.clone()), unix_ms);
                Admission { command: admission.command.or(Some(command)), ..admission }
            }
        });
        let Some(Admission { may_wait, evaluates, may_be_stale, command, query }) = admission
        else {
            return self.reject_after_panic(group, to, io);
        };
        if evaluates {
            return self.await_evaluation(group, op, to, until, io);
        }
        if may_wait {
            self.deferred.hold(group, &to);
        }
        if let Some(query) = query {
            return self.queue_read(group, query, to, may_be_stale);
        }
        let bytes_max = self.limits.whole_bytes_max;
        let postponed = match (&command, op) {
            // A stream of logged reads would keep the log from draining.
            (Some(_), op @ Op::Read(_)) if self.evaluations.is_pending(group) => Some((op, to)),
            (Some(_), op) if self.staged.contains(group) => Some((op, to)),
            (Some(command), op) if command.len() > bytes_max => {
                return self.submit_large(group, command.clone(), (op, to), until, io);
            }
            (None, Op::Write(data)) if data.len() > bytes_max => {
                return self.submit_large(group, data.clone(), (Op::Write(data), to), until, io);
            }
            (Some(command), op) => self.propose(group, command, to, io).map(|to| (op, to)),
            (None, Op::Write(data)) => {
                self.propose(group, &data, to, io).map(|to| (Op::Write(data), to))
            }
            (None, Op::Read(query)) => return self.queue_read(group, query, to, may_be_stale),
            // Unreachable: both are handled before this point.
            (None, Op::Admin(_) | Op::ReadHere(_)) => {
                return self.refuse(group, to, BUSY_RETRY, io);
            }
        };
        if let Some((op, to)) = postponed {
            self.park(group, op, to, until, io);
        }
    }

    /// Stages a command if possible, and otherwise proposes it as one entry.
    #[cold]
    fn submit_large(
        &mut self,
        group: GroupId,
        command: Bytes,
        request: (Op, ReplyTo),
        until: Option<Tick>,
        io: &mut impl Effects,
    ) {
        let Some((op, to)) = self.stage(group, command.clone(), request, io) else { return };
        if let Some(to) = self.propose(group, &command, to, io) {
            self.park(group, op, to, until, io);
        }
    }

    #[inline(always)]
    fn queue_read(&mut self, group: GroupId, query: Bytes, reply_to: ReplyTo, may_be_stale: bool) {
        let Some(replica) = self.replicas.get_mut(group) else { return };
        let floor = replica.newest;
        let read = WaitingRead { query, reply_to, floor, awaits_floor: false, may_be_stale };
        if replica.reads_open.is_empty() {
            self.spare_reads.lend(&mut replica.reads_open);
            self.reads_open.push(group);
        }
        replica.reads_open.push_back(read);
    }

    /// Proposes a command or refuses it. Returns the caller if the request must be parked instead.
    #[inline]
    fn propose(
        &mut self,
        group: GroupId,
        command: &Bytes,
        to: ReplyTo,
        io: &mut impl Effects,
    ) -> Option<ReplyTo> {
        if let Some(error) = self.version_refusal(group, command, &to) {
            self.reject(group, to, error, io);
        } else if self.cuts.is_paused() {
            return Some(to);
        } else if let Some(cause) = self.write_obstacle(group) {
            self.refuse(group, to, cause.retry_after(), io);
        } else if self.persistence.bytes() > self.limits.wal_pending_bytes_max {
            self.refuse(group, to, BusyCause::WalBacklog.retry_after(), io);
        } else {
            match self.raft.propose(group, command.clone()) {
                Ok(id) => {
                    self.time_commit(group, id, io);
                    self.note_proposal(group, id, command, to);
                }
                Err(multi_raft::ProposeError::UnknownGroup) => {
                    self.reject(group, to, RequestError::UnknownGroup(group), io);
                }
                Err(multi_raft::ProposeError::Refused(refused)) => match refused {
                    // Leadership was lost in this turn, and the event is not processed yet.
                    ProposeError::NotLeader { leader: Some(leader) } if leader != self.node => {
                        self.reject(group, to, RequestError::NotLeader { leader }, io);
                    }
                    // A transfer soon completes or aborts.
                    ProposeError::NotLeader { .. } | ProposeError::Transferring { .. } => {
                        return Some(to);
                    }
                    ProposeError::Busy => {
                        self.refuse(group, to, BusyCause::Replication.retry_after(), io);
                    }
                    ProposeError::TooLarge => self.reject(group, to, RequestError::TooLarge, io),
                    ProposeError::Stopped => self.reject(group, to, RequestError::Stopped, io),
                },
            }
        }
        None
    }

    /// Reports a proposed command to the state machine, and registers its caller.
    #[inline(always)]
    pub(in crate::shard) fn note_proposal(
        &mut self,
        group: GroupId,
        id: LogId,
        command: &Bytes,
        to: ReplyTo,
    ) {
        let Some(replica) = self.replicas.get_mut(group) else { return };
        self.panics.guard_unlogged(group, || replica.machine.proposed(id, command));
        self.panics.query(group, || self.mail.add_datagrams(&*replica.machine, id));
        self.metrics.proposals.add(1);
        replica.await_outcome(id, to);
    }

    /// Returns why a group cannot log a write now: a WAL lacks space, or nothing commits.
    #[inline]
    pub(in crate::shard) fn write_obstacle(&mut self, group: GroupId) -> Option<BusyCause> {
        if self.persistence.awaits_segment() {
            return Some(BusyCause::WalBacklog);
        }
        if self.persistence.is_stuck() || self.waits_for_full_disks(group) {
            return Some(BusyCause::DiskFull);
        }
        self.commit_stall(group)
    }

    #[cold]
    pub(crate) fn refuse(
        &mut self,
        group: GroupId,
        to: ReplyTo,
        retry_after: Duration,
        io: &mut impl Effects,
    ) {
        self.metrics.requests_refused.add(1);
        self.reject(group, to, RequestError::Busy { retry_after }, io);
    }

    /// Registers the caller of a proposed entry that is not a command.
    pub(in crate::shard) fn await_outcome(&mut self, group: GroupId, id: LogId, reply_to: ReplyTo) {
        self.metrics.proposals.add(1);
        if let Some(replica) = self.replica(group) {
            replica.await_outcome(id, reply_to);
        }
    }

    /// Parks a request until a leader is known and has replayed its log.
    #[cold]
    pub(in crate::shard) fn park(
        &mut self,
        group: GroupId,
        op: Op,
        reply_to: ReplyTo,
        until: Option<Tick>,
        io: &mut impl Effects,
    ) {
        if self.parked_bytes > op.share_of(self.limits.parked_bytes_max) {
            return self.refuse(group, reply_to, BUSY_RETRY, io);
        }
        let until = until.unwrap_or(Tick(self.now.0 + self.limits.leaderless_wait_ticks));
        let bytes = op.queued_bytes();
        let Some(replica) = self.replica(group) else { return };
        replica.parked.push_back(Parked { until, op, reply_to });
        self.parked_bytes += bytes;
        self.parked.insert((until, group));
    }

    /// Lets the parked requests of a group wait at least until this time.
    pub(super) fn extend_parked(&mut self, group: GroupId, until: Tick) {
        if let Some(replica) = self.replica(group).filter(|replica| !replica.parked.is_empty()) {
            replica.parked.iter_mut().for_each(|parked| parked.until = parked.until.max(until));
            self.parked.insert((until, group));
        }
    }

    /// Routes the parked requests of a group again.
    pub(in crate::shard) fn unpark(&mut self, group: GroupId, io: &mut impl Effects) {
        let Some(replica) = self.replica(group) else { return };
        for parked in std::mem::take(&mut replica.parked) {
            self.parked_bytes -= parked.op.queued_bytes();
            self.route(group, parked.op, parked.reply_to, Some(parked.until), io);
        }
    }

    /// Fails the parked requests and pending writes that have timed out.
    pub(in crate::shard) fn expire(&mut self, io: &mut impl Effects) {
        self.wake_sleepers(self.now, io);
        while let Some((at, group)) = self.parked.first().copied() {
            if at > self.now {
                break;
            }
            self.parked.pop_first();
            self.expire_parked(group, io);
        }
        while let Some((at, group, term, applied)) = self.outcome_deadlines.front().copied() {
            if at > self.now {
                break;
            }
            self.outcome_deadlines.pop_front();
            // A replica that is working through a backlog may yet reach the writes.
            let waiting =
                self.replica(group).filter(|r| r.writes.iter().any(|w| w.id.term <= term));
            match waiting.map(|replica| replica.applied.index) {
                Some(later) if later > applied => {
                    let deadline = Tick(self.now.0 + self.limits.outcome_timeout_ticks);
                    self.outcome_deadlines.push_back((deadline, group, term, later));
                }
                _ => self.give_up(group, term, io),
            }
        }
    }

    /// Completes the timer requests that are due at `now`.
    pub(in crate::shard) fn wake_sleepers(&mut self, now: Tick, io: &mut impl Effects) {
        while self.sleepers.front().is_some_and(|(at, _)| *at <= now) {
            let Some((_, to)) = self.sleepers.pop_front() else { break };
            self.reply(to, Ok(Bytes::new()), io);
        }
    }

    fn expire_parked(&mut self, group: GroupId, io: &mut impl Effects) {
        let (now, has_replay) = (self.now, self.replays.contains(group));
        let is_working = self.backlog.contains(group) || self.staged.contains(group);
        while let Some(replica) = self.replicas.get_mut(group) {
            if replica.parked.front().is_none_or(|p| p.until > now) {
                return;
            }
            let replaying = replica.is_replaying() || replica.leading && has_replay;
            if is_working && replica.leading && !replaying {
                // These requests wait for slow entries, or for the parts of a large one.
                return self.extend_parked(group, self.after_timeouts(1));
            }
            let Some(parked) = replica.parked.pop_front() else { return };
            let error = if replaying { RequestError::Replaying } else { RequestError::NoLeader };
            self.parked_bytes -= parked.op.queued_bytes();
            self.reject(group, parked.reply_to, error, io);
        }
    }

    /// Fails the pending writes of terms up to `term` with `Uncertain`.
    pub(in crate::shard) fn give_up(
        &mut self,
        group: GroupId,
        term: raft_core::Term,
        io: &mut impl Effects,
    ) {
        let Some(replica) = self.replica(group) else { return };
        let writes = std::mem::take(&mut replica.writes);
        let (given_up, kept): (VecDeque<_>, _) =
            writes.into_iter().partition(|w| w.id.term <= term);
        replica.writes = kept.into();
        for write in given_up {
            let id = write.id;
            self.fail_write(group, write, RequestError::Uncertain { id }, io);
        }
    }

    /// Fails a write whose outcome can no longer be determined.
    pub(in crate::shard) fn reply_uncertain(
        &mut self,
        group: GroupId,
        id: LogId,
        io: &mut impl Effects,
    ) {
        let Some(replica) = self.replica(group) else { return };
        let place = replica.writes.iter().position(|w| w.id == id);
        if let Some(write) = place.and_then(|place| replica.writes.remove(place)) {
            self.fail_write(group, write, RequestError::Uncertain { id }, io);
        }
    }

    /// Returns the caller of the applied entry, if any. Fails the other pending writes up to its
    /// index: their entries were replaced and can never be applied.
    #[inline(always)]
    pub(in crate::shard) fn claim(
        &mut self,
        group: GroupId,
        applied: LogId,
        io: &mut impl Effects,
    ) -> Option<ReplyTo> {
        loop {
            let replica = self.replica(group)?;
            if replica.writes.front()?.id.index > applied.index {
                return None;
            }
            let write = replica.writes.pop_front()?;
            if write.id == applied {
                return Some(write.reply_to);
            }
            let lost = match replica.leader {
                Some(leader) if !replica.leading => RequestError::NotLeader { leader },
                _ => RequestError::NoLeader,
            };
            self.fail_write(group, write, lost, io);
        }
    }
}
