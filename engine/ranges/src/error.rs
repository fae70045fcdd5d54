//! The errors of requests. They serialize, so that a front end can pass them on.

use serde::{Deserialize, Serialize};

/// The reason that a request has no reply. `E` is [`Service::Error`](crate::Service::Error).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Error<E> {
    /// The service returned an error. Nothing was applied.
    #[error("the service rejected the request: {error:?}")]
    Rejected {
        /// The index of the command or query in a request on several keys, and otherwise zero.
        position: usize,
        /// The service's error.
        error: E,
    },
    /// The request failed for another reason.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl<E> Error<E> {
    /// Returns the error with which a closure of [`Client::transact`](crate::Client::transact)
    /// rejects its own transaction.
    pub fn rejected(error: E) -> Self {
        Self::Rejected { position: 0, error }
    }

    /// Returns whether the request may have taken effect, or may still do so. Repeat it then only
    /// under its [`RequestId`](crate::RequestId).
    pub fn may_have_been_applied(&self) -> bool {
        matches!(self, Self::Failed(failure) if failure.may_have_been_applied())
    }
}

/// A failure that does not come from the service's logic. Unless stated, nothing was applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// A command, query, reply or row cannot be encoded or decoded, or a scan has a limit of zero.
    #[error("{0}")]
    Malformed(String),
    /// The service panicked, with this message.
    #[error("the service panicked: {0}")]
    Panicked(String),
    /// A key, value, request or reply exceeds its limit.
    #[error("{0}")]
    TooLarge(String),
    /// A node runs a build of the service that lacks this command or query.
    #[error("{0}")]
    TooNew(String),
    /// A request ID is malformed, has a time in the future, or was first used with other keys or
    /// commands.
    #[error("invalid request ID: {0}")]
    InvalidId(String),
    /// This node has too many requests in flight.
    #[error("too many requests are in flight on this node; retry later")]
    Overloaded,
    /// The disks of a range are full, or its nodes are out of file descriptors.
    #[error("the disks are full, or the nodes cannot open files; add space or delete data")]
    DiskFull,
    /// The request timed out, with this cause.
    #[error("the request timed out and was not applied: {0}")]
    Unavailable(String),
    /// This node has stopped.
    #[error("this node has stopped; send the request to another")]
    Stopped,
    /// A write timed out after it was sent, or its node stopped. **It may have been applied.**
    #[error("the outcome of the write is unknown; it may have been applied")]
    Uncertain,
    /// The request ID is older than the retention of replies. **An earlier request with it may have
    /// been applied.**
    #[error("the request ID has expired; an earlier request with it may have been applied")]
    Expired,
    /// The reply does not decode on this node. **The request may have been applied.**
    #[error("{0}; the request may have been applied")]
    MalformedReply(String),
    /// [`Pending::wait`](crate::Pending::wait) was called on a shard. **It may have been applied.**
    #[error("`wait` would block a shard's thread; use `.await`. The request may have been applied")]
    WouldBlock,
    /// The life of a [`Snapshot`](crate::Snapshot) has ended, or no node has its state any more.
    #[error("the snapshot has expired: {0}; take a new one")]
    SnapshotExpired(String),
    /// A command has [sent](crate::Rows::send) a message, but too many earlier ones are waiting.
    #[error("{0}; their target is down or slow, so retry later")]
    Backlog(String),
    /// The call bypasses the service's commands, and the caller is no operator.
    #[error("{0}")]
    Forbidden(String),
}

impl Failure {
    /// Returns whether the request may have taken effect, or may still do so.
    #[must_use]
    pub fn may_have_been_applied(&self) -> bool {
        matches!(self, Self::Uncertain | Self::Expired | Self::MalformedReply(_) | Self::WouldBlock)
    }

    pub(crate) fn unexpected_reply() -> Self {
        Self::MalformedReply("a range sent an unexpected reply".to_owned())
    }
}
