//! Parks the requests that their group cannot take yet. Each replica has its own queue of them.

use std::collections::BTreeSet;

use raft_core::{GroupId, Storage, Tick};

use crate::api::busy::BusyCause;
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, RequestError};
use crate::shard::replicas::replica::Parked;
use crate::shard::{Context, Effects, Part, Shard};

/// The deadlines and the size of a shard's parked requests.
#[derive(Debug, Default)]
pub(in crate::shard) struct Parking {
    /// Those of requests that have left their queue are skipped.
    deadlines: BTreeSet<(Tick, GroupId)>,
    bytes: usize,
}

impl Parking {
    /// Counts a request that enters the queue of a replica.
    pub(in crate::shard) fn count(&mut self, op: &Op) {
        self.bytes += op.queued_bytes();
    }

    /// Call it for each request that leaves the queue of a replica.
    pub(in crate::shard) fn release(&mut self, op: &Op) {
        self.bytes -= op.queued_bytes();
    }

    /// Returns the groups that may have parked requests.
    pub(in crate::shard) fn groups(&self) -> BTreeSet<GroupId> {
        self.deadlines.iter().map(|(_, group)| *group).collect()
    }

    #[cfg(test)]
    pub(in crate::shard) fn bytes(&self) -> usize {
        self.bytes
    }

    fn take_due(&mut self, now: Tick) -> Option<GroupId> {
        self.deadlines.first().filter(|(at, _)| *at <= now)?;
        self.deadlines.pop_first().map(|(_, group)| group)
    }

    /// Lets the parked requests of a group wait at least until this time.
    pub(in crate::shard) fn extend(
        &mut self,
        ctx: &mut Context<impl Storage>,
        group: GroupId,
        until: Tick,
    ) {
        if let Some(replica) =
            ctx.replicas.get_mut(group).filter(|replica| !replica.parked.is_empty())
        {
            replica.parked.iter_mut().for_each(|parked| parked.until = parked.until.max(until));
            self.deadlines.insert((until, group));
        }
    }
}

impl Part for Parking {
    fn next_deadline(&self, _: &Context<impl Storage>) -> Option<Tick> {
        self.deadlines.first().map(|(at, _)| *at)
    }
}

impl<S: Storage> Shard<S> {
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
        if self.parking.bytes > op.share_of(self.ctx.limits.parked_bytes_max) {
            return self.refuse(group, reply_to, BusyCause::Requests, io);
        }
        let until = until.unwrap_or(Tick(self.ctx.now.0 + self.ctx.limits.leaderless_wait_ticks));
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        self.parking.count(&op);
        replica.parked.push_back(Parked { until, op, reply_to });
        self.parking.deadlines.insert((until, group));
    }

    /// Routes the parked requests of a group again.
    pub(in crate::shard) fn unpark(&mut self, group: GroupId, io: &mut impl Effects) {
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        for parked in std::mem::take(&mut replica.parked) {
            self.parking.release(&parked.op);
            self.route(group, parked.op, parked.reply_to, Some(parked.until), io);
        }
    }

    /// Fails the parked requests that have timed out.
    #[inline]
    pub(in crate::shard) fn expire_parked(&mut self, io: &mut impl Effects) {
        while let Some(group) = self.parking.take_due(self.ctx.now) {
            self.expire_parked_of(group, io);
        }
    }

    fn expire_parked_of(&mut self, group: GroupId, io: &mut impl Effects) {
        let (now, has_replay) = (self.ctx.now, self.replays.contains(group));
        let is_working = self.backlog.contains(group)
            || self.staged.contains(group)
            || self.disk.is_evaluating(group);
        while let Some(replica) = self.ctx.replicas.get_mut(group) {
            if replica.parked.front().is_none_or(|p| p.until > now) {
                return;
            }
            let replaying = replica.is_replaying() || replica.leading && has_replay;
            if is_working && replica.leading && !replaying {
                // These requests wait for slow entries or evaluations, or for staged parts.
                let until = self.ctx.after_timeouts(1);
                return self.parking.extend(&mut self.ctx, group, until);
            }
            let Some(parked) = replica.parked.pop_front() else { return };
            let error = if replaying { RequestError::Replaying } else { RequestError::NoLeader };
            self.parking.release(&parked.op);
            self.reject(group, parked.reply_to, error, io);
        }
    }
}
