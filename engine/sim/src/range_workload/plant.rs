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
    /// A read on the shard's thread overtakes the entries that are queued for its range.
    ImmediateReadOvertakes,
    /// A descending scan begins at a range that ends before its last keys.
    ReverseScanSkipsRanges,
}

impl RangePlant {
    /// The seed budget: a seed in `0..SEEDS` must detect each bug.
    pub const SEEDS: u64 = 200;

    /// Returns whether only [`Scenario::damage`](crate::Scenario::damage) reveals the bug.
    #[must_use]
    pub fn needs_damage(self) -> bool {
        matches!(
            self,
            Self::SumsNotVerified | Self::NoScrub | Self::MergeNotConfirmed | Self::NoComparison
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
            Self::MergeNotConfirmed => Plant::MergeNotConfirmed,
            Self::NoComparison => Plant::NoComparison,
            Self::ReverseScanSkipsRanges => Plant::ReverseScanSkipsRanges,
            Self::ServiceKeepsState | Self::ImmediateReadOvertakes => return None,
        })
    }
}
