//! Leader leases: for a while after a quorum replies, no other leader can be elected, so reads need
//! no round trip (thesis 6.4.1).

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use crate::ids::Tick;
use crate::raft::RaftCore;
use crate::storage::Storage;

/// The maximum number of unconfirmed rounds tracked. The oldest is dropped first, since its lease
/// would expire before that of a newer round.
const ROUNDS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Unconfirmed,
    /// The newest confirmed round was sent at this tick.
    Since(Tick),
    /// Disabled for the rest of the term.
    Void,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Lease {
    /// Unconfirmed heartbeat rounds, with the tick at which each was sent.
    #[expect(clippy::box_collection, reason = "usually None; boxing keeps the struct small")]
    rounds: Option<Box<VecDeque<(u64, Tick)>>>,
    state: State,
}

impl Lease {
    pub(crate) const NONE: Self = Self { rounds: None, state: State::Unconfirmed };

    /// Disables the lease for the rest of this term.
    pub(crate) fn void(&mut self) {
        self.state = State::Void;
        self.rounds = None;
    }

    /// Frees the list of rounds if it is empty.
    pub(crate) fn shrink_to_fit(&mut self) {
        if self.rounds.as_ref().is_some_and(|rounds| rounds.is_empty()) {
            self.rounds = None;
        }
    }

    /// Records a heartbeat round. The lease counts from the send time, not the reply time, because
    /// a follower's period of rejecting votes can start that early.
    pub(crate) fn sent(&mut self, round: u64, now: Tick) {
        if self.state == State::Void {
            return;
        }
        let rounds = self.rounds.get_or_insert_default();
        if rounds.len() == ROUNDS_MAX {
            rounds.pop_front();
        }
        rounds.push_back((round, now));
    }

    /// Renews the lease from a coalesced heartbeat sent at `asked` and acknowledged by a quorum.
    pub(crate) fn renew(&mut self, asked: Tick) {
        self.state = match self.state {
            State::Unconfirmed => State::Since(asked),
            State::Since(since) => State::Since(since.max(asked)),
            State::Void => State::Void,
        };
    }

    /// Renews the lease after a quorum has acknowledged all rounds up to `round`.
    pub(crate) fn confirmed(&mut self, round: u64) {
        let Some(rounds) = &mut self.rounds else { return };
        while let Some((_, at)) = rounds.front().filter(|(number, _)| *number <= round) {
            self.state = State::Since(*at);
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
        let State::Since(since) = self.lead.lease.state else { return None };
        let until = Tick(since.0.saturating_add(ticks));
        (self.timers.now() < until).then_some(until)
    }

    /// Whether a leader's lease may depend on this replica neither voting nor campaigning,
    /// regardless of later terms or leaders. A restarted replica does not know its last leader
    /// contact, so it is bound for a full election timeout.
    pub(crate) fn is_lease_bound(&self) -> bool {
        self.config.lease_ticks > 0 && self.timers.now() < self.lease_bound_until
    }
}
