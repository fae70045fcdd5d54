//! Redirects or parks the waiting reads of a replica that is no longer the leader.

use std::collections::{BTreeMap, VecDeque};

use raft_core::{GroupId, LogId, Storage};

use crate::api::reply::Source;
use crate::api::request::{Op, RequestError};
use crate::shard::replicas::replica::{Parked, WaitingRead};
use crate::shard::{Context, Effects, Shard};

impl<S: Storage> Shard<S> {
    /// Reroutes all read batches after leadership is lost. Even confirmed ones wait for entries
    /// that may never commit.
    pub(in crate::shard) fn reroute_all(&mut self, group: GroupId, io: &mut impl Effects) {
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        let asked = std::mem::take(&mut replica.reads_asked);
        self.reroute(group, asked.into_iter().flat_map(|b| b.reads), io);
    }

    /// Redirects or parks reads that were not served before leadership was lost.
    #[cold]
    pub(super) fn reroute(
        &mut self,
        group: GroupId,
        reads: impl IntoIterator<Item = WaitingRead>,
        io: &mut impl Effects,
    ) {
        let mut reads = self.pipelines.hold_reads(&self.ctx, group, reads).into_iter().peekable();
        if let Some(leader) = self.ctx.raft.leader(group).filter(|leader| *leader != self.ctx.node)
        {
            for WaitingRead { reply_to, .. } in reads {
                self.reject(group, reply_to, RequestError::NotLeader { leader }, io);
            }
        } else if reads.peek().is_some() {
            // The event that names the next leader, if any, is still to come.
            let wrote = last_writes(&self.ctx, group);
            // Parked writes arrived after the reads of their callers, so they must stay behind.
            self.staged.cancel(&mut self.ctx, &mut self.parking, group);
            let mut later = take_parked_writes(&mut self.ctx, group);
            let until = later.front().map(|parked| parked.until);
            for WaitingRead { query, reply_to, floor, .. } in reads {
                let own = reply_to.connection().and_then(|connection| wrote.get(&connection));
                if own.is_some_and(|write| *write > floor) {
                    // A later write of this caller may be applied by the time there is a leader,
                    // and the read must not see it.
                    self.reject(group, reply_to, RequestError::NoLeader, io);
                } else {
                    self.park(group, Op::Read(query), reply_to, until, io);
                }
            }
            if let Some(replica) = self.ctx.replicas.get_mut(group).filter(|_| !later.is_empty()) {
                replica.parked.append(&mut later);
            }
        }
    }
}

/// Takes the parked requests from the first write on.
fn take_parked_writes(ctx: &mut Context<impl Storage>, group: GroupId) -> VecDeque<Parked> {
    let Some(replica) = ctx.replicas.get_mut(group) else { return VecDeque::new() };
    let first = replica.parked.iter().position(|parked| matches!(parked.op, Op::Write(_)));
    first.map(|first| replica.parked.split_off(first)).unwrap_or_default()
}

/// Returns the last logged write of each client connection.
fn last_writes(ctx: &Context<impl Storage>, group: GroupId) -> BTreeMap<Source, LogId> {
    let mut last = BTreeMap::new();
    for write in ctx.replicas.get(group).into_iter().flat_map(|replica| replica.writes.iter()) {
        if let Some(connection) = write.reply_to.connection() {
            let newest = last.entry(connection).or_insert(write.id);
            *newest = write.id.max(*newest);
        }
    }
    last
}
