//! Keeps damaged data under `quarantine/` in the data directory. The node never deletes it.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::procedure::{LocalFiles, write_snapshot};
use engine::{GroupId, Index, LogId, MachineResult, SnapshotChunks, Term};

use crate::machine::Store;
use crate::storage::DiskStorage;

/// A disk that corrupts each new database would otherwise fill with them.
const DATABASES_MAX: usize = 2;

/// The default database of a node, and the place for it if it is corrupt.
pub(crate) struct Quarantine {
    storage: Arc<DiskStorage>,
    store: Store,
    /// `None` if the node must not repair itself.
    dir: Option<PathBuf>,
}

impl Quarantine {
    pub(crate) fn new(storage: Arc<DiskStorage>, store: Store, dir: Option<PathBuf>) -> Self {
        Self { storage, store, dir }
    }

    pub(super) fn corruption(&self) -> Option<String> {
        self.storage.corruption().map(|error| error.to_string())
    }

    /// Continues on an empty database. Returns the path of the old one, or the obstacle.
    pub(super) fn replace_database(&self) -> Result<PathBuf, String> {
        let dir = self.dir.as_ref().ok_or("restart the node with `auto_repair` to rebuild it")?;
        let mut paths = (1..=DATABASES_MAX).map(|number| dir.join(format!("database-{number}")));
        let path = paths.find(|path| !path.exists()).ok_or_else(|| {
            format!("replace the disk, or delete the earlier databases in {}", dir.display())
        })?;
        let replaced = self.store.replace_database(|| self.storage.set_aside(&path));
        replaced.map(|()| path).map_err(|error| format!("failed to set it aside: {error}"))
    }
}

/// Saves a diverged replica as a snapshot file, unless an earlier one of its range is there or it
/// would take a quarter of the free space.
pub(crate) fn save_diverged(
    dir: &Path,
    (group, index): (GroupId, Index),
    bytes: u64,
    chunks: SnapshotChunks,
) -> MachineResult {
    fs::create_dir_all(dir)?;
    let (path, disk) =
        (dir.join(format!("range-{}.snapshot", group.number())), rustix::fs::statvfs(dir)?);
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    if !path.try_exists()? && bytes < free_bytes / 4 {
        write_snapshot(&LocalFiles, &path, group, LogId::new(Term(1), index), chunks)?;
        tracing::info!(?path, "saved the rows of a diverged replica");
    }
    Ok(())
}
