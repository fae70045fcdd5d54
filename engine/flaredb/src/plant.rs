//! Planted bugs in handoffs and transactions, which verify that the simulator detects real defects.
//!
//! Without the `planted-bugs` feature no bug can be enabled, and the checks compile to nothing.

mod collections;
mod scripts;

pub use collections::CollectionPlant;
pub use scripts::ScriptPlant;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
#[non_exhaustive]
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
    /// A participant releases its locks after a timeout.
    ParticipantTimesOut,
    /// A timeout aborts a committed transaction.
    AbortAfterCommit,
    /// A snapshot does not restore the locks.
    LocksNotRestored,
    /// A watched key expires between its check and the commit.
    LockedKeyExpires,
    /// A waiting transaction keeps its locks in higher groups, so transactions can deadlock.
    WaitsWithLaterLocks,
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
}

#[cfg(feature = "planted-bugs")]
thread_local! {
    static ENABLED: std::cell::Cell<Option<Plant>> = const { std::cell::Cell::new(None) };
}

/// Enables one bug, or none, on the calling thread.
#[cfg(feature = "planted-bugs")]
pub fn set(plant: Option<Plant>) {
    use engine::plant::Plant as InEngine;
    ENABLED.set(plant);
    engine::plant::set(match plant {
        Some(Plant::ParticipantTimesOut) => Some(InEngine::ParticipantTimesOut),
        Some(Plant::AbortAfterCommit) => Some(InEngine::AbortAfterCommit),
        Some(Plant::LocksNotRestored) => Some(InEngine::LocksNotRestored),
        Some(Plant::WaitsWithLaterLocks) => Some(InEngine::WaitsWithLaterLocks),
        _ => None,
    });
}

impl Plant {
    #[cfg(feature = "planted-bugs")]
    pub(crate) fn is_enabled(self) -> bool {
        ENABLED.get() == Some(self)
    }

    #[cfg(not(feature = "planted-bugs"))]
    pub(crate) fn is_enabled(self) -> bool {
        false
    }
}

/// A deliberate bug in the autopilot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
#[non_exhaustive]
pub enum AutopilotPlant {
    /// A move removes the old voter before it adds the new one.
    RemoveBeforeAdd,
    /// The record accepts a write that was planned for an earlier version.
    StalePlannerUnfenced,
    /// A split takes a group number without regard to the earlier splits.
    GroupNumberIssuedTwice,
    /// Balancing also makes moves that do not narrow the gap between two nodes.
    EndlessRebalancing,
    /// A node counts as dead as soon as it is absent.
    GraceIgnored,
}

#[cfg(feature = "planted-bugs")]
thread_local! {
    static IN_AUTOPILOT: std::cell::Cell<Option<AutopilotPlant>> =
        const { std::cell::Cell::new(None) };
}

/// Enables one bug in the autopilot, or none, on the calling thread.
#[cfg(feature = "planted-bugs")]
pub fn set_autopilot(plant: Option<AutopilotPlant>) {
    IN_AUTOPILOT.set(plant);
}

impl AutopilotPlant {
    #[cfg(feature = "planted-bugs")]
    pub(crate) fn is_enabled(self) -> bool {
        IN_AUTOPILOT.get() == Some(self)
    }

    #[cfg(not(feature = "planted-bugs"))]
    pub(crate) fn is_enabled(self) -> bool {
        false
    }
}
