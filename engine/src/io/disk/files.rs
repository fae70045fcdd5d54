//! The directory of an on-disk state machine, `state/<group>/` with the group ID in 16 hex digits.
//!
//! It has the file `CHECKPOINT`, and the directory `data/` for the state machine.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use raft_core::{GroupId, Index};
use wal::snapshot::FileError;

use crate::api::disk_machine::{DiskStateMachine, DiskStore, MachineResult};
use crate::io::snapshot::dir::SnapshotDir;
use crate::io::{state_file, sync};
use crate::shard::disk::ReplicaFiles;

const CHECKPOINT: &str = "CHECKPOINT";

/// The directories that the replicas of a shard share.
#[derive(Debug)]
pub(crate) struct StateDir {
    path: PathBuf,
    snapshots: SnapshotDir,
    is_closing: AtomicBool,
}

impl StateDir {
    pub(crate) fn open(data: &Path, snapshots: SnapshotDir) -> io::Result<Self> {
        let path = data.join("state");
        fs::create_dir_all(&path)?;
        sync(data)?;
        Ok(Self { path, snapshots, is_closing: AtomicBool::new(false) })
    }

    /// Returns the groups of all shards that have a directory.
    pub(crate) fn list(&self) -> io::Result<Vec<GroupId>> {
        let group = |entry: fs::DirEntry| u64::from_str_radix(entry.file_name().to_str()?, 16).ok();
        Ok(fs::read_dir(&self.path)?.flatten().filter_map(group).map(GroupId).collect())
    }

    pub(crate) fn of_group(&self, group: GroupId) -> PathBuf {
        self.path.join(format!("{:016x}", group.0))
    }

    /// Ends the restores in progress. The next start repeats them.
    pub(super) fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }
}

pub(super) struct Files<S> {
    store: Arc<S>,
    shared: Arc<StateDir>,
    group: GroupId,
    dir: PathBuf,
}

impl<S> Files<S> {
    pub(super) fn new(store: Arc<S>, shared: Arc<StateDir>, group: GroupId) -> Self {
        Self { dir: shared.of_group(group), store, shared, group }
    }

    fn read_snapshot(
        &self,
        index: Index,
        mut visit: impl FnMut(&[u8]) -> MachineResult,
    ) -> MachineResult {
        let snapshots = &self.shared.snapshots;
        // Without the file, the next start asks the leader for another.
        let quarantine = |error: &FileError| {
            if matches!(error, FileError::Damaged(_)) {
                let _ = snapshots.quarantine(self.group, index);
            }
        };
        let mut file = snapshots.read(self.group, index).inspect_err(quarantine)?;
        let mut chunk = Vec::new();
        while file.next(&mut chunk).inspect_err(quarantine)? {
            if self.shared.is_closing.load(Ordering::Relaxed) {
                return Err("the node is shutting down".into());
            }
            visit(&chunk)?;
        }
        Ok(())
    }
}

/// Converts a missing file to `None`.
fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl<S: DiskStore> ReplicaFiles for Files<S> {
    type Machine = S::Machine;

    fn open(&mut self) -> MachineResult<S::Machine> {
        let data = self.dir.join("data");
        if !data.exists() {
            if self.dir.join(CHECKPOINT).exists() {
                return Err("its directory `data` is missing".into());
            }
            fs::create_dir_all(&data)?;
            sync(&self.shared.path)?;
        }
        self.store.open(self.group, &data)
    }

    fn destroy(&mut self, calls_hook: bool) -> MachineResult {
        if if_found(fs::remove_file(self.dir.join(CHECKPOINT)))?.is_some() {
            sync(&self.dir)?;
        }
        if calls_hook {
            self.store.destroy(self.group)?;
        }
        if if_found(fs::remove_dir_all(&self.dir))?.is_some() {
            sync(&self.shared.path)?;
        }
        Ok(())
    }

    fn read_checkpoint(&self) -> MachineResult<Option<Vec<u8>>> {
        Ok(if_found(fs::read(self.dir.join(CHECKPOINT)))?)
    }

    fn write_checkpoint(&mut self, checkpoint: &[u8]) -> MachineResult {
        // Some databases do not sync the directory in which they create their files.
        let written = sync(&self.dir.join("data"))
            .and_then(|()| state_file::replace(&self.dir, CHECKPOINT, checkpoint));
        Ok(written.map_err(|error| format!("failed to write its checkpoint file: {error}"))?)
    }

    fn restore(&self, index: Index, machine: &mut S::Machine) -> MachineResult {
        self.read_snapshot(index, |chunk| machine.restore(chunk))
    }

    fn verify_snapshot(&self, index: Index) -> MachineResult {
        self.read_snapshot(index, |_| Ok(()))
    }

    fn has_directory(&self) -> bool {
        self.dir.try_exists().unwrap_or(true)
    }
}
