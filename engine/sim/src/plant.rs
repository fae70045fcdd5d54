//! Planted bugs, which verify that the simulator's checks detect real defects.
//!
//! Two bugs are not planted. No run commits an earlier term's entry by counting replicas, because a
//! new leader sends its own first entry together with its log; the tests of `raft-core` cover that
//! case. A corrupt snapshot is caught by the state machine's own digest.

/// A deliberate bug in the simulated host, disk, state machine or clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "scenarios", derive(clap::ValueEnum))]
pub enum Plant {
    /// The host acknowledges a WAL batch before it is durable.
    AckBeforeDurable,
    /// The vote is lost on restart.
    ForgetVote,
    /// The term, vote and commit index are lost on restart.
    ForgetHardState,
    /// The hard state is omitted from WAL appends that also contain entries.
    SplitUnit,
    /// WAL appends without entries are skipped, so terms and votes are not persisted.
    SkipVoteWrite,
    /// The disk occasionally acknowledges a write without performing it.
    LyingDisk,
    /// The last WAL block is lost on restart.
    CutTail,
    /// An entry is occasionally applied twice.
    ApplyTwice,
    /// An entry is occasionally not applied.
    SkipApply,
    /// Apply uses the node's clock instead of the entry's timestamp.
    LocalClock,
    /// Any replica serves reads from its local state.
    AnyReplicaReads,
    /// A leader serves reads without confirming its leadership.
    LeaderReadsAtOnce,
    /// A write is acknowledged when the leader accepts it, before it commits.
    EarlyAnswer,
    /// A write with an unknown outcome is reported as not applied.
    UncertainMeansNo,
    /// A request occasionally gets two replies.
    AnswerTwice,
    /// A request occasionally gets no reply.
    LoseAnswer,
    /// A granted vote is counted again, as if from another node.
    CountVoteTwice,
    /// An append acknowledgement is counted again, as if from another node.
    CountAckTwice,
    /// A follower does not check the term of the preceding entry.
    IgnorePrevTerm,
    /// One node considers itself the only voter of a group.
    LoneVoter,
    /// A failed peer connection is never re-established.
    NeverRedial,
    /// No WAL segment is ever created again after the disk was full.
    NoRoomForEver,
    /// A snapshot is treated as durable but is lost in a crash.
    SnapshotNotKept,
    /// The last entry of a restored snapshot is applied again.
    RepeatAfterSnapshot,
    /// The log is compacted past the latest snapshot, discarding entries that are still needed.
    CutTooFar,
    /// Entries are read from disk without verifying their checksums.
    DamageBelieved,
    /// Recovery does not fall back to the previous snapshot when the latest is corrupt.
    NewestSnapshotOnly,
    /// Recovery treats corruption as the end of the WAL.
    CutAtDamage,
    /// A node with a corrupt WAL starts with an empty one.
    StartEmpty,
    /// A failed disk write is treated as successful.
    FailedWriteIgnored,
    /// The WAL reports success for appends that it drops because the disk is full.
    FullDiskSaysYes,
    /// A crashed node's connections close in hash map order, which is nondeterministic.
    HashOrder,
    /// Clients treat unknown outcomes as failures.
    UnknownMeansNo,
    /// Clients retry operations with unknown outcomes, as if they had not been applied.
    UnknownMeansAgain,
    /// A read is served without advancing a group clock that is behind.
    ClockLeftBehind,
    /// A learner's acknowledgement counts towards the quorum.
    LearnerCounts,
    /// Recovery uses a group's initial membership instead of its snapshot's.
    RemovedVotes,
    /// Recovery ignores tombstones.
    TombstoneForgotten,
    /// Recovery ignores the replica catalogue and uses the static configuration.
    CatalogueForgotten,
    /// A replica is dropped when its removal is requested, before the removal commits.
    DropTooEarly,
    /// A multi-key command is occasionally only half applied.
    HalfCommand,
    /// A retried session write is applied again.
    OnceMeansAgain,
    /// Snapshots omit the cached replies of sessions.
    AnswersNotKept,
    /// A transaction does not check whether its watched keys changed.
    WatchedNotCompared,
    /// A replica keeps using its lease after a pause.
    LeaseOutlivesStall,
    /// A node with a wiped disk votes as if its groups were new.
    EmptyDiskVotes,
}

impl Plant {
    /// Returns the seed budget: a seed in `0..seeds()` must detect this bug.
    #[must_use]
    pub fn seeds(self) -> u64 {
        match self {
            Self::ClockLeftBehind => 800,
            Self::IgnorePrevTerm
            | Self::ForgetVote
            | Self::AnswersNotKept
            | Self::LeaseOutlivesStall => 400,
            Self::UncertainMeansNo
            | Self::EarlyAnswer
            | Self::LeaderReadsAtOnce
            | Self::NewestSnapshotOnly
            | Self::DamageBelieved
            | Self::CutAtDamage
            | Self::FailedWriteIgnored
            | Self::StartEmpty
            | Self::RemovedVotes
            | Self::EmptyDiskVotes
            | Self::UnknownMeansAgain
            | Self::SplitUnit
            | Self::CountVoteTwice => 100,
            _ => 20,
        }
    }

    /// Returns whether this bug is detected by comparing two runs, not by an invariant.
    #[must_use]
    pub fn is_seen_by_repeating(self) -> bool {
        self == Self::HashOrder
    }
}
