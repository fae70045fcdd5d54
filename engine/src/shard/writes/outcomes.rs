//! Tracks the outcomes of writes.
//!
//! A proposed write has a definite outcome once its entry is applied, or **another entry is
//! committed at its index**. Local truncation proves nothing: another replica may still hold the
//! entry and be elected. A write whose outcome is not known in time fails with `Uncertain`.

use std::collections::VecDeque;

use raft_core::{GroupId, Index, LogId, Storage, Term, Tick};

use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::shard::replicas::replica::{Replica, WaitingWrite};
use crate::shard::{Context, Effects, Part, Shard};

/// The deadlines of the writes that were pending when their replica lost its leadership.
///
/// At each deadline, in time order, a group's pending writes up to a term become `Uncertain`, if
/// its replica has applied nothing after that index.
#[derive(Debug, Default)]
pub(in crate::shard) struct OutcomeDeadlines(VecDeque<(Tick, GroupId, Term, Index)>);

impl OutcomeDeadlines {
    /// Starts the timeout of a group's pending writes up to `term`.
    pub(in crate::shard) fn start(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        term: Term,
        applied: Index,
    ) {
        let deadline = Tick(ctx.now.0 + ctx.limits.outcome_timeout_ticks);
        self.0.push_back((deadline, group, term, applied));
    }

    /// Takes the next group and term whose writes have timed out.
    fn take_expired(&mut self, ctx: &Context<impl Storage>) -> Option<(GroupId, Term)> {
        loop {
            let &(_, group, term, applied) = self.0.front().filter(|(at, ..)| *at <= ctx.now)?;
            self.0.pop_front();
            // A replica that is working through a backlog may yet reach the writes.
            let waiting =
                ctx.replicas.get(group).filter(|r| r.writes.iter().any(|w| w.id.term <= term));
            match waiting.map(|replica| replica.applied.index) {
                Some(later) if later > applied => self.start(ctx, group, term, later),
                _ => return Some((group, term)),
            }
        }
    }
}

impl Part for OutcomeDeadlines {
    fn next_deadline(&self, _: &Context<impl Storage>) -> Option<Tick> {
        self.0.front().map(|(at, ..)| *at)
    }
}

impl Replica {
    #[inline(always)]
    pub(super) fn await_outcome(&mut self, id: LogId, reply_to: ReplyTo) {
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
            let replica = self.ctx.replicas.get_mut(group)?;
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

    /// Fails the pending writes whose outcome was not learned in time.
    #[inline]
    pub(in crate::shard) fn expire_writes(&mut self, io: &mut impl Effects) {
        while let Some((group, term)) = self.outcome_deadlines.take_expired(&self.ctx) {
            self.give_up(group, term, io);
        }
    }

    /// Fails the pending writes of terms up to `term` with `Uncertain`.
    pub(in crate::shard) fn give_up(&mut self, group: GroupId, term: Term, io: &mut impl Effects) {
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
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
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        let place = replica.writes.iter().position(|w| w.id == id);
        if let Some(write) = place.and_then(|place| replica.writes.remove(place)) {
            self.fail_write(group, write, RequestError::Uncertain { id }, io);
        }
    }
}

impl<S: Storage> Context<S> {
    /// Registers the caller of a proposed entry that is not a command.
    pub(in crate::shard) fn await_outcome(&mut self, group: GroupId, id: LogId, reply_to: ReplyTo) {
        self.metrics.proposals.add(1);
        if let Some(replica) = self.replicas.get_mut(group) {
            replica.await_outcome(id, reply_to);
        }
    }
}
