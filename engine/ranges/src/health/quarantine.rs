//! Keeps a corrupt database under `quarantine/` in the data directory. The node never deletes it.

use std::path::PathBuf;
use std::sync::Arc;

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
