//! The planted bugs of the split workload.

use engine::plant::Plant;

/// A deliberate bug in splits, restores, recoveries or the handling of a full database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "scenarios", derive(clap::ValueEnum))]
#[non_exhaustive]
pub enum SplitPlant {
    /// The part of a split replaces the state of a child that already runs.
    LatePartReplacesChild,
    /// A child starts without a state if its parent has skipped the split by a snapshot.
    SkippedSplitStartsEmpty,
    /// A parent in memory takes a snapshot before the part of its split is durable.
    SnapshotBeforeHandover,
    /// A parent on disk does not offer its parts again after a restart.
    HandoverNotResumed,
    /// A split is accepted although the parent's voters are no longer the child's.
    SplitIgnoresVoters,
    /// A cut does not require a child that has not started yet.
    CutOmitsWaitingChild,
    /// A cut does not require a child whose shards do not respond.
    CutOmitsSilentChild,
    /// A state machine accepts a split during a transaction.
    SplitIgnoresTransaction,
    /// A parent deletes a part that its child still needs.
    PartDeletedByParent,
    /// A store restores a snapshot into a namespace that is in use.
    RestoreReusesNamespace,
    /// A store destroys a state with all rows of its namespace.
    DestroyIgnoresBounds,
    /// A child inherits the sessions of its parent without their last writes.
    ChildForgetsWrites,
    /// A state machine does not get the entries that its full database has lost.
    OutageSkipsReplay,
    /// A replica that still waits for its first state starts without one after a restart.
    SeededReplicaStartsEmpty,
    /// The survivor of a group does not commit the rest of its log.
    SealCommitsNothing,
    /// A voter that has missed a split creates its replica again after it has lost the first.
    LateStartAfterLoss,
    /// A repeated split reserves its child again, without asking for an earlier verdict.
    SplitSkipsQuery,
    /// The rename of an exported file is not durable.
    ExportNotSynced,
}

impl SplitPlant {
    /// The seed budget: a seed in `0..SEEDS` must detect each bug.
    pub const SEEDS: u64 = 2000;

    pub(crate) fn in_engine(self) -> Option<Plant> {
        Some(match self {
            Self::LatePartReplacesChild => Plant::LatePartReplacesChild,
            Self::SkippedSplitStartsEmpty => Plant::SkippedSplitStartsEmpty,
            Self::SnapshotBeforeHandover => Plant::SnapshotBeforeHandover,
            Self::HandoverNotResumed => Plant::HandoverNotResumed,
            Self::SplitIgnoresVoters => Plant::SplitIgnoresVoters,
            Self::CutOmitsWaitingChild => Plant::CutOmitsWaitingChild,
            Self::CutOmitsSilentChild => Plant::CutOmitsSilentChild,
            Self::PartDeletedByParent => Plant::PartDeletedByParent,
            Self::ChildForgetsWrites => Plant::ChildForgetsWrites,
            Self::OutageSkipsReplay => Plant::OutageSkipsReplay,
            Self::SeededReplicaStartsEmpty => Plant::SeededReplicaStartsEmpty,
            Self::SealCommitsNothing => Plant::SealCommitsNothing,
            Self::LateStartAfterLoss => Plant::LateStartAfterLoss,
            Self::SplitSkipsQuery => Plant::SplitSkipsQuery,
            Self::ExportNotSynced => Plant::ExportNotSynced,
            Self::SplitIgnoresTransaction
            | Self::RestoreReusesNamespace
            | Self::DestroyIgnoresBounds => return None,
        })
    }
}
