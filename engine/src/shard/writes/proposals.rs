//! Lets the state machine admit a request on the leader, and proposes the command that results.

use bytes::Bytes;
use raft_core::{GroupId, LogId, ProposeError, Storage, Tick};

use crate::api::busy::BusyCause;
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, RequestError};
use crate::api::state_machine::Admission;
use crate::plant::Plant;
use crate::shard::{Effects, Shard};

impl<S: Storage> Shard<S> {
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
        if let Some(error) =
            self.pipelines.order_violation(&mut self.ctx, &mut self.forwarding, group, &to)
        {
            return self.reject(group, to, error, io);
        }
        if self.ctx.is_on_disk
            && let Some(cause) =
                self.disk.refusal(&self.ctx, &self.leadership, &self.monitor, group, &op)
        {
            return self.refuse(group, to, cause, io);
        }
        let unix_ms = self.ctx.unix_ms;
        let Some(replica) = self.ctx.replicas.get(group) else { return };
        let admission = self.ctx.panics.query(group, || match evaluated {
            None => replica.machine.admit(&op, unix_ms),
            Some(command) if self.ctx.is_on_disk => {
                Admission { command: Some(command), ..Admission::default() }
            }
            Some(command) => {
                let admission = replica.machine.admit(&Op::Write(command.clone()), unix_ms);
                Admission { command: admission.command.or(Some(command)), ..admission }
            }
        });
        let Some(Admission { may_wait, evaluates, may_be_stale, command, query }) = admission
        else {
            return self.reject_after_panic(group, to, io);
        };
        let has_old_peers =
            || self.ctx.view.has_old_peers() && !Plant::EvaluatesBesideOldPeers.is_enabled();
        if evaluates && !(self.ctx.is_on_disk && has_old_peers()) {
            return self.await_evaluation(group, op, to, until, io);
        }
        if may_wait {
            self.deferred.hold(group, &to);
        }
        if let Some(query) = query {
            return self.leader_reads.queue_read(&mut self.ctx, group, query, to, may_be_stale);
        }
        let bytes_max = self.ctx.limits.whole_bytes_max;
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
            (None, Op::Read(query)) => {
                return self.leader_reads.queue_read(&mut self.ctx, group, query, to, may_be_stale);
            }
            // Unreachable: both are handled before this point.
            (None, Op::Admin(_) | Op::ReadHere(_)) => {
                return self.refuse(group, to, BusyCause::Requests, io);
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

    /// Proposes a command or refuses it. Returns the caller if the request must be parked instead.
    #[inline]
    fn propose(
        &mut self,
        group: GroupId,
        command: &Bytes,
        to: ReplyTo,
        io: &mut impl Effects,
    ) -> Option<ReplyTo> {
        if let Some(error) = self.version_refusal(group, command) {
            self.reject(group, to, error, io);
        } else if self.cuts.is_paused() {
            return Some(to);
        } else if let Some(cause) = self.write_obstacle(group) {
            self.refuse(group, to, cause, io);
        } else if self.persistence.bytes() > self.ctx.limits.wal_pending_bytes_max {
            self.refuse(group, to, BusyCause::WalBacklog, io);
        } else {
            match self.ctx.raft.propose(group, command.clone()) {
                Ok(id) => {
                    self.commit_latency.note_proposal(group, id, io);
                    self.note_proposal(group, id, command, to);
                }
                Err(multi_raft::ProposeError::UnknownGroup) => {
                    self.reject(group, to, RequestError::UnknownGroup(group), io);
                }
                Err(multi_raft::ProposeError::Refused(refused)) => match refused {
                    // Leadership was lost in this turn, and the event is not processed yet.
                    ProposeError::NotLeader { leader: Some(leader) } if leader != self.ctx.node => {
                        self.reject(group, to, RequestError::NotLeader { leader }, io);
                    }
                    // A transfer soon completes or aborts.
                    ProposeError::NotLeader { .. } | ProposeError::Transferring { .. } => {
                        return Some(to);
                    }
                    ProposeError::Busy => {
                        self.refuse(group, to, BusyCause::Replication, io);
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
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        self.ctx.panics.guard_unlogged(group, || replica.machine.proposed(id, command));
        self.ctx.panics.query(group, || self.mail.add_datagrams(&*replica.machine, id));
        self.ctx.metrics.proposals.add(1);
        replica.await_outcome(id, to);
    }

    /// Returns why a group cannot log a write now: a WAL lacks space, or nothing commits.
    #[inline]
    pub(in crate::shard) fn write_obstacle(&mut self, group: GroupId) -> Option<BusyCause> {
        if self.persistence.awaits_segment() {
            return Some(BusyCause::WalBacklog);
        }
        if self.persistence.is_stuck()
            || self.stalls.waits_for_full_disks(&self.ctx, &self.leadership, group)
        {
            return Some(BusyCause::DiskFull);
        }
        self.stalls.commit_stall(&self.ctx, group)
    }
}
