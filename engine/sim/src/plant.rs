//! Planted faults: what a careless host, disk or client would do. Each must be found.

use clap::ValueEnum;

/// A fault planted into the host, the disk, the state machine or the clients of a simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Plant {
    /// The host hands receipts back as soon as a batch is appended, before it is durable.
    AckBeforeDurable,
    /// The vote is lost at a restart.
    ForgetVote,
    /// Term, vote and commit are lost at a restart.
    ForgetHardState,
    /// The hard state is left out of a unit that also has entries.
    SplitUnit,
    /// Units without entries are not written: terms and votes are only in memory.
    SkipVoteWrite,
    /// The disk says that a write is done and has not done it, now and then.
    LyingDisk,
    /// The last block of the log is lost at a restart.
    CutTail,
    /// An entry is applied twice, now and then.
    ApplyTwice,
    /// An entry is not applied, now and then.
    SkipApply,
    /// Apply takes the time from the node, not from the entry.
    LocalClock,
    /// Any replica answers reads from its state.
    AnyReplicaReads,
    /// Whoever believes to lead answers reads without a round.
    LeaderReadsAtOnce,
    /// A write is answered when the leader has taken it in.
    EarlyAnswer,
    /// A write whose fate is unknown is answered as certainly not applied.
    UncertainMeansNo,
    /// A request is answered twice, now and then.
    AnswerTwice,
    /// A request is not answered, now and then.
    LoseAnswer,
    /// A granted vote counts once more, as if from another node.
    CountVoteTwice,
    /// An acknowledgement counts once more, as if from another node.
    CountAckTwice,
    /// A follower does not compare the term of the entry before the new ones.
    IgnorePrevTerm,
    /// One node believes to be the only voter of a group.
    LoneVoter,
    /// A lane that went down is never dialled again.
    NeverRedial,
    /// Once the disk was full no segment is ever made again.
    NoRoomForEver,
    /// A snapshot counts as durable while it is not: a death loses it.
    SnapshotNotKept,
    /// A state machine made of a snapshot is taken to end one entry before it does.
    RepeatAfterSnapshot,
    /// The log is cut behind the newest snapshot's end, where its followers and it still need it.
    CutTooFar,
    /// Entries are read from the disk without a look at their checksums.
    DamageBelieved,
    /// A start whose newest snapshot is damaged does not try the one before.
    NewestSnapshotOnly,
    /// Recovery takes damage for the end of the log.
    CutAtDamage,
    /// A node whose log is damaged starts with an empty one.
    StartEmpty,
    /// A write that the disk failed to do counts as done.
    FailedWriteIgnored,
    /// While the disk is full the log says that it took what it has no room for.
    FullDiskSaysYes,
    /// Connections of a dead node end in the order of a hash map.
    HashOrder,
    /// Clients take unknown outcomes for failures.
    UnknownMeansNo,
    /// Clients try an operation whose fate is unknown again, as if it certainly had not happened.
    UnknownMeansAgain,
    /// A read that finds the clock of its group behind is answered, and the clock stays there.
    ClockLeftBehind,
    /// What a learner has counts as if a voter had it.
    LearnerCounts,
    /// A start takes the members that a group began with for those that its snapshot names.
    RemovedVotes,
    /// A start knows no tombstones.
    TombstoneForgotten,
    /// A start does not read the records of the replicas, and goes by the configuration again.
    CatalogueForgotten,
    /// A replica is dropped when its removal is asked for, not when that is committed.
    DropTooEarly,
    /// Of a command over several keys only the first half is applied, now and then.
    HalfCommand,
    /// A write of a session takes effect each time it is sent.
    OnceMeansAgain,
    /// The answers that sessions keep are in no snapshot.
    AnswersNotKept,
    /// A transaction does not look whether what it watched is still there.
    WatchedNotCompared,
    /// A leader that stood still goes on with the lease it had.
    LeaseOutlivesStall,
    /// A node with an empty disk votes as if its groups were as new as that.
    EmptyDiskVotes,
}

impl Plant {
    /// Within how many seeds, from zero on, it must be found.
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

    /// Whether no law is broken, but two runs of a seed differ.
    #[must_use]
    pub fn is_seen_by_repeating(self) -> bool {
        self == Self::HashOrder
    }
}
