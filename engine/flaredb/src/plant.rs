//! Planted bugs, which verify that the simulator detects real defects.
//!
//! Without the `planted-bugs` feature no bug can be enabled, and the checks compile to nothing.

use engine::internal::plant_switch;

/// A deliberate bug in handoffs or transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Plant {
    /// Only the connection checks ownership: a group still serves the slots that it released.
    OwnershipNotChecked,
    /// The target serves the slots once it has verified them, before the source releases them.
    ServeBeforeRelease,
    /// A cancellation takes released slots back.
    CancelAfterRelease,
    /// The deletion of a copied key is not sent.
    DeletionNotTracked,
    /// The fields of a hash that is renamed across the copy cursor are not sent.
    RenameNotTracked,
    /// Sessions are not sent.
    SessionsDropped,
    /// The clock and its offset are not sent.
    ClockDropped,
    /// A hidden partition expires keys, although the source may extend their TTL.
    HiddenPartitionExpires,
    /// The target acknowledges a batch that it did not import, and verifies nothing.
    FailedImportAcknowledged,
    /// Records left from an earlier ownership reappear when their slots return.
    LeftoversRevive,
    /// A connection uses a new route while it has requests in flight on the old one.
    ReroutedWriteOvertaken,
    /// A new group starts with all slots.
    NewGroupOwnsAllSlots,
    /// A read of a locked key does not wait.
    ReadIgnoresLock,
    /// A write to a locked key does not wait if the key does not exist.
    AbsentKeyNotLocked,
    /// A key that a transaction only watches is not locked.
    WatchedKeyNotLocked,
    /// A watched key expires between its check and the commit.
    LockedKeyExpires,
    /// A read of several groups is not validated by a second round.
    SecondReadSkipped,
    /// The second round of a read compares only values.
    ReadComparesValues,
    /// A handoff releases slots that have locked keys.
    ReleaseWithLockHeld,
    /// The retry of a `FLARE.ONCE` transaction does not wait for the first attempt.
    OnceRetryBeginsAgain,
    /// The later commands of a connection overtake one that waits for a lock.
    WaitingCommandOvertaken,
    /// The reader of a cut does not complete the committed transactions.
    CutIgnoresCommits,
    /// A forwarded write is resent after an unknown outcome, without a fence.
    ResentWithoutFence,
    /// The replies to a batch are given to its members in reverse order.
    BatchRepliesSwapped,
    /// A request whose sequencer is lost is run again, without a fence.
    OrphanedBatchRestarted,
    /// A handoff of several partitions sends the changes of only the first one.
    LaterPartitionsNotTracked,
    /// A write that restores the value of a watched key does not abort the transaction.
    WatchComparesValues,
    /// A batch commits although one of its delegated requests has been fenced.
    FencedDelegateRuns,
    /// The answers in a vote ignore the transaction's earlier steps.
    VoteDiffersFromCommit,
    /// A slot table keeps its cached digest after a change.
    StaleTableDigest,
}

/// A deliberate bug that the simulator's collection workload must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum CollectionPlant {
    /// A change to a page is not reported to the handoff.
    PageNotTracked,
    /// A move or pop across slots does not lock the keys that it probes.
    ProbedKeyNotLocked,
    /// A transaction across slots wakes no blocked client.
    CommitWakesNobody,
    /// A blocking pop is repeated after an unknown outcome.
    UncertainPopRetried,
    /// XREADGROUP across slots delivers from its other streams although one fails.
    FailedProbeIgnored,
    /// A new entry wakes no consumer of a group.
    ConsumersNotWoken,
}

/// A deliberate bug that the simulator's script workload must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ScriptPlant {
    /// The leader keeps its speculative changes.
    RollbackSkipped,
    /// An effects entry does not watch the keys that its script has used.
    KeysNotWatched,
    /// A session caches a conflict, so that the script can never commit.
    ConflictCached,
    /// A script that exceeds a limit keeps its earlier writes.
    AbortKeepsWrites,
    /// A script takes a part of a value that was not copied to be absent.
    MissingPartIgnored,
    /// A changed key passes its check whatever the answers to its commands are.
    AnswersNotCompared,
    /// A transaction runs in place although its keys are in several partitions or in a handoff.
    AlwaysInPlace,
    /// A script loses its locks after a conflict, so that other clients can starve it. Only the
    /// check of progress on hot keys finds it, which the command line does not run.
    LocksNotKept,
}

/// A deliberate bug that the simulation of pub/sub, a unit test, must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PubSubPlant {
    /// A message is sent to each peer twice.
    SentTwice,
    /// A PUBLISH does not wait for the connection's earlier requests.
    PublishOvertakes,
    /// The messages of a transaction are published in reverse order.
    TransactionReordered,
    /// The messages of a transaction are published when it is submitted.
    PublishedBeforeCommit,
    /// The messages of a transaction are published whatever its outcome.
    PublishedAfterAbort,
    /// A PUBLISH ignores that an earlier write of its pipeline has failed.
    FailedWriteIgnored,
    /// Every replica sends the keyspace events of an entry.
    EventFromEveryReplica,
    /// A write that is rolled back keeps its keyspace events.
    EventOfRollback,
}

/// A deliberate bug that the simulation of the user table's replication, a unit test, must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UserPlant {
    /// A restarted node serves with its stored table.
    StoredTableTrusted,
    /// The first change does not wait until every node has recorded that there are users.
    FirstChangeUnannounced,
    /// An update with an unknown outcome is planned again instead of being resent.
    ResentWithNewId,
    /// A change is acknowledged before the other nodes enforce it.
    PeersNotAwaited,
    /// A node enforces no newer table while it writes its copy.
    EnforcementAwaitsDisk,
    /// The end of a write also counts for the changes since its start.
    EarlierWriteCounted,
    /// A node keeps the logins that it accepted while it was cut off.
    CutOffLoginsKept,
    /// A node keeps serving while the core that receives the reports waits for its disk.
    BlockedCoreIgnored,
}

/// A deliberate bug that the simulation of the Sentinels' election, a unit test, must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SentinelPlant {
    /// A node keeps its own choice if a peer has made another in the same epoch.
    TieNotBroken,
    /// A peer that connects gets no report until the next change.
    ReportNotRepeated,
    /// One node that misses the master replaces it.
    OneVoteSuffices,
    /// A node that is cut off elects itself before it notices that.
    MinorityDoesNotWait,
    /// The last report of a peer still counts after its downgrade.
    StaleReportKept,
}

macro_rules! impl_is_enabled {
    ($($name:ty),*) => {$(
        impl $name {
            pub(crate) fn is_enabled(self) -> bool {
                cfg!(any(test, feature = "planted-bugs")) && plant_switch::is_enabled(&self)
            }
        }
    )*};
}

impl_is_enabled!(Plant, CollectionPlant, ScriptPlant, PubSubPlant, UserPlant, SentinelPlant);

#[cfg(feature = "planted-bugs")]
thread_local! {
    static HAS_SHORT_STEPS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Makes the calling thread copy values between groups one field at a time. This is not a bug: the
/// state after an entry must not depend on it.
#[cfg(feature = "planted-bugs")]
pub fn set_short_steps(is_enabled: bool) {
    HAS_SHORT_STEPS.set(is_enabled);
}

#[cfg(feature = "planted-bugs")]
pub(crate) fn has_short_steps() -> bool {
    HAS_SHORT_STEPS.get()
}
