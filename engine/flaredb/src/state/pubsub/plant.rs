//! Planted bugs, which verify that the pub/sub simulation detects defects. Only unit tests can
//! enable one.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plant {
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
}

#[cfg(test)]
thread_local! {
    static ENABLED: std::cell::Cell<Option<Plant>> = const { std::cell::Cell::new(None) };
}

impl Plant {
    /// Enables one bug, or none, on the calling thread.
    #[cfg(test)]
    pub(crate) fn set(plant: Option<Self>) {
        ENABLED.set(plant);
    }

    #[cfg(test)]
    pub(crate) fn is_enabled(self) -> bool {
        ENABLED.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(crate) fn is_enabled(self) -> bool {
        false
    }
}
