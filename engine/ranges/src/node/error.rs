//! The errors of starting and administering nodes.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use engine::{ClusterAdminError, CutError, TaskError};

/// The reason that a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// The database of the node with this data directory is unusable.
    #[error("failed to open the database of {0:?}: {1}")]
    Storage(PathBuf, io::Error),
    /// The engine did not start.
    #[error(transparent)]
    Engine(#[from] engine::StartError),
    /// A shard has stopped right after its start.
    #[error("failed to start the request routers: {0}; see the node's log output")]
    Router(#[from] TaskError),
    /// The system has refused a thread.
    #[error("failed to start the autopilot's thread: {0}; check the limit on threads")]
    Thread(io::Error),
    /// The port for remote clients is unavailable.
    #[error("failed to listen for clients: {0}")]
    Serve(io::Error),
}

/// The reason that a call of [`Admin`](crate::Admin) did not complete. Any call may be repeated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The arguments, the calling thread or the state of the cluster do not allow the call.
    #[error("{0}")]
    Refused(String),
    /// This condition has lasted until the timeout.
    #[error("timed out: {0}; check the cluster's status, and repeat the call")]
    Unavailable(String),
    /// The node of this `Admin` no longer runs.
    #[error("the node has stopped; repeat the call on a running node")]
    Stopped,
    /// A restore was refused, and has changed no data.
    #[error("cannot restore: the cluster has data or has been split; restore into a new cluster")]
    NotEmpty,
    /// This file or directory of a backup is unusable, for the given cause.
    #[error("backup {0:?}: {1}")]
    Backup(PathBuf, String),
    /// The ranges could not be read at one instant.
    #[error("failed to take the backup: {0}")]
    Cut(#[from] CutError),
    /// A change of the nodes or groups has failed.
    #[error(transparent)]
    Cluster(#[from] ClusterAdminError),
}

impl AdminError {
    pub(super) fn backup(path: &Path, cause: impl Display) -> Self {
        Self::Backup(path.to_owned(), cause.to_string())
    }
}
