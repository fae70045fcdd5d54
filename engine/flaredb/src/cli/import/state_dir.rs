//! The private directory of an import, inside the one that `--state-dir` names.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::error::{ImportError, Result, at_path};
use crate::slots::SlotSet;

pub(super) struct StateDir {
    path: PathBuf,
    _lock: File,
}

impl StateDir {
    /// Creates and locks the directory.
    pub(super) fn open(parent: &Path) -> Result<Self> {
        let path = parent.join("flaredb-import.spool");
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        let path = created.and_then(|()| path.canonicalize()).map_err(at_path(&path))?;
        let lock = File::open(&path).map_err(at_path(&path))?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self { path, _lock: lock }),
            Err(Errno::WOULDBLOCK) => Err(ImportError::Locked(path)),
            Err(error) => Err(at_path(&path)(error.into())),
        }
    }

    pub(super) fn spool(&self, slots: &SlotSet) -> PathBuf {
        self.path.join(format!("slot-{}", slots.first().unwrap_or(0)))
    }

    /// Returns the path of a snapshot that a cut-over compares.
    pub(super) fn source_snapshot(&self, shard: usize) -> PathBuf {
        self.path.join(format!("source-{shard}.rdb"))
    }

    pub(super) fn target_snapshot(&self) -> PathBuf {
        self.path.join("target.rdb")
    }

    pub(super) fn remove(&self) -> Result<()> {
        fs::remove_dir_all(&self.path).map_err(at_path(&self.path))
    }
}

impl Drop for StateDir {
    /// Removes the directory if it is empty.
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.path);
    }
}
