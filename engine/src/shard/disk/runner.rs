//! Runs the jobs of one on-disk state machine, on a thread that may block.
//!
//! A state is valid only while it has a checkpoint. That is written last by a creation or restore,
//! and deleted first by a destruction. A state without one may still be the last copy, so it is
//! kept until the log or a verified snapshot file can replace it. See decision 0161.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_core::{Entry, Index, SnapshotMeta};

use super::checkpoint::Checkpoint;
use super::recovery::DiskRecovery;
use super::task::{DiskReport, DiskTask, Job, Output, Summary};
use crate::api::apply_batch::{ApplyBatch, Replies};
use crate::api::disk_machine::{DiskStateMachine, MachineResult, SnapshotChunks};
use crate::api::panics::panic_message;
use crate::plant::Plant;

/// A task ends once its replies exceed this many bytes.
const REPLY_BYTES: usize = 4 << 20;
/// One job reads about this many bytes of a snapshot.
const EXPORT_BYTES: usize = 512 << 10;

/// The files of one replica. All changes are durable when a method returns.
pub trait ReplicaFiles {
    /// The state machine.
    type Machine: DiskStateMachine;

    /// Opens or creates the state machine.
    fn open(&mut self) -> MachineResult<Self::Machine>;

    /// Deletes the checkpoint and then the directory, if they exist. With `calls_hook`, calls
    /// [`DiskStore::destroy`](crate::DiskStore::destroy) in between.
    fn destroy(&mut self, calls_hook: bool) -> MachineResult;

    /// Returns the checkpoint, if there is one.
    fn read_checkpoint(&self) -> MachineResult<Option<Vec<u8>>>;

    /// Replaces the checkpoint atomically.
    fn write_checkpoint(&mut self, checkpoint: &[u8]) -> MachineResult;

    /// Passes each chunk of the snapshot file at `index` to [`DiskStateMachine::restore`].
    fn restore(&self, index: Index, machine: &mut Self::Machine) -> MachineResult;

    /// Checks that the whole snapshot file at `index` is readable.
    fn verify_snapshot(&self, index: Index) -> MachineResult {
        let _ = index;
        Ok(())
    }

    /// Returns false if the directory certainly does not exist.
    fn has_directory(&self) -> bool {
        true
    }
}

/// Owns the on-disk state machine of one replica.
pub struct DiskRunner<F: ReplicaFiles> {
    /// Dropped before the state machine.
    export: Option<SnapshotChunks>,
    /// `None` until it is opened, and after a failure.
    machine: Option<F::Machine>,
    files: F,
    has_checkpoint: bool,
    /// The checkpoint to write once the applied index is above zero. Until then, a restart cannot
    /// tell the state from a lost one.
    pending_checkpoint: Option<SnapshotMeta>,
}

impl<F: ReplicaFiles> DiskRunner<F> {
    /// Creates a runner. It opens nothing yet.
    pub fn new(files: F) -> Self {
        Self { export: None, machine: None, files, has_checkpoint: false, pending_checkpoint: None }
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
        if applied < synced {
            return Err(format!("it has applied index {applied}, but had synced {synced}").into());
        }
        self.has_checkpoint = true;
        // Version 0.1.1 writes such a checkpoint also after a restore.
        if synced == Index(0) && meta.last.index > Index(0) {
            self.pending_checkpoint = Some(meta.clone());
            if applied > Index(0) {
                self.opened()?.sync()?;
                // A node must start on a full disk. The checkpoint then stays pending.
                let _ = self.write_checkpoint(&meta);
            }
        }
        Ok(DiskRecovery::new(meta, applied, Summary::of(self.machine())))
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
        Ok(DiskRecovery::new(SnapshotMeta::default(), applied, Summary::of(self.machine())))
    }

    /// Returns the applied index of a state without a checkpoint. One that has a directory and does
    /// not open counts as empty, because a crash may have interrupted its creation.
    fn probe_applied_index(&mut self) -> MachineResult<Index> {
        let had_directory = self.files.has_directory();
        match self.attempt(|runner| Ok(runner.files.open()?.applied_index())) {
            // Removing the new directory makes the next attempt fail in the same way.
            Err(cause) if !had_directory => self.files.destroy(false).and(Err(cause.into())),
            probed => Ok(probed.unwrap_or_default()),
        }
    }

    /// Syncs and closes the state machine at the shutdown of the node.
    ///
    /// # Errors
    /// The cause of the failure. The next start then applies the latest entries again.
    pub fn close(&mut self) -> Result<(), String> {
        self.attempt(|runner| {
            runner.export = None;
            runner.machine.take().map_or(Ok(()), |mut machine| machine.sync())
        })
    }

    /// Runs some or all jobs of a task.
    pub fn run(&mut self, task: DiskTask) -> DiskReport {
        let mut report = DiskReport {
            rest: task,
            outputs: Vec::new(),
            summary: None,
            is_destroyed: false,
            has_checkpoint: false,
        };
        if let Err(cause) = self.attempt(|runner| runner.run_jobs(&mut report)) {
            report.outputs.push(Output::Failed(cause));
        }
        DiskReport { has_checkpoint: self.has_checkpoint, ..report }
    }

