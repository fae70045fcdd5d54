//! Planted bugs in read leases.

use engine::plant::Plant;

/// A deliberate bug in read leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "scenarios", derive(clap::ValueEnum))]
#[non_exhaustive]
pub enum LeasePlant {
    /// A voter helps to elect a new leader while its promise lasts.
    VoteIgnoresPromise,
    /// A lease counts from the arrival of a promise instead of from the request.
    LeaseCountsFromGrant,
    /// A replica uses a new lease before it has the entries that were committed earlier.
    LeaseSkipsCatchUp,
    /// A local read does not wait for an unapplied entry that changes its reply.
    MissedConflict,
    /// A leader commits entries that a lease holder has not received.
    CommitIgnoresHolder,
    /// The same in transactions, where other groups then act on a vote that a holder lacks.
    VoteReleasedEarly,
    /// A restarted node votes at once, although it may have made promises.
    RestartForgetsPromises,
    /// The host reads its clock before its sockets, and is paused in between.
    ClockBeforeSocket,
}

impl LeasePlant {
    /// The seed budget: a seed in `0..SEEDS` must detect each bug.
    pub const SEEDS: u64 = 300;

    pub(crate) fn in_engine(self) -> Option<Plant> {
        match self {
            Self::VoteIgnoresPromise => Some(Plant::VoteIgnoresPromise),
            Self::LeaseCountsFromGrant => Some(Plant::LeaseCountsFromGrant),
            Self::LeaseSkipsCatchUp => Some(Plant::LeaseSkipsCatchUp),
            Self::MissedConflict => Some(Plant::MissedConflict),
            Self::CommitIgnoresHolder | Self::VoteReleasedEarly => Some(Plant::CommitIgnoresHolder),
            Self::RestartForgetsPromises => Some(Plant::RestartForgetsPromises),
            Self::ClockBeforeSocket => None,
        }
    }
}
