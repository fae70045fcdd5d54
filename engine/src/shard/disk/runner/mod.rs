//! Opens, checkpoints and replaces one on-disk state machine, on a thread that may block.
//!
//! A state is valid only while it has a checkpoint. That is written last by a creation or restore,
//! and deleted first by a destruction. A state without one may still be the last copy, so it is
//! kept until the log or a verified snapshot file can replace it. See decision 0161.

mod host;
mod jobs;
mod reopen;

use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_core::{Index, SnapshotMeta};

pub(crate) use self::host::RunnerHost;
use super::checkpoint::Checkpoint;
use super::files::ReplicaFiles;
use super::recovery::DiskRecovery;
use super::task::Summary;
use crate::api::disk_machine::{DiskStateMachine, MachineResult, SnapshotChunks};
use crate::api::disk_space::{as_shortage, describe_error, is_shortage};
use crate::api::panics::panic_message;
use crate::api::read_failure::is_read_failure;
use crate::plant::Plant;

const NOT_OPEN: &str = "it is not open";

/// Returns the text of an error or a panic.
#[inline]
pub(crate) fn catch_failure<T>(call: impl FnOnce() -> MachineResult<T>) -> Result<T, String> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => result.map_err(|error| describe_error(&*error)),
        Err(panic) => Err(format!("panic: {}", panic_message(&*panic))),
    }
}

/// Owns the on-disk state machine of one replica.
pub struct DiskRunner<F: ReplicaFiles> {
    /// Dropped before the state machine.
    export: Option<SnapshotChunks>,
    /// `None` until it is opened, and after a failure.
    machine: Option<F::Machine>,
    host: Option<Box<dyn RunnerHost>>,
    files: F,
    has_checkpoint: bool,
    /// The snapshot of the last restore.
    restored_from: Option<Box<SnapshotMeta>>,
    /// The checkpoint to write once the applied index is above zero. Until then, a restart cannot
    /// tell the state from a lost one.
    pending_checkpoint: Option<SnapshotMeta>,
    /// The last entry of an `apply` that waits for its commit.
    uncommitted: Option<Index>,
    is_summary_stale: bool,
    /// The shard is known to have an [empty](Summary::is_empty) summary.
    is_summary_empty: bool,
    /// The number of verdicts on splits in the shard's summary.
    summarized_splits: usize,
}

impl<F: ReplicaFiles> DiskRunner<F> {
    /// Creates a runner. It opens nothing yet.
    pub fn new(files: F) -> Self {
        Self {
            export: None,
            machine: None,
            host: None,
            files,
            has_checkpoint: false,
            restored_from: None,
            pending_checkpoint: None,
            uncommitted: None,
            is_summary_stale: false,
            is_summary_empty: false,
            summarized_splits: 0,
        }
    }

    pub(crate) fn with_host(files: F, host: Box<dyn RunnerHost>) -> Self {
        Self { host: Some(host), ..Self::new(files) }
    }

    /// Returns the state machine, for inspection.
    pub fn machine(&self) -> Option<&F::Machine> {
        self.machine.as_ref()
    }

    /// Opens the state machine at the start of the node. `has_log` is false if its log is empty.
    ///
    /// # Errors
    /// The reason that the replica cannot start.
    pub fn open(&mut self, has_log: bool) -> Result<DiskRecovery, String> {
        self.attempt(|runner| match runner.files.read_checkpoint()? {
            Some(bytes) => runner.open_at_checkpoint(&bytes),
            None if has_log => {
                if Plant::DestroyWithoutReplacement.is_enabled() {
                    runner.destroy()?;
                }
                Ok(DiskRecovery::without_checkpoint(runner.probe_applied_index()?))
            }
            None => runner.open_new(),
        })
    }

