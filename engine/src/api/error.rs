//! Errors of startup, data directories and snapshot restores.

use std::io;
use std::path::{Path, PathBuf};

/// The cause in [`StartError::Folder`] if the WALs could not be rewritten for a new shard count.
#[derive(Debug, thiserror::Error)]
#[error("failed to change from {from} to {to} cores: {cause}")]
pub(crate) struct ShardChangeError {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) cause: String,
}

/// The cause in [`StartError::Folder`] if a part of the data directory is missing or out of date.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct IncompleteDirectory(String);

impl StartError {
    pub(crate) fn incomplete_directory(data: &Path, cause: String) -> Self {
        let error = io::Error::new(io::ErrorKind::InvalidData, IncompleteDirectory(cause));
        Self::Folder { path: data.to_owned(), error }
    }
}

fn directory_remedy(error: &io::Error) -> String {
    if let Some(remedy) = net::identity::OriginalIsRunning::remedy(error) {
        return remedy.to_owned();
    }
    if error.get_ref().is_some_and(|cause| cause.is::<IncompleteDirectory>()) {
        let remedy = "nothing was deleted: restore it, or move the data directory aside and \
                      proceed as for a lost disk";
        return remedy.to_owned();
    }
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(ShardChangeError { from, .. }) => {
            format!("no data was changed: remove the cause, or start with {from} cores")
        }
        None => "choose a directory that this user can write to".to_owned(),
    }
}

/// The reason a node failed to start. No request was served, and durable data is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error("invalid configuration: {0}")]
    Config(&'static str),
    /// The data directory cannot be read or written.
    #[error("data directory {path} cannot be used: {error}; {}", directory_remedy(.error))]
    Folder {
        /// The data directory.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// The data directory belongs to another node or cluster, or to ChainFire.
    #[error(
        "data directory {path} belongs to {found}, but this is {expected}; use this node's \
         directory, or another that is empty"
    )]
    Foreign {
        /// The data directory.
        path: PathBuf,
        /// The identity stored in the directory.
        found: String,
        /// The identity in the configuration.
        expected: String,
    },
    /// The shard count cannot be changed, because a shard has no WAL or an empty one.
    #[error(
        "data directory {path} was created with {found} cores, but the configuration has \
         {expected}; the number cannot change while a core has no data: start once with {found}"
    )]
    Shards {
        /// The data directory.
        path: PathBuf,
        /// The stored shard count.
        found: usize,
        /// The configured shard count.
        expected: usize,
    },
    /// The number of key groups differs from the one that the data directory was created with.
    #[error(
        "data directory {path} was created with {found} groups, but the configuration has \
         {expected}; the initial number of groups cannot change: set it to {found}"
    )]
    KeyGroups {
        /// The data directory.
        path: PathBuf,
        /// The stored group count.
        found: u32,
        /// The configured group count.
        expected: u32,
    },
    /// A listening socket could not be bound.
    #[error(transparent)]
    Bind(#[from] net::BindError),
    /// The peer port is beyond loopback, and has neither a cluster secret nor TLS.
    #[error(transparent)]
    OpenPeerPort(#[from] net::OpenPeerPort),
    /// The TLS files are unreadable or invalid.
    #[error("invalid TLS configuration: {0}")]
    Tls(#[from] net::TlsError),
    /// `RLIMIT_MEMLOCK` is too low for the io_uring instances.
    #[error(
        "the locked memory limit is {have_kib} KiB, but {shards} shards need {need_kib} KiB; \
         raise it with `ulimit -l {need_kib}` or LimitMEMLOCK= in the systemd unit, which \
         for a pod is that of containerd or CRI-O; Docker has `--ulimit memlock`"
    )]
    Memlock {
        /// The current limit, in KiB.
        have_kib: u64,
        /// The required limit, in KiB.
        need_kib: u64,
        /// The shard count.
        shards: usize,
    },
    /// io_uring is unavailable.
    #[error("io_uring is not available ({0}); {needs}", needs = wal::uring::REQUIREMENTS)]
    Uring(io::Error),
    /// A thread could not be started.
    #[error("failed to start a shard thread: {0}")]
    Thread(String),
    /// The write-ahead log of a shard cannot be opened.
    #[error("failed to open the WAL of shard {shard}: {error}")]
    Wal {
        /// The shard.
        shard: usize,
        /// The cause.
        error: wal::OpenError,
    },
    /// The write probe of the data directory's disk failed.
    #[error("the disk of {path} cannot be used: {error}")]
    Disk {
        /// The data directory.
        path: PathBuf,
        /// The cause.
        error: wal::ProbeError,
    },
    /// The replica catalogue of a shard cannot be read or decoded.
    #[error(
        "failed to read the replica catalogue of shard {shard}; a newer version may have written \
         it"
    )]
    Catalogue {
        /// The shard.
        shard: usize,
    },
    /// An append to the WAL of a shard failed.
    #[error("failed to append to the WAL of shard {shard}: {error}")]
    Append {
        /// The shard.
        shard: usize,
        /// The cause.
        error: wal::AppendError,
    },
    /// The catalogue lists a replica that has a tombstone.
    #[error("failed to start group {group}: {error}")]
    Buried {
        /// The group.
        group: raft_core::GroupId,
        /// The cause.
        error: multi_raft::CreateError,
    },
    /// The Raft log of a group is inconsistent.
    #[error("failed to recover group {group} from its log: {error}")]
    Group {
        /// The group.
        group: raft_core::GroupId,
        /// The cause.
        error: raft_core::BootError,
    },
}

/// A data directory belongs to ChainFire or another program built on `chainfire::RaftNode`. It was
/// not modified. Returned by [`check_data_directory`](crate::check_data_directory).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "data directory {path} belongs to {owner}, not to {ENGINE}; use `chainfire` for it, or choose \
     another directory"
)]
pub struct ForeignDirectory {
    path: PathBuf,
    owner: String,
}

const ENGINE: &str = "FlareDB or the Multi-Raft engine";

impl ForeignDirectory {
    /// `node` describes the node and cluster that the directory records.
    pub(crate) fn of_raft_node(path: &Path, node: &str) -> Self {
        let owner = format!("ChainFire or another RaftNode program ({node})");
        Self { path: path.to_owned(), owner }
    }
}

impl From<ForeignDirectory> for StartError {
    fn from(ForeignDirectory { path, owner }: ForeignDirectory) -> Self {
        Self::Foreign { path, found: owner, expected: ENGINE.to_owned() }
    }
}

/// The reason a snapshot could not be restored. The new state machine is discarded, and the
/// previous state is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to restore the snapshot: {0}")]
pub struct RestoreError(pub &'static str);
