//! Planted bugs in collections, moves across slots and blocking commands.

/// A deliberate bug that the simulator's collection workload must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
#[non_exhaustive]
pub enum CollectionPlant {
    /// A change to a page is not reported to the handoff.
    PageNotTracked,
    /// A move or pop across slots does not lock the keys that it probes.
    ProbedKeyNotLocked,
    /// A transaction across slots wakes no blocked client.
    CommitWakesNobody,
    /// A blocking pop is repeated after an unknown outcome.
    UncertainPopRetried,
}

#[cfg(feature = "planted-bugs")]
thread_local! {
    static ENABLED: std::cell::Cell<Option<CollectionPlant>> = const { std::cell::Cell::new(None) };
}

impl CollectionPlant {
    /// Enables one bug, or none, on the calling thread.
    #[cfg(feature = "planted-bugs")]
    pub fn set(plant: Option<Self>) {
        ENABLED.set(plant);
    }

    #[cfg(feature = "planted-bugs")]
    pub(crate) fn is_enabled(self) -> bool {
        ENABLED.get() == Some(self)
    }

    #[cfg(not(feature = "planted-bugs"))]
    pub(crate) fn is_enabled(self) -> bool {
        false
    }
}
