//! A new group from a snapshot of an old one, when that is lost or is to be copied.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::PathBuf;

use raft_core::{ConfState, Index, SnapshotMeta};
use wal::snapshot::{FileError, FileReader, FileWriter};

use super::config::NodeConfig;
use super::error::StartError;
use super::identity;
use super::snapshots::SnapshotDir;
use super::state_machine::RestoreError;

/// Why a group cannot be founded from a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The node has a past already. State unchanged.
    #[error("the data folder {0} is in use already; restore into an empty one")]
    InUse(PathBuf),
    /// The data folder cannot be used. Nothing was restored.
    #[error(transparent)]
    Folder(#[from] StartError),
    /// The snapshot cannot be used. Nothing was restored.
    #[error("the snapshot cannot be used: {0}")]
    Snapshot(#[from] FileError),
    /// The snapshot is of another state machine. Nothing was restored.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

impl From<io::Error> for BootstrapError {
    fn from(error: io::Error) -> Self {
        Self::Snapshot(error.into())
    }
}

/// Makes the data folder of a node that is yet to start for the first time: the state is that of
/// the snapshot, the file of a [`crate::SnapshotFile`]; the members are those of `config`. To be
/// done with the same snapshot for each of them. `change` may change the pieces: what belonged to
/// the old group alone, such as where its members are, has no place in the new one. Returns up to
/// which entry of the old group the state goes.
///
/// A node of the old group would be taken for one of the new group if both had the same
/// [`NodeConfig::cluster_id`].
///
/// # Errors
/// [`BootstrapError`]: there is nothing to start from.
pub fn bootstrap_from_snapshot(
    config: &NodeConfig,
    snapshot: impl Read,
    rewrite: impl FnMut(&mut Vec<u8>) -> Result<(), RestoreError>,
) -> Result<Index, BootstrapError> {
    if config.data.join("wal").exists() || config.data.join("snapshots").exists() {
        return Err(BootstrapError::InUse(config.data.clone()));
    }
    let identity = identity::open(&config.data, config.cluster_id, config.node)?;
    let index = copy(config, snapshot, rewrite).inspect_err(|_| {
        // If this fails, the next attempt says that the folder is in use.
        let _ = std::fs::remove_dir_all(config.data.join("snapshots"));
    })?;
    // The snapshot is its past: it is no newcomer.
    identity::mark_caught_up(&config.data, &identity)?;
    Ok(index)
}

/// Alias of [`bootstrap_from_snapshot`].
///
/// # Errors
/// See [`bootstrap_from_snapshot`].
pub fn found(
    config: &NodeConfig,
    snapshot: impl Read,
    rewrite: impl FnMut(&mut Vec<u8>) -> Result<(), RestoreError>,
) -> Result<Index, BootstrapError> {
    bootstrap_from_snapshot(config, snapshot, rewrite)
}

fn copy(
    config: &NodeConfig,
    snapshot: impl Read,
    mut rewrite: impl FnMut(&mut Vec<u8>) -> Result<(), RestoreError>,
) -> Result<Index, BootstrapError> {
    let mut old = FileReader::new(BufReader::with_capacity(1 << 20, snapshot))?;
    let last = old.meta().last;
    let meta = SnapshotMeta { last, conf: ConfState::of_voters(config.members.keys().copied()) };
    if !meta.is_sound() {
        return Err(FileError::Damaged("there can be no such snapshot").into());
    }
    let dir = SnapshotDir::open(config.data.join("snapshots"), config.group)?;
    let temp_path = dir.temp_path("founding");
    let mut new =
        FileWriter::new(io::BufWriter::new(File::create(&temp_path)?), config.group, &meta)?;
    let mut chunk = Vec::new();
    while old.next(&mut chunk)? {
        rewrite(&mut chunk)?;
        new.piece(&chunk)?;
    }
    let file = new.finish()?.into_inner().map_err(io::IntoInnerError::into_error)?;
    dir.commit(&temp_path, &file, last)?;
    Ok(last.index)
}
