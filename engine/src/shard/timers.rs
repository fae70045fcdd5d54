//! The next time at which a shard needs a turn.

use raft_core::{Storage, Tick};

use super::Shard;

/// Returns the earliest deadline. Unlike `flatten().min()`, it compiles to a few comparisons.
#[inline(always)]
pub(crate) fn earliest<T: Copy + Ord, const N: usize>(deadlines: [Option<T>; N]) -> Option<T> {
    deadlines.into_iter().fold(None, |first, next| match (first, next) {
        (Some(first), Some(next)) => Some(first.min(next)),
        _ => first.or(next),
    })
}

impl<S: Storage> Shard<S> {
    /// Returns the time of the next timer.
    pub(crate) fn next_deadline(&self) -> Option<Tick> {
        earliest([
            self.next_urgent_deadline(),
            self.next_raft_deadline(),
            self.parked.first().map(|(at, _)| *at),
            self.staged.next_deadline(),
            self.next_recovery(),
            self.outcome_deadlines.front().map(|(at, ..)| *at),
            self.persistence.next_try(self.now),
            self.next_balance(),
            self.preferences.next_deadline(),
            self.lagging_leaders.next_deadline(),
            self.follower_reads.next_deadline(),
            self.leases.next_deadline().filter(|_| !self.failed),
            self.disk.next_deadline(),
            self.next_machine_deadline(),
            self.next_stall_check(),
            self.next_commit_check(),
            self.panics.next_deadline().filter(|_| !self.failed).map(|at| at.max(self.now)),
            self.next_late_start(),
        ])
    }

    /// Like [`Shard::next_deadline`], without the timeouts and periodic duties, which may run a
    /// tick late.
    pub(crate) fn next_urgent_deadline(&self) -> Option<Tick> {
        earliest([
            self.panics.has_caught().then_some(self.now),
            self.sleepers.front().map(|(at, _)| *at),
            self.next_forwarding(),
            self.mail.next_deadline(),
            self.next_part_offer(),
            self.next_cancellation(),
            self.deferred.next_deadline(),
            self.cuts.next_deadline().map(|at| at.max(self.now)),
        ])
    }
}
