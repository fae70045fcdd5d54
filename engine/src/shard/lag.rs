//! Keeps leadership away from a *lagging* replica: one with many committed entries left to apply.
//!
//! Such a replica declines transfers. It still campaigns, because its log may be the only one that
//! can win, and then offers leadership to its followers in turn. See decision 0034, "A replica that
//! is replaying its log avoids leadership".

use std::collections::BTreeSet;

use raft_core::{GroupId, Storage, Term, Tick};

use super::Shard;

/// The pause before each offer of a lagging leader is this fraction of an election timeout.
const OFFERS_PER_TIMEOUT: u64 = 4;
/// The pause, in election timeouts, of a leader that lacks only its lease. It serves requests,
/// which each offer holds up.
const LEASE_OFFER_TIMEOUTS: u64 = 32;

/// The groups that elected this node while its replica was lagging.
#[derive(Debug, Default)]
pub(super) struct LaggingLeaders {
    /// The time of the next offer, the group, its term, and the number of earlier offers.
    offers: BTreeSet<(Tick, GroupId, Term, usize)>,
}

impl LaggingLeaders {
    pub(super) fn next_deadline(&self) -> Option<Tick> {
        self.offers.first().map(|(at, ..)| *at)
    }
}

impl<S: Storage> Shard<S> {
    /// Whether the local replica is replaying its log, is far behind on an overloaded shard, or
    /// waits for its disk.
    pub(super) fn is_lagging(&self, group: GroupId) -> bool {
        let replica = self.raft.replica(group).zip(self.replicas.get(group));
        let unapplied =
            replica.map_or(0, |(core, r)| core.commit().0.saturating_sub(r.applied.index.0));
        unapplied > 0 && self.replays.contains(group)
            || unapplied > self.limits.lag_entries_max && self.is_overloaded()
            || self.disk.is_behind(group, self.now)
    }

    /// Call it when this node has won an election.
    pub(super) fn watch_new_leader(&mut self, group: GroupId, term: Term) {
        if self.is_lagging(group) {
            self.lagging_leaders.offers.insert((self.next_offer(), group, term, 0));
        }
    }

    /// Call it after an offer, which voids the lease even if it is declined.
    pub(super) fn schedule_lease_renewal(&mut self, group: GroupId) {
        let Some(core) = self.raft.replica(group).filter(|it| it.config().lease_ticks > 0) else {
            return;
        };
        let (term, at) = (core.term(), self.after_timeouts(LEASE_OFFER_TIMEOUTS));
        let offers = &mut self.lagging_leaders.offers;
        if !offers.iter().any(|offer| (offer.1, offer.2) == (group, term)) {
            offers.insert((at, group, term, 1));
        }
    }

    fn next_offer(&self) -> Tick {
        Tick(self.now.0 + (self.after_timeouts(1).0 - self.now.0).div_ceil(OFFERS_PER_TIMEOUT))
    }

    /// Starts the transfers that are due.
    pub(super) fn transfer_lagging_leaders(&mut self) {
        while self.lagging_leaders.next_deadline().is_some_and(|at| at <= self.now) {
            if let Some((_, group, term, earlier)) = self.lagging_leaders.offers.pop_first() {
                self.offer_leadership(group, term, earlier);
            }
        }
    }

    fn offer_leadership(&mut self, group: GroupId, term: Term, mut earlier: usize) {
        let Some(core) = self.raft.replica(group).filter(|core| core.term() == term) else {
            return;
        };
        let Some(replica) = self.replicas.get(group).filter(|r| r.leading) else { return };
        // An offer voids the lease for the rest of the term, so the group needs a new term.
        let has_lost_lease = earlier > 0 && core.config().lease_ticks > 0;
        let has_caught_up = replica.applied.term == term && !self.disk.is_behind(group, self.now);
        if has_caught_up && !has_lost_lease {
            return;
        }
        let targets = Vec::from_iter(self.successors(group));
        // The balancer transfers the groups of a shard that is draining or has a full disk.
        if !targets.is_empty() && !self.avoids_leading() && !self.is_transferring(group) {
            let target = targets[earlier % targets.len()];
            earlier += usize::from(self.raft.transfer_leader(group, target).is_ok());
        }
        let at = if has_caught_up {
            self.after_timeouts(LEASE_OFFER_TIMEOUTS)
        } else {
            self.next_offer()
        };
        self.lagging_leaders.offers.insert((at, group, term, earlier));
    }
}
