//! Runs the jobs of a task.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::SnapshotMeta;

use super::{DiskRunner, NOT_OPEN, catch_failure};
use crate::api::apply_batch::ApplyBatch;
use crate::api::disk_machine::{DiskStateMachine, ImmediateRead, MachineResult, ReadView};
use crate::api::disk_space::as_shortage;
use crate::api::read_failure::is_read_failure;
use crate::api::slice::Slice;
use crate::plant::Plant;
use crate::shard::disk::evaluation::EvaluationRound;
use crate::shard::disk::files::ReplicaFiles;
use crate::shard::disk::recovery::DiskRecovery;
use crate::shard::disk::task::{
    Batch, DiskReport, DiskTask, Job, Output, ReadBuffer, StartedRead, Summary, Task,
};

/// A task ends once its replies exceed this many bytes.
const REPLY_BYTES: usize = 4 << 20;
/// One job reads about this many bytes of a snapshot.
const EXPORT_BYTES: usize = 512 << 10;
const NO_EVALUATOR: &str = "`DiskStateMachine::evaluator` returns `None` although it may block";

impl<F: ReplicaFiles> DiskRunner<F> {
    /// Runs some or all jobs of a task.
    pub fn run(&mut self, task: DiskTask) -> DiskReport {
        let mut report = self.stage(task);
        if let Some((files, machine)) = self.staged() {
            let committed = catch_failure(|| files.commit_applied(machine));
            self.finish_commit(&mut report, committed);
        }
        report
    }

    /// Like [`DiskRunner::run`], but leaves the commit to a shared database to the caller.
    pub(crate) fn stage(&mut self, DiskTask(mut task): DiskTask) -> DiskReport {
        if let Some(Err(cause)) = self.host.as_mut().map(|host| host.acquire_database()) {
            self.discard();
            task.outage = Some(cause);
        } else {
            // A job that can be repeated has a task to itself.
            let repetition = task.jobs.front().and_then(Job::repetition);
            match self.attempt(|runner| runner.run_jobs(&mut task)) {
                Ok(()) if self.uncommitted.is_some() => {}
                Ok(()) => self.summarize(&mut task),
                Err(cause) => self.report_failure(&mut task, cause, repetition),
            }
        }
        self.release_if_closed();
        task.has_checkpoint = self.has_checkpoint;
        DiskReport(task)
    }

    /// Reports the failure that has closed the state machine.
    #[cold]
    fn report_failure(&mut self, task: &mut Task, cause: String, repetition: Option<Job>) {
        if !is_read_failure(&cause) && !self.has_lacked_space(&cause) {
            return task.outputs.push_back(Output::Failed(cause));
        }
        (task.outage, task.is_destroyed) = (Some(cause), false);
        if let Some(job) = repetition {
            task.jobs.push_front(job);
        }
    }

    fn release_if_closed(&mut self) {
        if let (None, Some(host)) = (&self.machine, &mut self.host) {
            host.release_database();
        }
    }

    /// Returns the state machine if it waits for a commit. Call [`DiskRunner::finish_commit`] then.
    pub(crate) fn staged(&mut self) -> Option<(&mut F, &mut F::Machine)> {
        self.uncommitted?;
        Some((&mut self.files, self.machine.as_mut()?))
    }

    pub(crate) fn finish_commit(
        &mut self,
        DiskReport(task): &mut DiskReport,
        committed: Result<(), String>,
    ) {
        match self.attempt(|runner| committed.map(|()| runner.check_committed())?) {
            Ok(()) => self.summarize(task),
            Err(cause) => {
                let replies = task.outputs.pop_back();
                assert!(matches!(replies, Some(Output::Applied(..))), "a commit ends its task");
                self.report_failure(task, cause, None);
                self.release_if_closed();
            }
        }
    }

    #[inline(always)]
    pub(super) fn check_committed(&mut self) -> MachineResult {
        let applied = self.opened()?.applied_index();
        match self.uncommitted.take().filter(|last| *last != applied) {
            Some(last) => {
                Err(format!("`applied_index` returns {applied} after entry {last}").into())
            }
            None => Ok(()),
        }
    }