    fn open_at_checkpoint(&mut self, bytes: &[u8]) -> MachineResult<DiskRecovery> {
        let invalid = "its checkpoint file is corrupt or from a newer version";
        let Checkpoint { meta, machine_index: synced } =
            Checkpoint::decode(bytes).ok_or(invalid)?;
        let applied = self.machine.insert(self.files.open()?).applied_index();
        if applied < synced && applied == Index(0) {
            return Err(format!("it is empty, but had synced index {synced}").into());
        }
        if applied < synced && !Plant::RolledBackStateUsed.is_enabled() {
            self.machine = None;
            return Ok(DiskRecovery::without_checkpoint(synced));
        }
        self.has_checkpoint = true;
        // Version 0.1.1 writes such a checkpoint also after a restore.
        if synced == Index(0) && meta.last.index > Index(0) {
            self.pending_checkpoint = Some(meta.clone());
            if applied > Index(0) {
                self.sync()?;
                // A node must start on a full disk. The checkpoint then stays pending.
                let _ = self.write_checkpoint(&meta);
            }
        }
        Ok(DiskRecovery::new(meta, applied, self.first_summary()))
    }

    /// Opens a replica that has neither a checkpoint nor a log.
    fn open_new(&mut self) -> MachineResult<DiskRecovery> {
        if self.files.has_directory() {
            let applied = self.probe_applied_index()?;
            if applied > Index(0) {
                return Ok(DiskRecovery::without_checkpoint(applied));
            }
            // A node that was given an empty directory must not destroy a shared database.
            self.files.destroy(false)?;
        }
        let applied = self.machine.insert(self.files.open()?).applied_index();
        self.checkpoint(&SnapshotMeta::default())?;
        Ok(DiskRecovery::new(SnapshotMeta::default(), applied, self.first_summary()))
    }

    /// Opens the part of a split, which an earlier attempt may have adopted. The result has no
    /// checkpoint if there is no part.
    fn adopt(&mut self, meta: &SnapshotMeta) -> MachineResult<DiskRecovery> {
        self.discard();
        self.files.adopt_part()?;
        let applied = self.machine.insert(self.files.open()?).applied_index();
        if applied == Index(0) && !Plant::SkippedSplitStartsEmpty.is_enabled() {
            self.discard();
            return Ok(DiskRecovery::without_checkpoint(applied));
        }
        let split = meta.last.index;
        if applied > Index(0) && applied != split {
            return Err(
                format!("`applied_index` returns {applied} after a split at {split}").into()
            );
        }
        self.checkpoint(meta)?;
        self.is_summary_empty = false;
        Ok(DiskRecovery::new(meta.clone(), applied, self.first_summary()))
    }

    fn first_summary(&mut self) -> Box<Summary> {
        let summary = catch_failure(|| Ok(Summary::of(self.machine())));
        self.is_summary_stale = summary.is_err();
        summary.unwrap_or_else(|_| Summary::unknown::<F::Machine>())
    }

    /// Returns the applied index of a state without a checkpoint. One that has a directory and does
    /// not open counts as empty, because a crash may have interrupted its creation.
    fn probe_applied_index(&mut self) -> MachineResult<Index> {
        let had_directory = self.files.has_directory();
        match self.attempt(|runner| Ok(runner.files.open()?.applied_index())) {
            // Removing the new directory makes the next attempt fail in the same way.
            Err(cause) if !had_directory => self.files.destroy(false).and(Err(cause.into())),
            Err(cause) if is_read_failure(&cause) => Err(cause.into()),
            Err(cause) if self.has_lacked_space(&cause) => Err(as_shortage(cause).into()),
            probed => Ok(probed.unwrap_or_default()),
        }
    }

    /// Syncs and closes the state machine at the shutdown of the node.
    ///
    /// # Errors
    /// The cause of the failure. The next start then applies the latest entries again.
    pub fn close(&mut self) -> Result<(), String> {
        self.attempt(|runner| {
            runner.end_reads();
            runner.export = None;
            runner
                .machine
                .take()
                .map_or(Ok(()), |mut machine| runner.files.sync_machine(&mut machine))
        })
    }

    /// Closes the state machine if `act` fails or panics.
    fn attempt<T>(&mut self, act: impl FnOnce(&mut Self) -> MachineResult<T>) -> Result<T, String> {
        catch_failure(|| act(self)).inspect_err(|_| self.discard())
    }

