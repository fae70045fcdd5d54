//! Tracks the outcomes of writes.
//!
//! A proposed write has a definite outcome once its entry is applied, or **another entry is
//! committed at its index**. Local truncation proves nothing: another replica may still hold the
//! entry and be elected. A write whose outcome is not known in time fails with `Uncertain`. For a
//! membership change, it is enough to know that the entry is committed.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_core::{GroupId, Index, LogId, RaftCore, Storage, Term, Tick};

use crate::api::reply::ReplyTo;
use crate::api::request::{Outcome, RequestError};
use crate::shard::replicas::replica::{Replica, WaitingWrite};
use crate::shard::{Context, Effects, Part, Shard};

/// The deadlines of the writes that were pending when their replica lost its leadership.
///
/// At each deadline, in time order, a group's pending writes up to a term are abandoned, if its
/// replica has applied nothing after that index.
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

    /// Abandons the pending writes whose outcome was not learned in time.
    #[inline]
    pub(in crate::shard) fn expire_writes(&mut self, io: &mut impl Effects) {
        while let Some((group, term)) = self.outcome_deadlines.take_expired(&self.ctx) {
            self.give_up(group, term, io);
        }
    }

    /// [Abandons](Self::abandon_write) the pending writes of terms up to `term`.
    pub(in crate::shard) fn give_up(&mut self, group: GroupId, term: Term, io: &mut impl Effects) {
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        let writes = std::mem::take(&mut replica.writes);
        let (given_up, kept): (VecDeque<_>, _) =
            writes.into_iter().partition(|w| w.id.term <= term);
        replica.writes = kept.into();
        for write in given_up {
            self.abandon_write(group, write, io);
        }
    }

    /// Abandons the write `id`, if it is pending.
    pub(in crate::shard) fn reply_uncertain(
        &mut self,
        group: GroupId,
        id: LogId,
        io: &mut impl Effects,
    ) {
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        let place = replica.writes.iter().position(|w| w.id == id);
        if let Some(write) = place.and_then(|place| replica.writes.remove(place)) {
            self.abandon_write(group, write, io);
        }
    }

    /// Ends a write without waiting for this replica to apply it. Its outcome is `Uncertain`,
    /// unless it is a committed membership change, whose reply is only its index. The other voters
    /// can commit the removal of a leader, and destroy its replica, before its own disk has synced.
    #[cold]
    pub(in crate::shard) fn abandon_write(
        &mut self,
        group: GroupId,
        write: WaitingWrite,
        io: &mut impl Effects,
    ) {
        let (id, error) = (write.id, RequestError::Uncertain { id: write.id });
        if self.ctx.raft.replica(group).is_some_and(|core| is_committed_change(core, id)) {
            self.fail_held_reads(group, id, error, io);
            self.reply(write.reply_to, change_outcome(id), io);
        } else {
            self.fail_write(group, write, error, io);
        }
    }
}

/// Returns the outcome of the committed membership change `id`.
pub(in crate::shard) fn change_outcome(id: LogId) -> Outcome {
    Ok(Bytes::from(id.index.to_string()))
}

fn is_committed_change(core: &RaftCore<impl Storage>, id: LogId) -> bool {
    let is_committed = id.index <= core.commit() && core.term_at(id.index) == Some(id.term);
    let confs = core.conf_at(id.index.prev()).zip(core.conf_at(id.index));
    is_committed && confs.is_some_and(|(before, after)| before != after)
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
