//! Planted bugs in the evaluation of scripts.

/// A deliberate bug that the simulator's script workload must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
#[non_exhaustive]
pub enum ScriptPlant {
    /// The leader keeps its speculative changes.
    RollbackSkipped,
    /// An effects entry does not watch the keys that its script has used.
    KeysNotWatched,
    /// A session caches a conflict, so that the script can never commit.
    ConflictCached,
    /// A script that exceeds a limit keeps its earlier writes.
    AbortKeepsWrites,
}

#[cfg(feature = "planted-bugs")]
thread_local! {
    static ENABLED: std::cell::Cell<Option<ScriptPlant>> = const { std::cell::Cell::new(None) };
}

impl ScriptPlant {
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
