//! Errors of the inspection tools.

use std::path::PathBuf;

use raft_core::GroupId;

use crate::error::OpenError;

/// An inspection failed. Nothing on disk was changed, except with [`InspectError::Move`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InspectError {
    /// The WAL fails to open, or its files cannot be read. State unchanged.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The directory contains no segments. State unchanged.
    #[error(
        "{} contains no WAL segments; pass the WAL directory of one core, for example \
         data/core-000/wal",
        dir.display()
    )]
    NoLog {
        /// The directory.
        dir: PathBuf,
    },
    /// The group is not in the WAL. State unchanged.
    #[error("group {group} is not in this WAL; `stat` lists its groups")]
    NoGroup {
        /// The group.
        group: GroupId,
    },
    /// The directory has files of several stores or cores, and the right ones cannot be determined.
    /// State unchanged.
    #[error("{0}; quarantine cannot determine which files belong to this WAL")]
    Mixed(OpenError),
    /// A file operation failed during quarantine. Earlier moves remain in effect, the data to be
    /// kept is intact, and the command can be repeated.
    #[error(
        "cannot {action} {}: {source}; the data to be kept is still in the WAL; fix the cause and \
         repeat the command",
        path.display()
    )]
    Move {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        source: std::io::Error,
    },
}
