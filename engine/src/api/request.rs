//! Requests and their outcomes.

use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, Index, LogId, NodeId, Term};

use super::admin::{AdminError, AdminOp};
use super::busy::BusyCause;
use super::staging::LARGE_BYTES;

/// An operation on a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Replicates and applies a command, and returns the state machine's reply.
    Write(Bytes),
    /// Runs a linearizable query.
    Read(Bytes),
    /// A stale read: runs a query on the local replica, regardless of its role and lag. The state
    /// machine must decide whether its state is recent enough.
    ReadHere(Bytes),
    /// Runs an administrative operation.
    Admin(Box<AdminOp>),
}

impl Op {
    /// The size of the command or query, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Write(bytes) | Self::Read(bytes) | Self::ReadHere(bytes) => bytes.len(),
            Self::Admin(_) => size_of::<AdminOp>(),
        }
    }

    /// What it counts toward [`Limits::parked_bytes`](crate::Limits::parked_bytes).
    #[inline]
    pub(crate) fn queued_bytes(&self) -> usize {
        let bytes = self.bytes();
        if bytes > LARGE_BYTES { bytes / 64 } else { bytes }
    }

    /// The part of that limit which requests of its size may fill.
    #[inline]
    pub(crate) fn share_of(&self, parked_bytes: usize) -> usize {
        if self.bytes() > LARGE_BYTES { parked_bytes / 2 } else { parked_bytes }
    }
}

/// The reply to a request, or the reason it failed.
pub type Outcome = Result<Bytes, RequestError>;

/// The reason a request failed. Only after [`RequestError::Uncertain`] can a write have been
/// applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Another node leads the group. Not applied.
    #[error("not the leader; send the request to node {leader}")]
    NotLeader {
        /// The leader.
        leader: NodeId,
    },
    /// No leader was elected in time, or a leader change aborted the request. Not applied.
    #[error("the group has no leader; retry later")]
    NoLeader,
    /// The request timed out while the leader was replaying its log. Not applied.
    #[error("the group is replaying its log; retry later")]
    Replaying,
    /// This node has no replica of the group. Not applied.
    #[error("this node has no replica of group {0}")]
    UnknownGroup(GroupId),
    /// A resource limit was reached, or the disk is full; see [`RequestError::busy_cause`]. Not
    /// applied.
    #[error(
        "overloaded; retry in {} ms{}",
        retry_after.as_millis(),
        BusyCause::of(*retry_after).explanation()
    )]
    Busy {
        /// The suggested delay before a retry.
        retry_after: Duration,
    },
    /// An administrative operation was refused, or the state machine failed on the request. The
    /// state is unchanged.
    #[error(transparent)]
    Refused(AdminError),
    /// The command exceeds the maximum entry size. Not applied.
    #[error("the command exceeds the maximum entry size")]
    TooLarge,
    /// A member of the group runs an older version that does not support the command. Not applied.
    #[error("node {node} does not support this command; upgrade it first")]
    TooNew {
        /// The outdated node.
        node: NodeId,
    },
    /// The replica or the node has stopped. Not applied.
    #[error("the replica has stopped; see the node's log output")]
    Stopped,
    /// The command was appended to the log, but its outcome is unknown. **May have been applied.**
    #[error("the outcome of entry {id} is unknown; it may have been applied")]
    Uncertain {
        /// The ID of the entry.
        id: LogId,
    },
}

impl RequestError {
    /// Returns the cause of [`RequestError::Busy`], and `None` for any other error.
    #[must_use]
    pub fn busy_cause(&self) -> Option<BusyCause> {
        let Self::Busy { retry_after } = self else { return None };
        Some(BusyCause::of(*retry_after))
    }

    /// The outcome was lost with a connection or a node, so the entry is unknown.
    pub(crate) const LOST: Self = Self::Uncertain { id: LogId::new(Term(0), Index(0)) };
    /// The state machine has failed on the request.
    pub(crate) const MACHINE_FAILED: Self = Self::Refused(AdminError::NotMade);

    /// Whether the request was not applied and may succeed later, or on another node.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::NotLeader { .. }
            | Self::NoLeader
            | Self::Replaying
            | Self::UnknownGroup(_)
            | Self::Busy { .. }
            | Self::Stopped => true,
            Self::Refused(_) | Self::TooLarge | Self::TooNew { .. } | Self::Uncertain { .. } => {
                false
            }
        }
    }
}