    #[inline(always)]
    fn summarize(&mut self, task: &mut Task) {
        let Some(machine) = self.machine.as_ref().filter(|_| self.is_summary_stale) else { return };
        let was_empty = std::mem::take(&mut self.is_summary_empty);
        let summary = catch_failure(|| {
            let is_empty = Summary::is_empty(machine);
            let splits = machine.splits().map_or(0, |splits| splits.verdicts().len());
            let has_split = std::mem::replace(&mut self.summarized_splits, splits) != splits;
            let may_differ = !is_empty || !was_empty || has_split;
            Ok((is_empty, may_differ.then(|| Summary::of(Some(machine)))))
        });
        self.is_summary_stale = summary.is_err();
        match summary {
            Ok((is_empty, None)) => self.is_summary_empty = is_empty,
            Ok(changed) => (self.is_summary_empty, task.summary) = changed,
            Err(cause) => {
                task.outputs.push_back(Output::SummaryFailed(cause));
                task.summary = Some(Summary::unknown::<F::Machine>());
            }
        }
    }

    fn run_jobs(&mut self, task: &mut Task) -> MachineResult {
        let (mut bytes, mut view) = (0, None);
        while let Some(job) = task.jobs.pop_front() {
            match job {
                Job::Apply(mut batch) => {
                    view = None;
                    self.apply(&mut batch, task)?;
                    bytes += batch.replies.bytes();
                    task.outputs.push_back(Output::Applied(batch));
                }
                Job::Read(serial, query) => {
                    let buffer = &mut task.read_buffer;
                    match self.query(|it| it.read(&mut view, serial, query, buffer))?.transpose() {
                        Some(reply) => {
                            bytes += reply.as_ref().map_or(0, Bytes::len);
                            task.outputs.push_back(Output::Read(serial, reply));
                        }
                        None => task.last_view_read = Some(serial),
                    }
                }
                Job::ExpireReads => self.expire_reads(task),
                Job::Evaluate(round) => {
                    task.outputs.extend(self.evaluate(round)?.map(Output::Evaluated));
                }
                job => {
                    task.is_destroyed = matches!(job, Job::Destroy);
                    task.outputs.extend(self.run_other(job, task.slice)?);
                    break;
                }
            }
            // Replies do not wait for a slow job.
            if !matches!(task.jobs.front(), Some(Job::Apply(_) | Job::Read(..) | Job::Evaluate(_)))
            {
                break;
            }
            task.slice.charge();
            if bytes > REPLY_BYTES || task.slice.is_spent() || self.uncommitted.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the reply, or `None` if a reader thread takes the read. `view` is the current state,
    /// if an earlier read has pinned it.
    fn read(
        &mut self,
        view: &mut Option<Arc<ReadView>>,
        serial: u64,
        query: Bytes,
        buffer: &mut ReadBuffer,
    ) -> MachineResult<Option<Bytes>> {
        match self.read_immediately(serial, &query, buffer) {
            Some(StartedRead::Served(reply)) => return Ok(Some(reply)),
            Some(StartedRead::OnView) => return Ok(None),
            None => {}
        }
        let machine = self.machine.as_mut().ok_or(NOT_OPEN)?;
        if let Some(host) = &mut self.host {
            if view.is_none() {
                *view = machine.read_view()?.map(Arc::new);
            }
            if let Some(view) = view {
                host.start_read(Arc::clone(view), serial, query);
                return Ok(None);
            }
        }
        buffer.fill(|reply| machine.read(&query, reply)).map(Some)
    }

    /// Returns the reply to a query, if [`DiskStateMachine::read_immediately`] serves it.
    pub fn serve_immediately(&mut self, query: &Bytes) -> Option<Bytes> {
        let machine = self.machine.as_mut()?;
        ReadBuffer::default().try_fill(|reply| machine.read_immediately(query, reply)).ok()
    }

    /// Starts a read without blocking, unless the state machine declines it.
    #[inline]
    pub(crate) fn read_immediately(
        &mut self,
        serial: u64,
        query: &Bytes,
        buffer: &mut ReadBuffer,
    ) -> Option<StartedRead> {
        let machine = self.machine.as_mut()?;
        match buffer.try_fill(|reply| machine.read_immediately(query, reply)) {
            Ok(reply) => Some(StartedRead::Served(reply)),
            Err(ImmediateRead::Pinned(view)) => {
                self.host.as_mut()?.start_read(Arc::new(view), serial, query.clone());
                Some(StartedRead::OnView)
            }
            Err(ImmediateRead::Served | ImmediateRead::Declined) => None,
        }
    }

    #[cold]
    fn expire_reads(&mut self, task: &mut Task) {
        let (Some(host), Some(machine)) = (&self.host, &mut self.machine) else { return };
        for (serial, query) in host.running_reads() {
            if let Ok(Some(reply)) = catch_failure(|| Ok(machine.expire_read(&query))) {
                task.outputs.push_back(Output::Read(serial, Ok(reply.into())));
            }
        }
    }

    /// Returns the round, unless another thread takes it.
    fn evaluate(
        &mut self,
        mut round: Box<EvaluationRound>,
    ) -> MachineResult<Option<Box<EvaluationRound>>> {
        let pin = |runner: &mut Self| Ok(runner.opened()?.evaluator(true)?.ok_or(NO_EVALUATOR)?);
        match (self.query(pin)?, &mut self.host) {
            (Ok(evaluator), Some(host)) => {
                host.start_evaluation(evaluator, round);
                return Ok(None);
            }
            (Ok(evaluator), None) => round.run(evaluator),
            (Err(cause), _) => round.fail(cause),
        }
        Ok(Some(round))
    }

    /// Starts an evaluation without blocking. Returns the round if the state machine declines.
    pub(crate) fn evaluate_immediately(
        &mut self,
        round: Box<EvaluationRound>,
    ) -> Option<Box<EvaluationRound>> {
        let (Some(machine), Some(host)) = (&mut self.machine, &mut self.host) else {
            return Some(round);
        };
        let Ok(Some(evaluator)) = catch_failure(|| machine.evaluator(false)) else {
            return Some(round);
        };
        host.start_evaluation(evaluator, round);
        None
    }

    /// Calls a method that changes nothing. Its failure is the inner error.
    fn query<T>(
        &mut self,
        call: impl FnOnce(&mut Self) -> MachineResult<T>,
    ) -> MachineResult<Result<T, String>> {
        self.opened()?;
        match catch_failure(|| call(self)) {
            Err(cause) if Plant::QueryFailureStops.is_enabled() => Err(cause.into()),
            result => Ok(result),
        }
    }

    /// Runs a job that has a task to itself.
    #[cold]
    fn run_other(&mut self, job: Job, slice: Slice) -> MachineResult<Option<Output>> {
        Ok(Some(match job {
            Job::Apply(_) | Job::Read(..) | Job::ExpireReads | Job::Evaluate(_) => {
                unreachable!("the caller runs these")
            }
            Job::ExpireEvaluation(serial) => {
                let is_given_up =
                    self.query(|it| Ok(it.opened()?.expire_evaluation()))? == Ok(true);
                if let Some(host) = self.host.as_mut().filter(|_| is_given_up) {
                    host.give_up_evaluations();
                }
                Output::EvaluationChecked(serial, is_given_up)
            }
            Job::Open { has_log } => self.run_opening(|runner| runner.open(has_log))?,
            Job::Adopt(meta) => self.run_opening(|runner| runner.attempt(|it| it.adopt(&meta)))?,
            Job::Discard(child) => return self.files.discard_part(child).map(|()| None),
            Job::Reopen => Output::Reached(self.reopen()?),
            Job::Replay(entries, last) => self.replay(&entries).map(|()| Output::Reached(last))?,
            Job::CancelReads => {
                self.host.iter_mut().for_each(|host| host.cancel_reads());
                return Ok(None);
            }
            Job::Create { is_new_group } => {
                if is_new_group {
                    self.check_empty()?;
                }
                self.replace(&SnapshotMeta::default()).map(|()| Output::Created)?
            }
            Job::Digest(index) => Output::Digest(index, self.query(|it| it.opened()?.digest())?),
            Job::Barrier(term) => Output::Barrier(term),
            Job::Ping(serial) => Output::Ping(serial),
            Job::Checkpoint(_) if self.host.as_ref().is_some_and(|it| it.is_disk_exhausted()) => {
                Output::CheckpointSkipped
            }
            Job::Checkpoint(meta) => self.checkpoint(&meta).map(|()| Output::Checkpointed(meta))?,
            Job::Restore(meta) => self.replace(&meta).map(|()| Output::Restored(meta.last))?,
            Job::BeginExport(serial) => match self.query(Self::pin)? {
                Ok(()) => Output::Pinned(serial),
                Err(cause) => Output::ExportFailed(serial, cause),
            },
            Job::ExportChunks(serial) => match self.query(|runner| runner.chunks(slice))? {
                Ok(chunks) => Output::Chunks(serial, chunks),
                Err(cause) => Output::ExportFailed(serial, cause),
            },
            Job::EndExport => {
                // Nothing depends on the result of the iterator's destructor.
                let _ = catch_failure(|| Ok(self.export.take().map(drop)));
                return Ok(None);
            }
            Job::Destroy => return self.destroy().map(|()| None),
        }))
    }

    /// Only a failed read or a lack of space fails the job, which is then repeated.
    fn run_opening(
        &mut self,
        open: impl FnOnce(&mut Self) -> Result<DiskRecovery, String>,
    ) -> MachineResult<Output> {
        match open(self) {
            Err(cause) if is_read_failure(&cause) => Err(cause.into()),
            Err(cause) if self.has_lacked_space(&cause) => Err(as_shortage(cause).into()),
            opened => Ok(Output::Opened(opened.map(Box::new))),
        }
    }

    /// Applies a prefix of `entries`, and moves the others back into the task, which then ends.
    fn apply(&mut self, Batch { entries, replies }: &mut Batch, task: &mut Task) -> MachineResult {
        let machine = self.machine.as_mut().ok_or(NOT_OPEN)?;
        let offered = &entries[..entries.len().min(task.entries_max)];
        let slice = if offered.len() > 1 { task.slice } else { Slice::Unlimited };
        let mut batch = ApplyBatch::without_steps(slice, offered, replies);
        machine.apply(&mut batch)?;
        let taken = batch.taken();
        (self.uncommitted, self.is_summary_stale) = (Some(offered[taken - 1].id.index), true);
        if !self.files.shares_database() || self.pending_checkpoint.is_some() {
            self.files.commit_applied(machine)?;
            self.check_committed()?;
        }
        if let Some(meta) = self.pending_checkpoint.clone() {
            self.checkpoint(&meta)?;
        }
        if taken < entries.len() {
            let rest = Batch { entries: entries.split_off(taken), ..Batch::default() };
            task.jobs.push_front(Job::Apply(Box::new(rest)));
            task.slice = Slice::Spent;
        }
        Ok(())
    }

    fn pin(&mut self) -> MachineResult {
        self.export = None;
        self.export = Some(Box::new(self.opened()?.snapshot()?.fuse()));
        Ok(())
    }

    fn chunks(&mut self, mut slice: Slice) -> MachineResult<Vec<Vec<u8>>> {
        let (mut chunks, mut bytes) = (Vec::new(), 0);
        for chunk in self.export.as_mut().ok_or("its snapshot has ended")? {
            chunks.push(chunk.inspect(|chunk| bytes += chunk.len())?);
            slice.charge();
            if bytes >= EXPORT_BYTES || slice.is_spent() {
                break;
            }
        }
        Ok(chunks)
    }
}
