//! The causes of [`RequestError::Busy`].
//!
//! Each cause has its own retry delay. The delay is all that the error carries, also between nodes,
//! so it identifies the cause. Only this file converts between the two.

use std::time::Duration;

use super::request::RequestError;

/// The reason a request was refused as busy. Returned by [`RequestError::busy_cause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BusyCause {
    /// Too many requests or replies are in flight.
    Requests,
    /// The leader's disk does not keep up with the writes.
    WalBacklog,
    /// The followers do not acknowledge entries as fast as they are proposed.
    Replication,
    /// The WAL or the on-disk state is out of space on the leader, or on so many voters that the
    /// others are no quorum.
    DiskFull,
}

impl BusyCause {
    /// Returns the error with this cause.
    pub(crate) const fn error(self) -> RequestError {
        RequestError::Busy { retry_after: self.retry_after() }
    }

    const fn retry_after(self) -> Duration {
        Duration::from_millis(match self {
            Self::Requests => 5,
            Self::WalBacklog => 6,
            Self::Replication => 7,
            Self::DiskFull => 100,
        })
    }

    pub(super) fn of(retry_after: Duration) -> Self {
        let specific = [Self::WalBacklog, Self::Replication, Self::DiskFull];
        let found = specific.into_iter().find(|cause| cause.retry_after() == retry_after);
        found.unwrap_or(Self::Requests)
    }

    /// The end of the error message.
    pub(super) const fn explanation(self) -> &'static str {
        match self {
            Self::Requests => "",
            Self::WalBacklog => " (the disk is too slow)",
            Self::Replication => " (the followers are too slow)",
            Self::DiskFull => " (a disk is full)",
        }
    }
}
