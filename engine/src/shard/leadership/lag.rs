//! Keeps leadership away from a *lagging* replica: one with many committed entries left to apply.
//!
//! Such a replica declines transfers. It still campaigns, because its log may be the only one that
//! can win, and then offers leadership to its followers in turn. See decision 0034, "A replica that
//! is replaying its log avoids leadership".

use std::collections::BTreeSet;

use raft_core::{GroupId, Storage, Term, Tick};

use crate::shard::{Context, Shard};

/// The pause before each offer of a lagging leader is this fraction of an election timeout.
const OFFERS_PER_TIMEOUT: u64 = 4;

/// The groups that elected this node while its replica was lagging.
#[derive(Debug, Default)]
pub(in crate::shard) struct LaggingLeaders {
    /// The time of the next offer, the group, its term, and the number of earlier offers.
    offers: BTreeSet<(Tick, GroupId, Term, usize)>,
}

impl LaggingLeaders {
    pub(in crate::shard) fn next_deadline(&self) -> Option<Tick> {
        self.offers.first().map(|(at, ..)| *at)
    }
}

impl<S: Storage> Shard<S> {
    /// Whether the local replica is replaying its log, is far behind on an overloaded shard, or
    /// waits for its disk.
    pub(in crate::shard) fn is_lagging(&self, group: GroupId) -> bool {
        let replica = self.ctx.raft.replica(group).zip(self.ctx.replicas.get(group));
        let unapplied =
            replica.map_or(0, |(core, r)| core.commit().0.saturating_sub(r.applied.index.0));
        unapplied > 0 && self.replays.contains(group)
            || unapplied > self.ctx.limits.lag_entries_max
                && self.backlog.is_overloaded(self.ctx.now)
            || self.disk.is_behind(group, self.ctx.now)
    }

    /// Call it when this node has won an election.
    pub(in crate::shard) fn watch_new_leader(&mut self, group: GroupId, term: Term) {
        if self.is_lagging(group) {
            self.leadership.lagging.offers.insert((next_offer(&self.ctx), group, term, 0));
        }
    }

    /// Starts the transfers that are due.
    pub(in crate::shard) fn transfer_lagging_leaders(&mut self) {
        while self.leadership.lagging.next_deadline().is_some_and(|at| at <= self.ctx.now) {
            if let Some((_, group, term, earlier)) = self.leadership.lagging.offers.pop_first() {
                self.offer_leadership(group, term, earlier);
            }
        }
    }

    fn offer_leadership(&mut self, group: GroupId, term: Term, mut earlier: usize) {
        if self.ctx.raft.replica(group).is_none_or(|core| core.term() != term) {
            return;
        }
        let Some(replica) = self.ctx.replicas.get(group).filter(|r| r.leading) else { return };
        let has_caught_up =
            replica.applied.term == term && !self.disk.is_behind(group, self.ctx.now);
        if has_caught_up {
            return;
        }
        let targets = Vec::from_iter(self.leadership.successors(&self.ctx, group));
        // The balancer transfers the groups of a shard that is draining or has a full disk.
        if !targets.is_empty() && !self.avoids_leading() && !self.ctx.is_transferring(group) {
            let target = targets[earlier % targets.len()];
            earlier += usize::from(self.ctx.raft.transfer_leader(group, target).is_ok());
        }
        self.leadership.lagging.offers.insert((next_offer(&self.ctx), group, term, earlier));
    }
}

fn next_offer(ctx: &Context<impl Storage>) -> Tick {
    Tick(ctx.now.0 + ctx.timeout_ticks(1).div_ceil(OFFERS_PER_TIMEOUT))
}
