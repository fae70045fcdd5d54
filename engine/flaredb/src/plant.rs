//! Planted bugs in the slot handoff, which verify that the simulator detects real defects.
//!
//! Without the `planted-bugs` feature no bug can be enabled, and the checks compile to nothing.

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
}

#[cfg(feature = "planted-bugs")]
thread_local! {
    static ENABLED: std::cell::Cell<Option<Plant>> = const { std::cell::Cell::new(None) };
}

/// Enables one bug, or none, on the calling thread.
#[cfg(feature = "planted-bugs")]
pub fn set(plant: Option<Plant>) {
    ENABLED.set(plant);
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
