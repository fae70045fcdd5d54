//! The errors that stop an import.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cli::backup::{BackupError, Shortfall};
use crate::rdb::RdbError;

pub(super) type Result<T, E = ImportError> = std::result::Result<T, E>;

/// Why an import has stopped. It can be resumed after any of these but `Unverified`.
#[derive(Debug, thiserror::Error)]
pub(in crate::cli) enum ImportError {
    #[error("invalid source: {0}")]
    Options(String),
    #[error("cannot read from the source at {addr}: {why}")]
    Source { addr: String, why: String },
    #[error("cannot scan the source at {addr}: {why}")]
    Scan { addr: String, why: String },
    #[error(transparent)]
    Cluster(#[from] BackupError),
    #[error("cannot access {path}: {error}; check the free space and permissions of --state-dir")]
    File { path: PathBuf, error: io::Error },
    #[error("another import is using {0}; stop it first")]
    Locked(PathBuf),
    #[error(
        "cannot read a snapshot: {0}. If the source is intact, delete the spool in \
         --state-dir and pass --resync"
    )]
    Snapshot(#[from] RdbError),
    #[error(
        "the replication stream is malformed at offset {0}; if the source is intact, delete the \
         spool in --state-dir to fetch it again"
    )]
    Stream(u64),
    #[error("the cluster is not empty ({0} keys); pass --flush-target to delete all its keys")]
    NotEmpty(u64),
    #[error(
        "--flush-target has been used before, and applications may have written the cluster's {0} \
         keys since. To delete them anyway, move or delete {1}"
    )]
    FlushedBefore(u64, PathBuf),
    #[error(
        "the source may lack writes that the import holds in {0}. It may have restarted, failed \
         over or had no replica for repl-backlog-ttl, or --from, --at or --state-dir is wrong. If \
         the source is intact, pass --resync to replace the imported data with the source's. \
         Otherwise pass --detach to keep the imported data"
    )]
    Diverged(String),
    #[error(
        "cannot complete the import from {0}:\n  {1}\npass the --state-dir of the import, or \
         --allow-incomplete to end it without the missing data"
    )]
    Incomplete(PathBuf, String),
    #[error("no import is in progress in this cluster; start one with --from")]
    NotStarted,
    #[error("the import in progress copies database {0}; pass --database {0}")]
    Database(u64),
    #[error("cannot read the checkpoint: {0}; use the version of flaredb that began the import")]
    Checkpoint(#[from] serde_json::Error),
    #[error(
        "the checkpoint was changed by another import or client; run only one import per cluster"
    )]
    Fenced,
    #[error(
        "the source has data that FlareDB cannot hold:\n  {0}\npass --skip-unsupported to continue \
         without it"
    )]
    Unsupported(String),
    #[error("the source's snapshot was not loaded, because {0}")]
    Memory(Shortfall),
    #[error("FlareDB refused {0}; remove the cause and run the import again")]
    Refused(String),
    #[error("no progress within {timeout:?}: {why}. Run the import again to resume it")]
    Timeout { timeout: Duration, why: String },
    #[error(
        "cannot delete the users that a failed cut-over has created: {0}. Run the import again, or \
         delete the users listed in {1} and then that file"
    )]
    LeftoverUsers(String, PathBuf),
    #[error("cut-over failed: {0}. The import can be resumed")]
    CutOver(String),
    #[error(
        "the import has ended, but {0} after the comparison. FlareDB lacks any writes that the \
         source has accepted since, and its users. Import again with --flush-target, or create \
         the users if there were no writes"
    )]
    Unverified(&'static str),
}

impl ImportError {
    /// Returns whether a request to the source may succeed if it is repeated.
    pub(super) fn is_transient(&self) -> bool {
        const FATAL: [&str; 4] = ["NOAUTH", "WRONGPASS", "NOPERM", "ERR unknown command"];
        matches!(self, Self::Source { why, .. } if !FATAL.iter().any(|it| why.starts_with(it)))
    }

    /// Returns whether spooled data cannot be applied, although a new snapshot might be.
    pub(super) fn is_invalid_data(&self) -> bool {
        matches!(self, Self::Unsupported(_) | Self::Memory(_) | Self::Snapshot(_) | Self::Stream(_))
    }
}

pub(super) fn at_path(path: &Path) -> impl Fn(io::Error) -> ImportError {
    move |error| ImportError::File { path: path.to_owned(), error }
}
