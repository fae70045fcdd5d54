//! Watches the node's database for damage, and keeps a corrupt one under `quarantine/` in the data
//! directory. The node never deletes it.

use std::path::PathBuf;
use std::sync::Arc;

use crate::machine::Store;
use crate::storage::DiskStorage;

/// A disk that corrupts each new database would otherwise fill with them.
const DATABASES_MAX: usize = 2;
/// The longest wait for the database to examine a file. It may lack the space to rewrite that.
pub(crate) const EXAMINATION_MS_MAX: u64 = 30_000;

pub(crate) struct LocalDatabase {
    store: Store,
    /// `None` if the program has brought its own.
    default: Option<Arc<DiskStorage>>,
    /// `None` if the node must not repair itself.
    quarantine: Option<PathBuf>,
}

impl LocalDatabase {
    pub(crate) fn new(
        store: Store,
        default: Option<Arc<DiskStorage>>,
        quarantine: Option<PathBuf>,
    ) -> Self {
        Self { store, default, quarantine }
    }

    /// Returns the cause if the whole database must be replaced.
    pub(crate) fn corruption(&self) -> Option<String> {
        let error = self.default.as_ref().and_then(|storage| storage.corruption());
        error.map(|error| error.to_string()).or_else(|| self.store.lost_metadata())
    }

    /// Reports the damage that the database has found. Returns whether its extent is known. A
    /// replica that is rebuilt earlier could get keys that turn out to lie in a lost span.
    pub(super) fn report_damage(&self) -> bool {
        let is_examining = self.default.as_ref().is_some_and(|storage| storage.is_examining());
        if let Some(repair) = self.default.as_ref().and_then(|storage| storage.take_repair()) {
            self.store.registry().incidents().note_repaired_file(repair);
        }
        let reported = self.store.report_lost_keys();
        if let Err(error) = &reported {
            tracing::debug!(%error, "failed to find the owners of lost keys; retrying");
        }
        reported.is_ok() && !is_examining
    }

    /// Returns the place for the corrupt database, or the obstacle.
    pub(super) fn quarantine_path(&self) -> Result<PathBuf, String> {
        self.default.as_ref().ok_or("stop the node, and start it with an empty database")?;
        let dir =
            self.quarantine.as_ref().ok_or("restart the node with `auto_repair` to rebuild it")?;
        let mut paths = (1..=DATABASES_MAX).map(|number| dir.join(format!("database-{number}")));
        paths.find(|path| !path.exists()).ok_or_else(|| {
            format!("replace the disk, or delete the earlier databases in {}", dir.display())
        })
    }

    /// Continues on an empty database. Returns the path of the old one, or the obstacle.
    pub(super) fn replace(&self) -> Result<PathBuf, String> {
        let path = self.quarantine_path()?;
        let set_aside = || self.default.iter().try_for_each(|storage| storage.set_aside(&path));
        let replaced = self.store.replace_database(set_aside);
        replaced.map(|()| path).map_err(|error| format!("failed to set it aside: {error}"))
    }
}
