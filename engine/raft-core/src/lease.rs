//! The leader's lease: for a while after a quorum has answered nobody else can lead, so reads need
//! not ask again (thesis 6.4.1).

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use crate::ids::Tick;
use crate::raft::RaftCore;
use crate::storage::Storage;

/// Rounds of heartbeats remembered at most. Older ones are forgotten: their answers are late, and
/// the lease they would give is shorter than that of a newer round.
const ROUNDS_MAX: usize = 64;

/// What a leader knows about its lease.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lease {
    /// Rounds sent and not yet confirmed, with the tick at which each left.
    #[expect(clippy::box_collection, reason = "usually None; boxing keeps the struct small")]
    rounds: Option<Box<VecDeque<(u64, Tick)>>>,
    /// When the newest confirmed round left.
    since: Option<Tick>,
    void: bool,
}

impl Lease {
    pub(crate) const NONE: Self = Self { rounds: None, since: None, void: false };

    /// There will be no lease in this leadership any more.
    pub(crate) fn void(&mut self) {
        self.void = true;
        self.since = None;
        self.rounds = None;
    }

    /// Gives memory back that only rounds on their way need.
    pub(crate) fn shrink_to_fit(&mut self) {
        if self.rounds.as_ref().is_some_and(|rounds| rounds.is_empty()) {
            self.rounds = None;
        }
    }

    /// A round of heartbeats leaves. Its time is that of the sending, never of the answer: from
    /// then on a follower may have stopped refusing votes.
    pub(crate) fn sent(&mut self, round: u64, now: Tick) {
        if self.void {
            return;
        }
        let rounds = self.rounds.get_or_insert_default();
        if rounds.len() == ROUNDS_MAX {
            rounds.pop_front();
        }
        rounds.push_back((round, now));
    }

    /// A quorum has answered what was asked of whole nodes at this tick.
    pub(crate) fn renew(&mut self, asked: Tick) {
        if !self.void {
            self.since = self.since.max(Some(asked));
        }
    }

    /// A quorum has answered every round up to this one.
    pub(crate) fn confirmed(&mut self, round: u64) {
        let Some(rounds) = &mut self.rounds else { return };
        while let Some((_, at)) = rounds.front().filter(|(number, _)| *number <= round) {
            self.since = Some(*at);
            rounds.pop_front();
        }
    }
}

impl<S: Storage> RaftCore<S> {
    /// Returns the tick at which the leader's read lease expires (exclusive), or `None` without a
    /// valid lease. Until then, reads need no quorum round trip.
    #[must_use]
    pub fn lease_until(&self) -> Option<Tick> {
        let ticks = self.config.lease_ticks;
        if ticks == 0 || !self.is_established() {
            return None;
        }
        let until = Tick(self.lead.lease.since?.0.saturating_add(ticks));
        (self.timers.now() < until).then_some(until)
    }

    /// Whether a leader's lease may rest on this replica's keeping still, whatever it has learned
    /// since about terms and leaders. One that was just started does not know whom it heard before,
    /// and keeps still for as long as it may have promised to.
    pub(crate) fn is_bound(&self) -> bool {
        self.config.lease_ticks > 0 && self.timers.now() < self.quiet_until
    }
}
