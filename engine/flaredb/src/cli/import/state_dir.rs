//! The private directory of an import, inside the one that `--state-dir` names.
//!
//! Its file `runs` ties it to a checkpoint. Each line is the decimal number of a run that used it.
//! Each line of `users` is the name of a user that a cut-over may have created.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use server_common::atomic_file;

use super::checkpoint::Checkpoint;
use super::commands::quote;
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
        // It may have existed. Some file systems have no modes.
        let _ = lock.set_permissions(Permissions::from_mode(0o700));
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self { path, _lock: lock }),
            Err(Errno::WOULDBLOCK) => Err(ImportError::Locked(path)),
            Err(error) => Err(at_path(&path)(error.into())),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the run that wrote `checkpoint` used this directory, or `None` if no run is
    /// recorded, as by version 0.1.1.
    pub(super) fn belongs_to(&self, checkpoint: &Checkpoint) -> Result<Option<bool>> {
        let path = self.path.join("runs");
        match fs::read_to_string(&path) {
            Ok(runs) => Ok(Some(runs.lines().any(|run| run.parse() == Ok(checkpoint.owner())))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(at_path(&path)(error)),
        }
    }

    /// Records the run `owner`, before it tries to claim `checkpoint`.
    pub(super) fn adopt(&self, checkpoint: &Checkpoint, owner: u64) -> Result<()> {
        let runs = match self.belongs_to(checkpoint)? {
            Some(true) => format!("{}\n{owner}\n", checkpoint.owner()),
            _ => {
                // They may be in use, or in another cluster.
                for name in self.users()? {
                    eprintln!("user {} of an earlier cut-over is left as it is", quote(&name));
                }
                self.set_users(&[])?;
                format!("{owner}\n")
            }
        };
        let path = self.path.join("runs");
        atomic_file::replace(&path, 0o600, runs.as_bytes()).map_err(at_path(&path))
    }

    pub(super) fn users_path(&self) -> PathBuf {
        self.path.join("users")
    }

    /// Returns the names of the users that a cut-over may have created.
    pub(super) fn users(&self) -> Result<Vec<Vec<u8>>> {
        let lines = match fs::read(self.users_path()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            result => result.map_err(at_path(&self.users_path()))?,
        };
        Ok(lines.split_inclusive(|byte| *byte == b'\n').map(|it| it.trim_ascii().into()).collect())
    }

    pub(super) fn set_users(&self, names: &[Vec<u8>]) -> Result<()> {
        let lines = Vec::from_iter(names.iter().flat_map(|name| name.iter().chain(b"\n")).copied());
        atomic_file::replace(&self.users_path(), 0o600, &lines).map_err(at_path(&self.users_path()))
    }

    /// Returns the existing spools, including those of other shards or imports.
    pub(super) fn spools(&self) -> Result<Vec<PathBuf>> {
        let entries = fs::read_dir(&self.path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let mut entries = entries.map_err(at_path(&self.path))?;
        entries.retain(|entry| entry.file_name().to_string_lossy().starts_with("slot-"));
        Ok(entries.iter().map(fs::DirEntry::path).collect())
    }

    /// Returns the path of the backup that `--flush-target` takes. It outlasts the directory.
    pub(super) fn flushed_keys(&self) -> PathBuf {
        self.path.with_file_name("flaredb-import.flushed.rdb")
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

    /// Deletes the target's backup, and the compared snapshots of this many shards.
    pub(super) fn remove_snapshots(&self, shards: usize) -> Result<()> {
        let sources = (0..shards).map(|shard| self.source_snapshot(shard));
        let mut paths = sources.chain([self.target_snapshot()]);
        paths.try_for_each(|path| fs::remove_file(&path).map_err(at_path(&path)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_users_keeps_its_format_and_is_not_adopted() {
        let parent = tempfile::tempdir().unwrap();
        let dir = StateDir::open(parent.path()).unwrap();
        dir.set_users(&["a".into(), "b".into()]).unwrap();
        assert_eq!(fs::read(dir.path().join("users")).unwrap(), b"a\nb\n");
        assert_eq!(dir.users().unwrap(), [b"a", b"b"]);
        dir.adopt(&Checkpoint::default(), 9).unwrap();
        assert!(dir.users().unwrap().is_empty());
    }

    #[test]
    fn the_file_of_runs_keeps_its_format() {
        let parent = tempfile::tempdir().unwrap();
        let dir = StateDir::open(parent.path()).unwrap();
        let of_run = |owner| Checkpoint::default().successor(owner, 1);
        assert_eq!(dir.belongs_to(&of_run(7)).unwrap(), None);
        let path = parent.path().join("flaredb-import.spool/runs");
        fs::write(&path, "5\n7\n").unwrap();
        dir.adopt(&of_run(7), 9).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "7\n9\n");
        let belongs = [5, 7, 9].map(|run| dir.belongs_to(&of_run(run)).unwrap().unwrap());
        assert_eq!(belongs, [false, true, true]);
    }
}
