//! The planted bugs of the `--ranges` workload.

use clap::ValueEnum;
use ranges::plant::Plant;

/// A deliberate bug in the crate `ranges`, or in a service on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[non_exhaustive]
pub enum RangePlant {
    /// A repeated batch is applied again.
    BatchReceiptIgnored,
    /// The requests of a batch in doubt are sent in new batches after a redirect.
    RedirectEndsDoubt,
    /// A request is applied although its receipt may have expired.
    HorizonIgnored,
    /// A read does not wait for a lock.
    ReadIgnoresLocks,
    /// A transaction commits after a waiter has aborted it.
    CommitAfterAbort,
    /// A waiter takes a stale lock for aborted, without asking its last key.
    StaleLockDropped,
    /// A range serves the keys beyond its end.
    EndIgnored,
    /// A merge leaves the locks behind.
    MergeDropsLocks,
    /// A merge leaves the receipts behind.
    MergeDropsReceipts,
    /// A range absorbs keys into a namespace that it shares with their former owner.
    MergeSharesNamespace,
    /// The service stores a counter that it keeps in memory, so it is not deterministic.
    ServiceKeepsState,
    /// A node uses its own clock although the majority's differs.
    OwnClockTrusted,
    /// A backup does not sync the file of a range.
    BackupFileNotSynced,
    /// A restore removes the cluster's first range without recording which backup it loads.
    RestoreNotRecorded,
    /// A replica does not compare the items that it reads with their checksums.
    SumsNotVerified,
    /// Nothing reads the items that no request needs.
    NoScrub,
    /// A merge and the destruction of its source go on at one replica's word.
    MergeNotConfirmed,
    /// The replicas of a range are never compared.
    NoComparison,
    /// A damaged replica stops for its rebuild, whatever the other voters answer.
    StopNotConfirmed,
    /// A read on the shard's thread overtakes the entries that are queued for its range.
    ImmediateReadOvertakes,
    /// A descending scan begins at a range that ends before its last keys.
    ReverseScanSkipsRanges,
    /// A closure's error is returned although its reads were not validated.
    ErrorNotValidated,
    /// A transaction checks its reads, but takes no shared locks.
    ReadsNotLocked,
    /// A split or a merge keeps only the lower part of a span lock.
    SpanLockStaysBehind,
    /// A request ID has its receipt only under the commit key.
    ReceiptAtCommitKey,
    /// A check does not wait for an exclusive lock.
    CheckOvertakesLock,
    /// Shared locks ignore the reservation of a writer.
    ReadersStarveWriter,
    /// An attempt sends no heartbeats.
    NoHeartbeats,
    /// The age of a request keeps the error that the clock had at its start.
    AgeKeepsClockError,
    /// An unlogged read of several ranges has no second round.
    ReadNotRepeated,
    /// A snapshot lacks the changes in the locks of committed transactions.
    SnapshotIgnoresLocks,
    /// A paused range deletes commit records.
    PauseForgetsCommits,
    /// A paused range applies the changes in the locks of committed transactions.
    PauseAppliesLocks,
    /// A range runs the earliest timer of a key although it is not due.
    TimerFiresEarly,
    /// A timer that has fired is sometimes not deleted.
    TimerKept,
    /// The leader of a range does not learn of the timers in a merge's page.
    AbsorbedTimersMissed,
    /// Timers and messages change the rows of a locked key.
    OutboxIgnoresLocks,
    /// A shipment takes messages that are in an earlier one.
    MarkIgnored,
    /// A target runs the messages of a shipment in reverse.
    MessagesReordered,
    /// The receipt of a shipment expires before its messages are settled.
    ShipmentReceiptExpires,
    /// A shipment can still arrive after it was recalled.
    RecallNotRecorded,
    /// A shipment that was not delivered counts as delivered.
    UncertainShipmentSettled,
    /// A failed command of a timer or a message is not stored.
    FailureDropped,
    /// A range that absorbs keys keeps its own, lower time.
    MergeLosesTime,
    /// The log's time is that of the sending node's clock.
    OwnClockInLog,
    /// The locks of a committed attempt stay until a request meets them.
    CommittedLocksStay,
    /// The shipments to all ranges wait for the same memory.
    ShipmentsShareOneQueue,
    /// The timers that wait for a lock count as timers in flight.
    LockedKeyHoldsUpTimers,
    /// A feed goes on although its range's writes or bounds are unknown.
    FeedOutlastsGap,
    /// A feed skips the writes of a lost notice.
    LostNoticeIgnored,
    /// A waiting command is not repeated once its feed has begun.
    ChangeBeforeFeedMissed,
    /// A remote client repeats a write under a new ID.
    RepeatHasNewId,
    /// A remote client runs a closure again although its earlier commit may have been applied.
    StaleEndsDoubt,
    /// A remote client reports the failure of a repetition, although the first attempt is in doubt.
    FailureEndsDoubt,
}

