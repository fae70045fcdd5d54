//! Error types, one per operation. Each documents its effect on the replica.

use core::fmt;

use crate::ids::{Index, NodeId, Term};
use crate::storage::StorageError;

/// A replica failed to start. Nothing was sent or changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootError {
    /// The storage could not be read.
    Storage(StorageError),
    /// The durable commit index lies beyond the durable log: entries are missing.
    CommitBeyondLog {
        /// The commit index.
        commit: Index,
        /// The last index.
        last: Index,
    },
    /// The last entry is of a later term than the durable term.
    TermBehindLog {
        /// The durable term.
        term: Term,
        /// The term of the last entry.
        last: Term,
    },
    /// The log begins after the end of the snapshot: entries are missing.
    SnapshotGap {
        /// The last index of the snapshot.
        snapshot: Index,
        /// The first index of the log.
        first: Index,
    },
    /// A setting is invalid; the text names it.
    Config(&'static str),
}

/// A message was rejected. State is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepError {
    /// The message is a reply from a non-member, or comes from this node itself.
    UnknownPeer(NodeId),
    /// The message violates the protocol: non-consecutive entries, a term or index out of range, or
    /// an acknowledgement of something never sent.
    Malformed,
    /// The replica has stopped after a [`crate::Fault`].
    Stopped,
}

/// A proposal was rejected. It is in no log and will never be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Too many bytes are uncommitted, or the local disk or state machine is too far behind. Retry
    /// later.
    Busy,
    /// A leadership transfer is in progress. Retry shortly.
    Transferring {
        /// The target of the transfer.
        to: NodeId,
    },
    /// The command exceeds [`crate::Config::entry_bytes_max`].
    TooLarge,
    /// The replica has stopped after a [`crate::Fault`].
    Stopped,
}

/// A read was rejected. State is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// Too many reads are pending. Retry later.
    Busy,
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The replica has stopped after a [`crate::Fault`].
    Stopped,
}

/// A membership change was rejected. The log and state are unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfChangeError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The leader has not committed an entry in its term, so an earlier leader's change could still
    /// take effect.
    NotEstablished,
    /// The previous change is not committed yet.
    InProgress {
        /// The index of that change.
        index: Index,
    },
    /// The group must leave its joint configuration first.
    Joint,
    /// There is no joint configuration to leave.
    NotJoint,
    /// The change would remove the last voter.
    NoVoters,
    /// The node appears in more than one step, or its ID is zero.
    Contradiction(NodeId),
    /// The change has no effect.
    Unchanged,
    /// The group would exceed [`crate::ConfState::MEMBERS_MAX`] members.
    TooManyMembers,
    /// A leadership transfer is in progress. Retry shortly.
    Transferring {
        /// The target of the transfer.
        to: NodeId,
    },
    /// The replica has stopped after a [`crate::Fault`].
    Stopped,
}

/// A leadership transfer was rejected. State is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The target is not a voter in the active configuration, or is already the leader.
    NotAVoter(NodeId),
    /// The replica has stopped after a [`crate::Fault`].
    Stopped,
}

impl fmt::Display for BootError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Storage(e) => write!(f, "cannot read the Raft log: {e}"),
            Self::CommitBeyondLog { commit, last } => write!(
                f,
                "index {commit} was committed but the log ends at {last}: entries are missing"
            ),
            Self::TermBehindLog { term, last } => {
                write!(f, "the log holds an entry of term {last} but the durable term is {term}")
            }
            Self::SnapshotGap { snapshot, first } => write!(
                f,
                "the snapshot ends at {snapshot} but the log begins at {first}: entries are missing"
            ),
            Self::Config(what) => f.write_str(what),
        }
    }
}

impl fmt::Display for StepError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownPeer(id) => write!(f, "node {id} is not a member of this group"),
            Self::Malformed => f.write_str("malformed Raft message"),
            Self::Stopped => f.write_str("the replica has stopped"),
        }
    }
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(id) } => write!(f, "not the leader; try node {id}"),
            Self::NotLeader { leader: None } => f.write_str("no leader is known"),
            Self::Busy => f.write_str("too many pending proposals; retry later"),
            Self::Transferring { to } => write!(f, "leadership transfer to node {to} in progress"),
            Self::TooLarge => f.write_str("the command exceeds the maximum entry size"),
            Self::Stopped => f.write_str("the replica has stopped"),
        }
    }
}

impl fmt::Display for ConfChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(id) } => write!(f, "not the leader; try node {id}"),
            Self::NotLeader { leader: None } => f.write_str("no leader is known"),
            Self::NotEstablished => f.write_str("the leader has not committed in its term yet"),
            Self::InProgress { index } => write!(f, "the change at index {index} is not committed"),
            Self::Joint => f.write_str("the joint configuration must be left first"),
            Self::NotJoint => f.write_str("there is no joint configuration to leave"),
            Self::NoVoters => f.write_str("the change would remove the last voter"),
            Self::Contradiction(id) => write!(f, "invalid or conflicting changes for node {id}"),
            Self::Unchanged => f.write_str("the membership change has no effect"),
            Self::TooManyMembers => f.write_str("the group would have too many members"),
            Self::Transferring { to } => write!(f, "leadership transfer to node {to} in progress"),
            Self::Stopped => f.write_str("the replica has stopped"),
        }
    }
}

impl fmt::Display for TransferError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(id) } => write!(f, "not the leader; try node {id}"),
            Self::NotLeader { leader: None } => f.write_str("no leader is known"),
            Self::NotAVoter(id) => write!(f, "node {id} is not a voter or is already the leader"),
            Self::Stopped => f.write_str("the replica has stopped"),
        }
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy => f.write_str("too many pending reads; retry later"),
            Self::NotLeader { leader: Some(id) } => write!(f, "not the leader; try node {id}"),
            Self::NotLeader { leader: None } => f.write_str("no leader is known"),
            Self::Stopped => f.write_str("the replica has stopped"),
        }
    }
}

impl core::error::Error for BootError {}
impl core::error::Error for StepError {}
impl core::error::Error for ProposeError {}
impl core::error::Error for ReadError {}
impl core::error::Error for ConfChangeError {}
impl core::error::Error for TransferError {}