    /// Closes the state machine without a sync, and ignores a panic in its destructor.
    pub(crate) fn discard(&mut self) {
        self.end_reads();
        self.uncommitted = None;
        let _ = catch_unwind(AssertUnwindSafe(|| drop((self.export.take(), self.machine.take()))));
    }

    /// Drops all read views. The shard fails the reads that have not begun.
    fn end_reads(&mut self) {
        if let Some(host) = &mut self.host {
            host.cancel_reads();
            host.await_reads();
        }
    }

    /// Returns whether a failed call should be repeated once there is space.
    fn has_lacked_space(&mut self, cause: &str) -> bool {
        self.host.as_mut().map_or_else(|| is_shortage(cause), |host| host.note_failure(cause))
    }

    #[inline(always)]
    fn opened(&mut self) -> MachineResult<&mut F::Machine> {
        Ok(self.machine.as_mut().ok_or(NOT_OPEN)?)
    }

    fn sync(&mut self) -> MachineResult {
        self.files.sync_machine(self.machine.as_mut().ok_or(NOT_OPEN)?)
    }

    fn checkpoint(&mut self, meta: &SnapshotMeta) -> MachineResult {
        // A new group has no files of its own in a shared database.
        let is_empty = self.files.shares_database()
            && meta.last.index.max(self.opened()?.applied_index()) == Index(0);
        if !is_empty && !Plant::CheckpointWithoutSync.is_enabled() {
            self.sync()?;
        }
        self.write_checkpoint(meta)
    }

    /// The state must be synced. A restored one gets no checkpoint while its applied index is zero,
    /// so a restart restores it again.
    fn write_checkpoint(&mut self, meta: &SnapshotMeta) -> MachineResult {
        let machine_index = self.opened()?.applied_index();
        let is_pending = machine_index == Index(0)
            && meta.last.index > Index(0)
            && !Plant::CheckpointWithoutIndex.is_enabled();
        if self.has_checkpoint || !is_pending {
            self.files
                .write_checkpoint(&Checkpoint { meta: meta.clone(), machine_index }.encode())?;
            self.has_checkpoint = true;
        }
        self.pending_checkpoint = is_pending.then(|| meta.clone());
        Ok(())
    }

    /// Fails if the stored state has applied an entry.
    fn check_empty(&mut self) -> MachineResult {
        let found = match self.files.read_checkpoint()? {
            Some(bytes) => self.open_at_checkpoint(&bytes)?,
            None => DiskRecovery::without_checkpoint(self.probe_applied_index()?),
        };
        Ok(found.check_log_end(Index(0))?)
    }

    /// Replaces the state with that of a snapshot file. The state at index zero is empty.
    fn replace(&mut self, meta: &SnapshotMeta) -> MachineResult {
        (self.is_summary_stale, self.is_summary_empty) = (true, false);
        if meta.last.index > Index(0) {
            self.files.verify_snapshot(meta.last.index)?;
        }
        // The earlier reads still get their replies from the old state.
        self.host.iter_mut().for_each(|host| host.await_reads());
        self.restored_from = (meta.last.index > Index(0)).then(|| Box::new(meta.clone()));
        self.destroy()?;
        let machine = self.machine.insert(self.files.open()?);
        if machine.applied_index() > Index(0) {
            return Err("it is not empty after `DiskStore::destroy`".into());
        }
        if meta.last.index > Index(0) {
            self.files.restore(meta.last.index, machine)?;
            machine.finish_restore()?;
        }
        self.checkpoint(meta)
    }

    fn destroy(&mut self) -> MachineResult {
        self.end_reads();
        drop((self.export.take(), self.machine.take()));
        (self.has_checkpoint, self.pending_checkpoint) = (false, None);
        self.files.destroy(true)
    }
}

impl<F: ReplicaFiles> std::fmt::Debug for DiskRunner<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DiskRunner")
            .field("is_open", &self.machine.is_some())
            .finish_non_exhaustive()
    }
}
