//! Runs the jobs of one on-disk state machine, on a thread that may block.
//!
//! A state is valid only while it has a checkpoint. That is written last by a creation or restore,
//! and deleted first by a destruction.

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
}

/// Owns the on-disk state machine of one replica.
pub struct DiskRunner<F: ReplicaFiles> {
    /// Dropped before the state machine.
    export: Option<SnapshotChunks>,
    /// `None` until it is opened, and after a failure.
    machine: Option<F::Machine>,
    files: F,
}

impl<F: ReplicaFiles> DiskRunner<F> {
    /// Creates a runner. It opens nothing yet.
    pub fn new(files: F) -> Self {
        Self { export: None, machine: None, files }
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
        self.attempt(|runner| {
            let checkpoint = match runner.files.read_checkpoint()? {
                Some(bytes) => {
                    let invalid = "its checkpoint file is corrupt or from a newer version";
                    let checkpoint = Checkpoint::decode(&bytes).ok_or(invalid)?;
                    runner.machine = Some(runner.files.open()?);
                    checkpoint
                }
                None => {
                    // A node that was given an empty directory must not destroy a shared database.
                    runner.files.destroy(has_log)?;
                    runner.machine = Some(runner.files.open()?);
                    runner.checkpoint(SnapshotMeta::default())?
                }
            };
            let (applied, synced) = (runner.opened()?.applied_index(), checkpoint.machine_index);
            if applied < synced {
                return Err(
                    format!("it has applied index {applied}, but had synced {synced}").into()
                );
            }
            Ok(DiskRecovery::new(checkpoint.meta, applied, Summary::of(runner.machine())))
        })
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
        let mut report =
            DiskReport { rest: task, outputs: Vec::new(), summary: None, is_destroyed: false };
        if let Err(cause) = self.attempt(|runner| runner.run_jobs(&mut report)) {
            report.outputs.push(Output::Failed(cause));
        }
        report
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
            is_changed |= matches!(job, Job::Create | Job::Apply(_) | Job::Restore(_));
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
                return Ok(Some(Output::Checkpointed(self.checkpoint(meta)?.meta)));
            }
            Job::ExportChunks(serial) => return Ok(Some(Output::Chunks(serial, self.chunks()?))),
            Job::Restore(meta) => return self.replace(meta).map(|()| Some(Output::Restored)),
            Job::Create => self.replace(SnapshotMeta::default())?,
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
        if taken < entries.len() {
            later.push_front(Job::Apply(entries.split_off(taken)));
        }
        Ok(Output::Applied(entries, replies))
    }

    fn checkpoint(&mut self, meta: SnapshotMeta) -> MachineResult<Checkpoint> {
        let machine = self.opened()?;
        if !Plant::CheckpointWithoutSync.is_enabled() {
            machine.sync()?;
        }
        let checkpoint = Checkpoint { meta, machine_index: machine.applied_index() };
        self.files.write_checkpoint(&checkpoint.encode())?;
        Ok(checkpoint)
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
    fn replace(&mut self, meta: SnapshotMeta) -> MachineResult {
        self.destroy()?;
        let machine = self.machine.insert(self.files.open()?);
        if machine.applied_index() > Index(0) {
            return Err("it is not empty after `DiskStore::destroy`".into());
        }
        if meta.last.index > Index(0) {
            self.files.restore(meta.last.index, machine)?;
            machine.finish_restore()?;
        }
        self.checkpoint(meta).map(drop)
    }

    fn destroy(&mut self) -> MachineResult {
        drop((self.export.take(), self.machine.take()));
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
