//! The directory of an on-disk state machine, `state/<group>/` with the group ID in 16 hex digits.
//!
//! It has the file `CHECKPOINT`, and the directory `data/` for the state machine.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fs, io};

use net::transfers::TransferPhase;
use raft_core::{GroupId, Index};
use wal::snapshot::FileError;

use super::abandoned::{EarlierLocks, lock_groups};
use super::database::{Database, FIRST_CHANGE};
use super::if_found;
use crate::api::disk_machine::{DiskStateMachine, DiskStore, MachineResult};
use crate::io::snapshot::dir::SnapshotDir;
use crate::io::{state_file, sync};
use crate::shard::disk::ReplicaFiles;

const CHECKPOINT: &str = "CHECKPOINT";
const SHUTTING_DOWN: &str = "the node is shutting down";
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The directories that the replicas of a shard share.
#[derive(Debug)]
pub(crate) struct StateDir {
    path: PathBuf,
    snapshots: SnapshotDir,
    is_closing: AtomicBool,
    earlier_locks: EarlierLocks,
    /// Set if the shutdown has ended without some state machines.
    lock: OnceLock<fs::File>,
}

impl StateDir {
    pub(crate) fn open(data: &Path, snapshots: SnapshotDir) -> io::Result<Self> {
        let path = data.join("state");
        wal::private::create_dir(&path)?;
        sync(data)?;
        let (earlier_locks, lock) = (EarlierLocks::read(&path)?, OnceLock::new());
        Ok(Self { path, snapshots, is_closing: AtomicBool::new(false), earlier_locks, lock })
    }

    /// Returns the groups of all shards that have a directory.
    pub(crate) fn list(&self) -> io::Result<Vec<GroupId>> {
        let group = |entry: fs::DirEntry| u64::from_str_radix(entry.file_name().to_str()?, 16).ok();
        Ok(fs::read_dir(&self.path)?.flatten().filter_map(group).map(GroupId).collect())
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    fn of_group(&self, group: GroupId) -> PathBuf {
        self.path.join(format!("{:016x}", group.0))
    }

    /// Ends the restores in progress. The next start repeats them.
    pub(super) fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    /// Locks these groups until their state machines are dropped.
    pub(super) fn abandon(&self, groups: &[u64]) -> io::Result<()> {
        lock_groups(&self.path, groups).map(|file| _ = self.lock.set(file))
    }
}

pub(super) struct Files<S> {
    database: Arc<Database<S>>,
    /// Dropped after the database, because it may hold a lock.
    shared: Arc<StateDir>,
    group: GroupId,
    dir: PathBuf,
    /// The group's last change of a shared database. `None` if it has no number yet.
    last_change: Cell<Option<u64>>,
}

impl<S: DiskStore> Files<S> {
    pub(super) fn new(database: Arc<Database<S>>, shared: Arc<StateDir>, group: GroupId) -> Self {
        // An abandoned call may write after the first sync of this run.
        let last_change = Cell::new((!shared.earlier_locks.lists(group)).then_some(FIRST_CHANGE));
        Self { dir: shared.of_group(group), database, shared, group, last_change }
    }

    /// Commits the staged changes of at least one group.
    pub(super) fn commit_all(
        files: &[&mut Self],
        machines: &mut [&mut S::Machine],
    ) -> MachineResult {
        let database = &files[0].database;
        database.store().commit_applied(machines)?;
        if database.is_shared() {
            let change = database.note_change();
            files.iter().for_each(|files| files.last_change.set(Some(change)));
        }
        Ok(())
    }

    /// Waits until no earlier run uses the state. Fails if this run has ended.
    fn acquire(&self) -> MachineResult {
        while self.shared.earlier_locks.is_held(self.group) {
            if self.shared.is_closing.load(Ordering::Relaxed) {
                return Err(SHUTTING_DOWN.into());
            }
            std::thread::sleep(LOCK_POLL_INTERVAL);
        }
        self.shared.lock.get().map_or(Ok(()), |_| Err(SHUTTING_DOWN.into()))
    }

    /// Returns the state machine's directory, and creates it if it is new.
    fn data_dir(&self) -> MachineResult<PathBuf> {
        self.acquire()?;
        let data = self.dir.join("data");
        if !data.exists() {
            if self.dir.join(CHECKPOINT).exists() {
                return Err("its directory `data` is missing".into());
            }
            fs::create_dir_all(&data)?;
            sync(&self.shared.path)?;
        }
        Ok(data)
    }

    fn read_snapshot(
        &self,
        index: Index,
        phase: TransferPhase,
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
        let (mut chunk, progress) = (Vec::new(), snapshots.begin_pass(self.group, index, phase));
        while file.next(&mut chunk).inspect_err(quarantine)? {
            if self.shared.is_closing.load(Ordering::Relaxed) {
                return Err(SHUTTING_DOWN.into());
            }
            visit(&chunk)?;
            progress.add(chunk.len() as u64);
        }
        Ok(())
    }
}

impl<S: DiskStore> ReplicaFiles for Files<S> {
    type Machine = S::Machine;

    fn open(&mut self) -> MachineResult<S::Machine> {
        let data = self.data_dir()?;
        self.database.store().open(self.group, &data)
    }

    fn destroy(&mut self, calls_hook: bool) -> MachineResult {
        self.acquire()?;
        if if_found(fs::remove_file(self.dir.join(CHECKPOINT)))?.is_some() {
            sync(&self.dir)?;
        }
        if calls_hook {
            self.database.store().destroy(self.group)?;
            self.acquire()?;
        }
        if if_found(fs::remove_dir_all(&self.dir))?.is_some() {
            sync(&self.shared.path)?;
        }
        Ok(())
    }

    fn read_checkpoint(&self) -> MachineResult<Option<Vec<u8>>> {
        self.acquire()?;
        Ok(if_found(fs::read(self.dir.join(CHECKPOINT)))?)
    }

    fn write_checkpoint(&mut self, checkpoint: &[u8]) -> MachineResult {
        self.acquire()?;
        // Some databases do not sync the directory in which they create their files.
        let written = sync(&self.dir.join("data"))
            .and_then(|()| state_file::replace(&self.dir, CHECKPOINT, checkpoint));
        Ok(written.map_err(|error| format!("failed to write its checkpoint file: {error}"))?)
    }

    fn restore(&self, index: Index, machine: &mut S::Machine) -> MachineResult {
        self.last_change.set(None);
        self.read_snapshot(index, TransferPhase::Restoring, |chunk| machine.restore(chunk))
    }

    fn verify_snapshot(&self, index: Index) -> MachineResult {
        self.read_snapshot(index, TransferPhase::Verifying, |_| Ok(()))
    }

    fn has_directory(&self) -> bool {
        self.dir.try_exists().unwrap_or(true)
    }

    fn shares_database(&self) -> bool {
        self.database.is_shared()
    }

    fn commit_applied(&mut self, machine: &mut S::Machine) -> MachineResult {
        Self::commit_all(&[self], &mut [machine])
    }

    fn adopt_part(&mut self) -> MachineResult {
        self.last_change.set(None);
        self.database.store().adopt_part(self.group, &self.data_dir()?)
    }

    fn discard_part(&mut self, child: GroupId) -> MachineResult {
        self.acquire()?;
        self.database.store().discard_part(child)
    }

    fn sync_machine(&mut self, machine: &mut S::Machine) -> MachineResult {
        if !self.database.is_shared() {
            return machine.sync();
        }
        let change = self.last_change.get_mut().get_or_insert_with(|| self.database.note_change());
        self.database.sync(*change, machine)
    }
}
