//! Planted bugs, which verify that the simulator detects real defects.
//!
//! Outside unit tests, and without the `planted-bugs` feature, the checks compile to nothing.

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "plant-names", derive(clap::ValueEnum))]
#[cfg_attr(not(feature = "planted-bugs"), expect(unreachable_pub))]
pub enum Plant {
    /// A participant releases its locks after a timeout.
    ParticipantTimesOut,
    /// A timeout aborts a committed transaction.
    AbortAfterCommit,
    /// A waiting transaction keeps its locks in higher groups.
    WaitsWithLaterLocks,
    /// A snapshot does not restore the locks.
    LocksNotRestored,
    /// A lost replica is recreated in the term of a leader that still counts on it.
    RebuildInSameTerm,
    /// The replicas of a rolled-back directory keep running.
    RolledBackReplicaVotes,
    /// An empty directory takes its groups for new ones without asking its peers.
    EmptyDirectoryFounds,
    /// A peer's incarnation is remembered only in memory.
    PeerIncarnationNotStored,
    /// A restored node that restarts again passes for current.
    IncarnationsComparedByOrder,
    /// A rebuilt replica is not listed in the node's view.
    RebuildNotPublished,
    /// A group waits for a busy node without limit.
    UnboundedGrace,
    /// A replica with many entries left to apply accepts a leadership transfer.
    LaggingReplicaAccepts,
    /// The log of an on-disk state machine is compacted before its checkpoint is durable.
    EarlyCompaction,
    /// A checkpoint does not sync the on-disk state machine.
    CheckpointWithoutSync,
    /// After a restart, an on-disk state machine gets the entries since its checkpoint again.
    AppliedIndexIgnored,
    /// A follower serves a read before it has applied the read index.
    FollowerReadSkipsWait,
    /// A follower read uses a read index that was requested before it arrived.
    FollowerReadJoinsRound,
    /// A session that is not in the table counts as new.
    EvictedSessionResumes,
    /// A delayed write of a session runs after a later one.
    OldSessionWriteRuns,
    /// A client whose session was evicted repeats an uncertain write in a new one.
    WriteRepeatedInNewSession,
    /// A start destroys an on-disk state that has no checkpoint.
    DestroyWithoutReplacement,
    /// A restored on-disk state gets a checkpoint while its applied index is zero.
    CheckpointWithoutIndex,
    /// A failed read or snapshot stops an on-disk replica.
    QueryFailureStops,
    /// A leader keeps its group although its on-disk state machine has stalled or fails.
    UnfitLeaderStays,
    /// Only a leader sends a repair snapshot.
    OnlyLeaderRepairs,
    /// An on-disk state that has lost synced entries is used.
    RolledBackStateUsed,
    /// A read is confirmed by a term that a follower sent before the read arrived.
    TermReadTooEarly,
    /// An early lock that arrives after its transaction has ended is never released.
    LateLockKept,
    /// The balancer gives leaders to a shard with a higher penalty, which returns them.
    FlappingBalancer,
    /// A change of the node table is never sent to a peer whose queue was full.
    RefusedNodeChangeLost,
    /// A staged command takes effect before its last part.
    PartialCommandApplied,
    /// A snapshot does not restore the parts of a command.
    PartsNotRestored,
    /// The part of a split replaces the state of a child that has started from a snapshot.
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
    /// A parent deletes a part that its child still needs.
    PartDeletedByParent,
    /// A child inherits the sessions of its parent without their last writes.
    ChildForgetsWrites,
    /// A state machine does not get the entries that its full database has lost.
    OutageSkipsReplay,
    /// A replica that still waits for its first state starts without one after a restart.
    SeededReplicaStartsEmpty,
    /// The survivor of a group does not commit the rest of its log.
    SealCommitsNothing,
    /// A cut does not require a child whose shards do not respond.
    CutOmitsSilentChild,
    /// A voter helps to elect a new leader while its promise to a lease holder runs.
    VoteIgnoresPromise,
    /// A lease counts from the arrival of its grant.
    LeaseCountsFromGrant,
    /// A holder reads before it has the entries that were committed before its lease.
    LeaseSkipsCatchUp,
    /// A read under a lease ignores the unapplied entries.
    MissedConflict,
    /// A leader commits entries that a lease holder has not received.
    CommitIgnoresHolder,
    /// A restarted node votes before the promises of its last run have expired.
    RestartForgetsPromises,
    /// An invited voter creates its replica without a leader, although it may have lost one.
    LateStartAfterLoss,
    /// A repeated split ignores an earlier verdict, and reserves its child again.
    SplitSkipsQuery,
    /// The rename of an exported file is not durable when a recovery destroys the group.
    ExportNotSynced,
    /// A read on the shard's thread overtakes the entries that are queued for its state machine.
    ImmediateReadOvertakes,
    /// A leader evaluates writes before it has applied a split, a merge or an earlier term.
    EvaluationOvertakesEntries,
    /// A leader proposes an evaluated entry although its log has changed since the evaluation.
    OutdatedResultLogged,
    /// A leader proposes the later results of an evaluation after it has refused one.
    ResultsOutliveRefusal,
    /// A leader replies with the result of an evaluation before that is committed.
    ReplyBeforeCommit,
    /// A leader evaluates writes although a node runs the last release.
    EvaluatesBesideOldPeers,
}

impl Plant {
    pub(crate) fn is_enabled(self) -> bool {
        cfg!(any(test, feature = "planted-bugs")) && crate::plant_switch::is_enabled(&self)
    }
}
