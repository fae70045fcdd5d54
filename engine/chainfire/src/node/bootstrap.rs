//! Bootstraps a new group from a snapshot, to restore or clone a cluster.

use std::io::{self, BufReader, Read};
use std::path::PathBuf;

use net::identity::{IdentityState, groups_digest};
use raft_core::{ConfState, Index, SnapshotMeta};
use wal::snapshot::{FileError, FileReader, FileWriter};

use super::config::NodeConfig;
use super::error::StartError;
use super::snapshots::{SnapshotDir, create_private};
use super::state_machine::RestoreError;
use super::{cluster, identity};

/// [`bootstrap_from_snapshot`] failed.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The data directory already contains a WAL or snapshots. It was not modified.
    #[error("data directory {0} is already in use; restore into an empty directory")]
    InUse(PathBuf),
    /// The data directory is unusable. Nothing was restored.
    #[error(transparent)]
    Folder(#[from] StartError),
    /// The snapshot is corrupt, or an I/O error occurred while restoring it.
    #[error("cannot restore the snapshot: {0}")]
    Snapshot(#[from] FileError),
    /// The `rewrite` callback rejected a chunk. Nothing was restored.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

impl From<io::Error> for BootstrapError {
    fn from(error: io::Error) -> Self {
        Self::Snapshot(error.into())
    }
}

/// Initializes a node's data directory from the contents of a [`crate::SnapshotFile`], and returns
/// the last log index that the snapshot covers.
///
/// Call it with the same snapshot for every member of the new group, before their first start. The
/// members in `config` become the voters. `rewrite` may edit each chunk, to remove state specific
/// to the old group such as member addresses. The node forms a group only with members that have
/// the same snapshot, or that are empty and join later.
///
/// The group may keep its [`NodeConfig::cluster_id`] and its addresses. It gets a new UUID, and
/// refuses the nodes that still have the data of the old group.
///
/// # Errors
/// [`BootstrapError`] if the directory is in use or the snapshot cannot be copied. Do not start the
/// node after an error.
pub fn bootstrap_from_snapshot(
    config: &NodeConfig,
    snapshot: impl Read,
    rewrite: impl FnMut(&mut Vec<u8>) -> Result<(), RestoreError>,
) -> Result<Index, BootstrapError> {
    if config.data.join("wal").exists() || config.data.join("snapshots").exists() {
        return Err(BootstrapError::InUse(config.data.clone()));
    }
    let identity = identity::open(&config.data, config.cluster_id, config.node, 0)?;
    let restore = || {
        let (index, checksum) = copy(config, snapshot, rewrite)?;
        let group = (config.group, config.members.keys().copied().collect());
        let state = IdentityState::restored(groups_digest(checksum, [group]), index.0);
        cluster::store(&config.data, &state.in_run(identity.incarnation))?;
        Ok(index)
    };
    let index = restore().inspect_err(|_: &BootstrapError| {
        // If cleanup fails, the next attempt reports the directory as in use.
        let _ = std::fs::remove_dir_all(config.data.join("snapshots"));
    })?;
    // The snapshot is the group's entire state, so the node may vote immediately.
    identity::mark_caught_up(&config.data, &identity)?;
    Ok(index)
}

/// Returns the last index, and a checksum of the original chunks.
fn copy(
    config: &NodeConfig,
    snapshot: impl Read,
    mut rewrite: impl FnMut(&mut Vec<u8>) -> Result<(), RestoreError>,
) -> Result<(Index, u32), BootstrapError> {
    let mut old = FileReader::new(BufReader::with_capacity(1 << 20, snapshot))?;
    let last = old.meta().last;
    let meta = SnapshotMeta { last, conf: ConfState::of_voters(config.members.keys().copied()) };
    if !meta.is_valid() {
        return Err(FileError::Damaged("invalid last entry or membership").into());
    }
    let dir = SnapshotDir::open(config.data.join("snapshots"), config.group)?;
    let temp_path = dir.temp_path("founding");
    let mut new =
        FileWriter::new(io::BufWriter::new(create_private(&temp_path)?), config.group, &meta)?;
    let (mut chunk, mut checksum) = (Vec::new(), 0);
    while old.next(&mut chunk)? {
        checksum = flaredb_checksum::crc32c_append(checksum, &chunk);
        rewrite(&mut chunk)?;
        new.piece(&chunk)?;
    }
    let file = new.finish()?.into_inner().map_err(io::IntoInnerError::into_error)?;
    dir.commit(&temp_path, &file, last)?;
    Ok((last.index, checksum))
}
