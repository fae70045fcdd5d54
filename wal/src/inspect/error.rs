//! Why a log cannot be looked at or taken apart.

use std::path::PathBuf;

use raft_core::GroupId;

use crate::error::OpenError;

/// Why an inspection came to no result. Nothing on disk was changed, but where it says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InspectError {
    /// The log does not open, or its files cannot be read. State unchanged.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// There is no segment in the folder. State unchanged.
    #[error(
        "{} contains no WAL segments; pass the WAL directory of one core, for example \
         data/core-000/wal",
        dir.display()
    )]
    NoLog {
        /// The folder.
        dir: PathBuf,
    },
    /// Nothing was ever written for the group. State unchanged.
    #[error("group {group} is not in this WAL; `stat` lists its groups")]
    NoGroup {
        /// The group.
        group: GroupId,
    },
    /// Files of several stores or cores lie in the folder, and which are the right ones nobody here
    /// can know. State unchanged.
    #[error("{0}; quarantine cannot determine which files belong to this WAL")]
    Mixed(OpenError),
    /// A file could not be moved. What was moved before stays moved, the log is not shorter than
    /// planned, and the same command may be repeated.
    #[error(
        "cannot {action} {}: {source}; the data to be kept is still in the WAL; fix the cause and \
         repeat the command",
        path.display()
    )]
    Move {
        /// What was tried.
        action: &'static str,
        /// On which file or folder.
        path: PathBuf,
        /// How it failed.
        source: std::io::Error,
    },
}
