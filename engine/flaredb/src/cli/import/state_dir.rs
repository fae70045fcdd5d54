//! The private directory of an import, inside the one that `--state-dir` names.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};

use super::error::{ImportError, Result, at_path};
use crate::kv::hash;
use crate::slots::SlotSet;

pub(super) struct StateDir {
    path: PathBuf,
    /// An abstract socket named after the path. The kernel releases it when the process ends.
    _lock: UnixListener,
}

impl StateDir {
    /// Creates and locks the directory.
    pub(super) fn open(parent: &Path) -> Result<Self> {
        let path = parent.join("flaredb-import.spool");
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        let path = created.and_then(|()| path.canonicalize()).map_err(at_path(&path))?;
        let name = format!("flaredb-import-{}", hash(0, path.as_os_str().as_encoded_bytes()));
        match SocketAddr::from_abstract_name(name).and_then(|at| UnixListener::bind_addr(&at)) {
            Ok(lock) => Ok(Self { path, _lock: lock }),
            Err(error) if error.kind() == ErrorKind::AddrInUse => Err(ImportError::Locked(path)),
            Err(error) => Err(at_path(&path)(error)),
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
