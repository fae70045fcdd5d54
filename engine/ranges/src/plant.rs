//! Planted bugs, which verify that the simulator detects real defects.
//!
//! Without the `planted-bugs` feature, the checks compile to nothing.

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "plant-names", derive(clap::ValueEnum))]
#[cfg_attr(not(feature = "planted-bugs"), expect(unreachable_pub))]
pub enum Plant {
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
    /// A leader evaluates a batch without the write sets in flight.
    InFlightIgnored,
    /// A read under a lease does not wait for the rows in an unapplied write set.
    WriteSetHasNoFootprint,
    /// Watchers and readers of several ranges do not learn of the rows in a write set.
    WriteSetNotAnnounced,
    /// The parts of a write set stay after it, and become the end of a later one.
    PartsKept,
}

impl Plant {
    pub(crate) fn is_enabled(self) -> bool {
        cfg!(feature = "planted-bugs") && engine::internal::plant_switch::is_enabled(&self)
    }
}