impl RangePlant {
    /// The seed budget: a seed in `0..SEEDS` must detect each bug.
    pub const SEEDS: u64 = 200;

    /// Returns whether only [`Scenario::damage`](crate::Scenario::damage) reveals the bug.
    #[must_use]
    pub fn needs_damage(self) -> bool {
        matches!(
            self,
            Self::SumsNotVerified
                | Self::NoScrub
                | Self::MergeNotConfirmed
                | Self::NoComparison
                | Self::StopNotConfirmed
        )
    }

    /// Returns whether only [`Scenario::closures`](crate::Scenario::closures) reveals the bug.
    #[must_use]
    pub fn needs_closures(self) -> bool {
        matches!(
            self,
            Self::ErrorNotValidated
                | Self::ReadsNotLocked
                | Self::SpanLockStaysBehind
                | Self::ReceiptAtCommitKey
                | Self::CheckOvertakesLock
                | Self::ReadNotRepeated
                | Self::SnapshotIgnoresLocks
                | Self::PauseForgetsCommits
                | Self::PauseAppliesLocks
        ) || self.needs_remote()
    }

    /// Returns whether only [`Scenario::remote`](crate::Scenario::remote) reveals the bug.
    #[must_use]
    pub fn needs_remote(self) -> bool {
        matches!(self, Self::RepeatHasNewId | Self::StaleEndsDoubt | Self::FailureEndsDoubt)
    }

    /// Returns whether only [`Scenario::round_trips`](crate::Scenario::round_trips) reveals the
    /// bug.
    #[must_use]
    pub fn needs_round_trips(self) -> bool {
        matches!(self, Self::ReadersStarveWriter | Self::NoHeartbeats | Self::AgeKeepsClockError)
    }

    /// Returns whether only [`Scenario::outboxes`](crate::Scenario::outboxes) reveals the bug.
    #[must_use]
    pub fn needs_outboxes(self) -> bool {
        matches!(
            self,
            Self::TimerFiresEarly
                | Self::TimerKept
                | Self::AbsorbedTimersMissed
                | Self::OutboxIgnoresLocks
                | Self::MarkIgnored
                | Self::MessagesReordered
                | Self::ShipmentReceiptExpires
                | Self::RecallNotRecorded
                | Self::UncertainShipmentSettled
                | Self::FailureDropped
                | Self::MergeLosesTime
                | Self::OwnClockInLog
                | Self::FeedOutlastsGap
                | Self::LostNoticeIgnored
                | Self::ChangeBeforeFeedMissed
        )
    }

    /// Returns whether only [`Scenario::lateness`](crate::Scenario::lateness) reveals the bug.
    #[must_use]
    pub fn needs_lateness(self) -> bool {
        matches!(
            self,
            Self::CommittedLocksStay | Self::ShipmentsShareOneQueue | Self::LockedKeyHoldsUpTimers
        )
    }

    pub(super) fn in_engine(self) -> Option<engine::plant::Plant> {
        (self == Self::ImmediateReadOvertakes)
            .then_some(engine::plant::Plant::ImmediateReadOvertakes)
    }