    /// Closes the state machine if `act` fails or panics.
    fn attempt<T>(&mut self, act: impl FnOnce(&mut Self) -> MachineResult<T>) -> Result<T, String> {
        let cause = match catch_unwind(AssertUnwindSafe(|| act(self))) {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => error.to_string(),
            Err(panic) => format!("panic: {}", panic_message(&*panic)),
        };
        // A second panic adds nothing to the cause.
        let _ = catch_unwind(AssertUnwindSafe(|| drop((self.export.take(), self.machine.take()))));
        Err(cause)
    }

    fn run_jobs(&mut self, report: &mut DiskReport) -> MachineResult {
        let (jobs, mut bytes, mut is_changed) = (&mut report.rest.jobs, 0, false);
        while let Some(job) = jobs.pop_front() {
            is_changed |= matches!(job, Job::Create { .. } | Job::Apply(_) | Job::Restore(_));
            report.is_destroyed = matches!(job, Job::Destroy);
            let Some(output) = self.run_job(job, jobs)? else { continue };
            bytes += match &output {
                Output::Applied(_, replies) => replies.bytes(),
                Output::Read(_, reply) => reply.len(),
                _ => 0,
            };
            report.outputs.push(output);
            // Replies do not wait for a slow job.
            if bytes > REPLY_BYTES || !matches!(jobs.front(), Some(Job::Apply(_) | Job::Read(..))) {
                break;
            }
        }
        report.summary = is_changed.then(|| Summary::of(self.machine()));
        Ok(())
    }

    fn run_job(&mut self, job: Job, later: &mut VecDeque<Job>) -> MachineResult<Option<Output>> {
        match job {
            Job::Apply(entries) => return self.apply(entries, later).map(Some),
            Job::Read(serial, query) => {
                let mut reply = Vec::new();
                self.opened()?.read(&query, &mut reply)?;
                return Ok(Some(Output::Read(serial, reply.into())));
            }
            Job::Digest(index) => return Ok(Some(Output::Digest(index, self.opened()?.digest()?))),
            Job::Barrier(term) => return Ok(Some(Output::Barrier(term))),
            Job::Checkpoint(meta) => {
                return self.checkpoint(&meta).map(|()| Some(Output::Checkpointed(meta)));
            }
            Job::ExportChunks(serial) => return Ok(Some(Output::Chunks(serial, self.chunks()?))),
            Job::Restore(meta) => return self.replace(&meta).map(|()| Some(Output::Restored)),
            Job::Create { is_new_group } => {
                if is_new_group {
                    self.check_empty()?;
                }
                self.replace(&SnapshotMeta::default())?;
            }
            Job::BeginExport => self.export = Some(Box::new(self.opened()?.snapshot()?.fuse())),
            Job::EndExport => self.export = None,
            Job::Destroy => self.destroy()?,
        }
        Ok(None)
    }

    fn opened(&mut self) -> MachineResult<&mut F::Machine> {
        Ok(self.machine.as_mut().ok_or("it is not open")?)
    }

    fn apply(
        &mut self,
        mut entries: Vec<Entry>,
        later: &mut VecDeque<Job>,
    ) -> MachineResult<Output> {
        let (machine, mut replies) = (self.opened()?, Replies::default());
        let mut batch = ApplyBatch::new(&entries, &mut replies);
        machine.apply(&mut batch)?;
        let (taken, applied) = (batch.taken(), machine.applied_index());
        let last = entries[taken - 1].id.index;
        if applied != last {
            return Err(format!("`applied_index` returns {applied} after entry {last}").into());
        }
        if let Some(meta) = self.pending_checkpoint.take() {
            self.checkpoint(&meta)?;
        }
        if taken < entries.len() {
            later.push_front(Job::Apply(entries.split_off(taken)));
        }
        Ok(Output::Applied(entries, replies))
    }

    fn checkpoint(&mut self, meta: &SnapshotMeta) -> MachineResult {
        if !Plant::CheckpointWithoutSync.is_enabled() {
            self.opened()?.sync()?;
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

    fn chunks(&mut self) -> MachineResult<Vec<Vec<u8>>> {
        let (mut chunks, mut bytes) = (Vec::new(), 0);
        for chunk in self.export.as_mut().ok_or("its snapshot has ended")? {
            chunks.push(chunk.inspect(|chunk| bytes += chunk.len())?);
            if bytes >= EXPORT_BYTES {
                break;
            }
        }
        Ok(chunks)
    }

    /// Replaces the state with that of a snapshot file. The state at index zero is empty.
    fn replace(&mut self, meta: &SnapshotMeta) -> MachineResult {
        if meta.last.index > Index(0) {
            self.files.verify_snapshot(meta.last.index)?;
        }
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
