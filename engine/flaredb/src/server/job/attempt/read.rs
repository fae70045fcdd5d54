//! The rounds of a read across slots, which takes no locks unless it meets a lock or a write.
//!
//! The first round reads the values, and the second confirms that none has changed meanwhile.

use bytes::Bytes;

use super::to_groups;
use crate::kv::distributed::{BudgetCheck, Freshness, Plan, ReadBudget, ReadRound};
use crate::kv::{changed_reply, failure};
use crate::server::job::{Cluster, Requests};

/// With read leases, a round that finds a change becomes the first of a new pair this many times.
/// Another local round costs much less than locks, which also send other readers to the leader.
const LOCAL_RETRIES: u8 = 2;

/// How a read across groups ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server::job) enum ReadMode {
    /// With values from one instant, for which it takes locks if need be.
    Atomic,
    /// Likewise, but with the reply `Changed` where it would have to take locks.
    WithoutLocks,
    /// Like `WithoutLocks`, but after one round, which the caller may then confirm.
    FirstRound,
}

/// What follows a round of reads.
pub(super) enum ReadStep {
    Send(Requests),
    Reply(Bytes),
    /// A group has asked for the query again.
    Restart,
    /// The read must run as a transaction.
    Lock,
}

#[derive(Debug)]
pub(super) struct Reader {
    mode: ReadMode,
    /// That of the first round.
    freshness: Freshness,
    budget: ReadBudget,
    /// The replies of a first round that no second one has confirmed yet.
    unconfirmed: Option<ReadRound>,
    retries_left: u8,
}

impl Reader {
    pub(super) fn new(mode: ReadMode, freshness: Freshness) -> Self {
        Self { mode, freshness, budget: ReadBudget::default(), unconfirmed: None, retries_left: 0 }
    }

    pub(super) fn is_unconfirmed(&self) -> bool {
        self.unconfirmed.is_some()
    }

    pub(super) fn may_be_stale(&self) -> bool {
        self.freshness != Freshness::Current && self.is_unconfirmed()
    }

    /// Returns the first round.
    pub(super) fn start(&mut self, plan: &Plan<'_>, cluster: Cluster<'_>) -> Requests {
        // A read of one group has no second round.
        let will_confirm = plan.groups().len() > 1;
        if self.freshness == Freshness::MayBeStale && !will_confirm {
            self.freshness = Freshness::Current;
        }
        (self.budget, self.unconfirmed) = (ReadBudget::new(plan), None);
        let is_local = plan.groups().iter().all(|group| cluster.reads_locally(*group));
        self.retries_left = if is_local { LOCAL_RETRIES } else { 0 };
        self.round(plan, self.freshness, cluster.unix_ms)
    }

    /// Returns the second round of a read that has replied after its first.
    pub(super) fn confirm(&mut self, plan: &Plan<'_>, unix_ms: u64) -> Requests {
        self.mode = ReadMode::WithoutLocks;
        self.later_round(plan, unix_ms)
    }

    /// Continues with the replies of the plan's groups.
    pub(super) fn resume(
        &mut self,
        replies: Vec<Bytes>,
        plan: &Plan<'_>,
        unix_ms: u64,
    ) -> ReadStep {
        let earlier = self.unconfirmed.take();
        if let Some(refusal) = replies.iter().find(|it| ReadRound::is_refusal(it)) {
            return self.exceed_limit(refusal.clone(), plan, unix_ms);
        } else if replies.iter().any(|it| ReadRound::is_retry(it)) {
            return ReadStep::Restart;
        }
        match self.budget.check(&replies) {
            BudgetCheck::Proceed => {}
            BudgetCheck::Repeat => return ReadStep::Send(self.later_round(plan, unix_ms)),
            BudgetCheck::TooLong => {
                return self.exceed_limit(failure(plan.too_long()), plan, unix_ms);
            }
        }
        match (ReadRound::new(replies), earlier) {
            (Some(round), None) if !round.is_atomic() => {
                let step = match self.mode {
                    ReadMode::FirstRound => ReadStep::Reply(round.reply(plan)),
                    _ => ReadStep::Send(self.later_round(plan, unix_ms)),
                };
                self.unconfirmed = Some(round);
                step
            }
            (Some(round), earlier) if earlier.as_ref().is_none_or(|e| round.confirms(e)) => {
                drop(earlier);
                ReadStep::Reply(round.reply(plan))
            }
            (Some(round), _) if self.retries_left > 0 && self.mode == ReadMode::Atomic => {
                self.retries_left -= 1;
                self.unconfirmed = Some(round);
                ReadStep::Send(self.later_round(plan, unix_ms))
            }
            _ if self.mode == ReadMode::Atomic => ReadStep::Lock,
            _ => ReadStep::Reply(changed_reply()),
        }
    }

    /// Ends the read with the error of a limit, or repeats it if its values may be stale.
    fn exceed_limit(&mut self, error: Bytes, plan: &Plan<'_>, unix_ms: u64) -> ReadStep {
        if self.freshness != Freshness::MayBeStale {
            return ReadStep::Reply(error);
        }
        (self.budget, self.freshness) = (ReadBudget::new(plan), Freshness::Current);
        ReadStep::Send(self.later_round(plan, unix_ms))
    }

    /// Only the first round may be stale.
    fn later_round(&self, plan: &Plan<'_>, unix_ms: u64) -> Requests {
        let freshness = match self.freshness {
            Freshness::MayBeStale => Freshness::Current,
            other => other,
        };
        self.round(plan, freshness, unix_ms)
    }

    fn round(&self, plan: &Plan<'_>, freshness: Freshness, unix_ms: u64) -> Requests {
        to_groups(plan, ReadRound::queries(plan, &self.budget, freshness, unix_ms))
    }
}