    pub(super) fn in_ranges(self) -> Option<Plant> {
        Some(match self {
            Self::BatchReceiptIgnored => Plant::BatchReceiptIgnored,
            Self::RedirectEndsDoubt => Plant::RedirectEndsDoubt,
            Self::HorizonIgnored => Plant::HorizonIgnored,
            Self::ReadIgnoresLocks => Plant::ReadIgnoresLocks,
            Self::CommitAfterAbort => Plant::CommitAfterAbort,
            Self::StaleLockDropped => Plant::StaleLockDropped,
            Self::EndIgnored => Plant::EndIgnored,
            Self::MergeDropsLocks => Plant::MergeDropsLocks,
            Self::MergeDropsReceipts => Plant::MergeDropsReceipts,
            Self::MergeSharesNamespace => Plant::MergeSharesNamespace,
            Self::OwnClockTrusted => Plant::OwnClockTrusted,
            Self::BackupFileNotSynced => Plant::BackupFileNotSynced,
            Self::RestoreNotRecorded => Plant::RestoreNotRecorded,
            Self::SumsNotVerified => Plant::SumsNotVerified,
            Self::NoScrub => Plant::NoScrub,
            Self::StopNotConfirmed => Plant::StopNotConfirmed,
            Self::MergeNotConfirmed => Plant::MergeNotConfirmed,
            Self::NoComparison => Plant::NoComparison,
            Self::ReverseScanSkipsRanges => Plant::ReverseScanSkipsRanges,
            Self::ErrorNotValidated => Plant::ErrorNotValidated,
            Self::ReadsNotLocked => Plant::ReadsNotLocked,
            Self::SpanLockStaysBehind => Plant::SpanLockStaysBehind,
            Self::ReceiptAtCommitKey => Plant::ReceiptAtCommitKey,
            Self::CheckOvertakesLock => Plant::CheckOvertakesLock,
            Self::ReadersStarveWriter => Plant::ReadersStarveWriter,
            Self::NoHeartbeats => Plant::NoHeartbeats,
            Self::AgeKeepsClockError => Plant::AgeKeepsClockError,
            Self::ReadNotRepeated => Plant::ReadNotRepeated,
            Self::SnapshotIgnoresLocks => Plant::SnapshotIgnoresLocks,
            Self::PauseForgetsCommits => Plant::PauseForgetsCommits,
            Self::PauseAppliesLocks => Plant::PauseAppliesLocks,
            Self::TimerFiresEarly => Plant::TimerFiresEarly,
            Self::TimerKept => Plant::TimerKept,
            Self::AbsorbedTimersMissed => Plant::AbsorbedTimersMissed,
            Self::OutboxIgnoresLocks => Plant::OutboxIgnoresLocks,
            Self::MarkIgnored => Plant::MarkIgnored,
            Self::MessagesReordered => Plant::MessagesReordered,
            Self::ShipmentReceiptExpires => Plant::ShipmentReceiptExpires,
            Self::RecallNotRecorded => Plant::RecallNotRecorded,
            Self::UncertainShipmentSettled => Plant::UncertainShipmentSettled,
            Self::FailureDropped => Plant::FailureDropped,
            Self::MergeLosesTime => Plant::MergeLosesTime,
            Self::OwnClockInLog => Plant::OwnClockInLog,
            Self::CommittedLocksStay => Plant::CommittedLocksStay,
            Self::ShipmentsShareOneQueue => Plant::ShipmentsShareOneQueue,
            Self::LockedKeyHoldsUpTimers => Plant::LockedKeyHoldsUpTimers,
            Self::FeedOutlastsGap => Plant::FeedOutlastsGap,
            Self::LostNoticeIgnored => Plant::LostNoticeIgnored,
            Self::ChangeBeforeFeedMissed => Plant::ChangeBeforeFeedMissed,
            Self::RepeatHasNewId => Plant::RepeatHasNewId,
            Self::StaleEndsDoubt => Plant::StaleEndsDoubt,
            Self::FailureEndsDoubt => Plant::FailureEndsDoubt,
            Self::ServiceKeepsState | Self::ImmediateReadOvertakes => return None,
        })
    }
}
