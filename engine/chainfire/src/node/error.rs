//! Error types, one per operation. Each documents whether the operation may have taken effect.

use std::io;
use std::path::PathBuf;

use net::TlsError;
use raft_core::NodeId;

/// A proposal failed. Only after [`WriteError::Uncertain`] may the command have been applied; after
/// any other variant a retry cannot apply it twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// There was no leader, or the leader was overloaded, until the request timed out. Not applied.
    #[error("no leader accepted the command in time; it was not applied, retry")]
    NotTaken,
    /// This node's queue of pending proposals (64 MiB) is full. Not applied.
    #[error("too many pending proposals; the command was not applied, retry later")]
    Overloaded,
    /// The command exceeds [`crate::NodeConfig::command_bytes_max`]. Not applied.
    #[error("the command exceeds the entry size limit and was not applied")]
    TooLarge,
    /// The node stopped before a leader accepted the command. Not applied.
    #[error("this node has stopped")]
    Stopped,
    /// The command may be in a log, and its outcome is unknown. **It may have been applied**, or
    /// may be applied later.
    #[error("the outcome of the command is unknown; it may have been applied")]
    Uncertain,
}

impl WriteError {
    /// Returns whether the command may have been applied or may be applied later.
    #[must_use]
    pub const fn may_have_been_applied(self) -> bool {
        matches!(self, Self::Uncertain)
    }
}

/// A read failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader confirmed the read, or this node did not reach the read index, before the request
    /// timed out. The closure was not called.
    #[error("the read timed out waiting for the leader; retry")]
    NotConfirmed,
    /// The node has stopped. The closure was not called.
    #[error("this node has stopped")]
    Stopped,
    /// The closure panicked. The node keeps running; changes made before the panic remain.
    #[error("the read callback panicked")]
    Panicked,
}

/// A membership change failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The leader rejected the change. Not applied.
    #[error(transparent)]
    Refused(#[from] ChangeRefusal),
    /// The proposal failed. The [`WriteError`] says whether the change may have been applied.
    #[error(transparent)]
    Failed(#[from] WriteError),
}

/// The reason a leader rejected a membership change. The membership is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[repr(u8)]
pub enum ChangeRefusal {
    /// The change would have no effect.
    #[error("the membership change would have no effect")]
    Unchanged = 1,
    /// The node to promote is not a member.
    #[error("the node is not a member; add it as a learner first")]
    NotAMember = 2,
    /// A member that the change depends on is unreachable or has not caught up. Either the learner
    /// to promote has less than 90% of the log, or the healthy voters that remain after the change
    /// would not be a quorum.
    #[error("a member that the change depends on is unreachable or has not caught up; retry later")]
    Behind = 3,
    /// The change would leave no voter.
    #[error("the last voter cannot be removed")]
    LastVoter = 4,
    /// The change would exceed the maximum group size.
    #[error("the group has reached its maximum size; remove a member first")]
    TooMany = 5,
}

impl ChangeRefusal {
    pub(crate) fn from_u8(byte: u8) -> Option<Self> {
        let all = [Self::Unchanged, Self::NotAMember, Self::Behind, Self::LastVoter, Self::TooMany];
        all.into_iter().find(|refusal| *refusal as u8 == byte)
    }
}

/// A leadership transfer failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node is not the leader. No transfer was started.
    #[error("cannot transfer leadership: this node is not the leader")]
    NotLeader,
    /// The target is this node or is not a voter. No transfer was started.
    #[error("cannot transfer leadership to node {0}: the target must be another voter")]
    NotAVoter(NodeId),
    /// The target did not become leader within 5 seconds, or another node was elected.
    #[error("leadership transfer failed: node {0} did not become leader in time")]
    Aborted(NodeId),
    /// The node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

impl From<raft_core::TransferError> for TransferError {
    fn from(error: raft_core::TransferError) -> Self {
        match error {
            raft_core::TransferError::NotLeader { .. } => Self::NotLeader,
            raft_core::TransferError::NotAVoter(id) => Self::NotAVoter(id),
            raft_core::TransferError::Stopped => Self::Stopped,
        }
    }
}

/// A node failed to start. No request was served, and durable data is intact.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error("invalid configuration: {0}")]
    Config(&'static str),
    /// The peer port is beyond loopback, and has neither a cluster secret nor TLS.
    #[error(transparent)]
    OpenPeerPort(#[from] net::OpenPeerPort),
    /// The peer TLS files or the cluster secret could not be loaded.
    #[error("cannot load the cluster secret or the peer TLS files: {0}")]
    Tls(TlsError),
    /// The server's `root_password_file` is unreadable, or its password is too short or too long.
    #[error("cannot use root_password_file {path}: {cause}")]
    RootPassword {
        /// The file.
        path: PathBuf,
        /// The fault and its remedy.
        cause: String,
    },
    /// The client TLS files could not be loaded.
    #[error("cannot load the client TLS files: {0}")]
    ClientTls(TlsError),
    /// The data directory could not be created, read or written.
    #[error("cannot use data directory {path}: {error}; {}", directory_remedy(.error))]
    Folder {
        /// The data directory.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
    /// The data directory belongs to another node or cluster or to the Multi-Raft engine, or its
    /// identity file is corrupt.
    #[error(
        "data directory {path} belongs to {found}, but this is {expected}; check the path, node ID \
         and cluster name, or use another, empty directory"
    )]
    Foreign {
        /// The data directory.
        path: PathBuf,
        /// The node and cluster recorded in the directory.
        found: String,
        /// The configured node and cluster.
        expected: String,
    },
    /// The peer or client address could not be bound.
    #[error("cannot listen on {address}: {error}; use a local address and a free port")]
    Bind {
        /// The listen address.
        address: std::net::SocketAddr,
        /// The underlying error.
        error: io::Error,
    },
    /// The WAL could not be opened.
    #[error("cannot open the WAL: {0}")]
    Log(#[from] wal::uring::DriverError),
    /// The Raft core rejected its settings or the recovered log, for example because acknowledged
    /// entries are missing.
    #[error("cannot start the Raft group: {0}")]
    Group(#[from] raft_core::BootError),
    /// No readable snapshot covers the entries purged from the log.
    #[error(
        "the log starts at index {first}, and no readable snapshot in {path} covers the earlier \
         entries; if a majority of the members is healthy, remove this one and add a new one. Keep \
         this directory until then"
    )]
    NoSnapshot {
        /// The first index in the log, or 0 if unknown.
        first: raft_core::Index,
        /// The snapshot directory.
        path: PathBuf,
    },
    /// The node has run before, but its WAL directory is missing or empty.
    #[error(
        "the WAL in {path} is missing, so acknowledged data may be lost; restore the files, or \
         if a majority of the members is healthy, move the data directory aside and restart"
    )]
    MissingWal {
        /// The WAL directory.
        path: PathBuf,
    },
    /// The node's thread or runtime could not be started.
    #[error("cannot start the node thread: {0}")]
    Thread(io::Error),
}

fn directory_remedy(error: &io::Error) -> &'static str {
    net::identity::OriginalIsRunning::remedy(error).unwrap_or("check that it is writable")
}
