//! The bugs that are planted in the simulator itself, to verify that its checks detect real
//! defects. `bug.rs` joins them with those of the libraries.
//!
//! Two bugs are not planted. No run commits an earlier term's entry by counting replicas, because a
//! new leader sends its own first entry together with its log; the tests of `raft-core` cover that
//! case. A corrupt snapshot is caught by the state machine's own digest.

/// A deliberate bug in the simulated host, disk, state machine or clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// The rewrite of the WALs drops votes.
    RewriteLosesVote,
    /// The rewrite of the WALs drops tombstones.
    RewriteLosesTombstone,
    /// The rewrite of the WALs drops the marks of replicas.
    RewriteLosesMark,
    /// The new count is committed before the new WALs are synced.
    CommitBeforeSync,
    /// A coalesced heartbeat is credited to another connection of its node.
    BeatOnOtherConnection,
    /// A peer's former shard count is kept after it restarts with another.
    FormerCountKept,
    /// A quarantined shard creates the configured groups again, so a majority restarts empty.
    QuarantineRestartsEmpty,
    /// A leader transmits a message when it proposes the sending entry, before that commits.
    SendBeforeCommit,
    /// A mailbox accepts a packet that starts after the next expected offset.
    AcceptGap,
    /// A mailbox accepts bytes that it has already received.
    AcceptDuplicate,
    /// The outbox is trimmed when a packet is sent, without waiting for its acknowledgement.
    TrimOnSend,
    /// Snapshots omit the mailbox.
    MailboxNotInSnapshot,
    /// A new leader does not transmit the messages of earlier terms.
    NewLeaderNoResend,
    /// A mailbox accepts packets for another generation of its group.
    WrongGeneration,
    /// A forwarded write is resent after its outcome was lost.
    ResendLostWrite,
    /// A refusal does not fence the rest of its pipeline.
    PipelineNotFenced,
    /// A restarted origin gets a forwarding reply that was meant for its earlier connection.
    ReplyAcrossReconnect,
    /// The reply to an earlier coalesced heartbeat counts for the one that a read has just caused.
    EarlierBeatReplyConfirms,
    /// A shard acknowledges a pause without holding back its writes.
    CutWithoutPause,
    /// A shard reports its positions although its pause has expired.
    ExpiredPauseAccepted,
    /// A cut may show slots that are in transit.
    UnsettledCutAccepted,
    /// A forwarded request keeps the timestamp of the node that received it from the client.
    OriginStampKept,
    /// Raft time stands still during a stall, so a lease survives it.
    StallTakesNoTime,
    /// The watchdog sends no busy notices.
    NoBusyNotices,
    /// While shard 0 cannot receive busy notices, the other shards do not extend their timeouts.
    UnreadNoticesIgnored,
    /// No connection goes through a relay.
    NoRelays,
    /// Lost segments are not counted.
    LossNotMeasured,
    /// The bitmap of relay targets in a health report is off by one.
    RelayBitmapShifted,
    /// Peers connect without an exchange of credentials.
    CredentialsNotChecked,
    /// The cluster UUID is kept only in memory.
    UuidNotStored,
    /// A new run of a peer is accepted without a poll of its address.
    AddressNotChecked,
    /// A node polls the address that it listens on instead of its configured one.
    OwnAddressNotChecked,
    /// The host does not report lost peers, so nothing polls them.
    LostPeerNotPolled,
    /// The peers that have been seen with the secret are kept only in memory.
    AuthenticatedNotStored,
    /// The host does not report that it has stored those peers.
    AuthenticatedNotReported,
    /// Peer connections send as much as the network accepts.
    NoFlowControl,
    /// A state machine accepts a split during a transaction.
    SplitIgnoresTransaction,
    /// A store restores a snapshot into a namespace that is in use.
    RestoreReusesNamespace,
    /// A store destroys a state with all rows of its namespace.
    DestroyIgnoresBounds,
    /// A leader commits a transaction's vote that a lease holder lacks, and other groups act on it.
    VoteReleasedEarly,
    /// The host reads its clock before its sockets, and is paused in between.
    ClockBeforeSocket,
}
