//! The messages between a shard and the [runner](super::runner) of an on-disk state machine.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use raft_core::{Entry, GroupId, Index, LogId, SnapshotMeta, Term};

use super::evaluation::EvaluationRound;
use super::recovery::DiskRecovery;
use crate::api::apply_batch::{ApplyBatch, Replies};
use crate::api::disk_machine::{DiskStateMachine, ImmediateRead, MachineResult};
use crate::api::footprint::Footprint;
use crate::api::mailbox::Mailbox;
use crate::api::reply::copy_reply;
use crate::api::request::Op;
use crate::api::slice::Slice;
use crate::api::splits::Splits;
use crate::api::state_machine::{Admission, StateMachine};

/// A shard keeps this many tasks and batches for reuse, if their buffers are this small.
const SPARES_MAX: usize = 1024;
const SPARE_ITEMS_MAX: usize = 8;
/// The capacity of all spare batches together. Few groups have few batches, but large ones.
const SPARE_ENTRIES_MAX: usize = SPARES_MAX * SPARE_ITEMS_MAX;
const SPARE_REPLY_BYTES_MAX: usize = 1024;

/// Entries to apply, and then their replies.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) entries: Vec<Entry>,
    pub(super) replies: Replies,
}

impl Batch {
    #[inline(always)]
    pub(super) fn add(&mut self, entries: &[Entry]) {
        match entries {
            [only] => self.entries.push(only.clone()),
            _ => self.entries.extend_from_slice(entries),
        }
    }
}

/// The buffer into which a state machine writes the reply to a read.
#[derive(Debug, Default)]
pub(crate) struct ReadBuffer(Vec<u8>);

/// A read that has needed no task.
#[derive(Debug)]
pub(crate) enum StartedRead {
    Served(Bytes),
    /// A reader thread reports its result.
    OnView,
}

impl ReadBuffer {
    /// Like [`ReadBuffer::fill`], for a state machine that may not serve the read.
    #[inline]
    pub(super) fn try_fill(
        &mut self,
        read: impl FnOnce(&mut Vec<u8>) -> ImmediateRead,
    ) -> Result<Bytes, ImmediateRead> {
        match catch_unwind(AssertUnwindSafe(|| read(&mut self.0))) {
            Ok(ImmediateRead::Served) => Ok(self.take_reply()),
            unserved => {
                self.0.clear();
                self.0.shrink_to(SPARE_REPLY_BYTES_MAX);
                Err(unserved.unwrap_or(ImmediateRead::Declined))
            }
        }
    }

    /// Returns the reply that `read` writes. A small one is copied, so that the buffer is reused.
    #[inline]
    pub(super) fn fill(
        &mut self,
        read: impl FnOnce(&mut Vec<u8>) -> MachineResult,
    ) -> MachineResult<Bytes> {
        let mut buffer = std::mem::take(&mut self.0);
        read(&mut buffer)?;
        self.0 = buffer;
        Ok(self.take_reply())
    }

    #[inline]
    fn take_reply(&mut self) -> Bytes {
        if self.0.capacity() > SPARE_REPLY_BYTES_MAX {
            return std::mem::take(&mut self.0).into();
        }
        let reply = copy_reply(&self.0);
        self.0.clear();
        reply
    }
}

/// An operation on a state machine. Reads and exports have a serial number.
#[derive(Debug)]
pub(super) enum Job {
    /// Opens the state at the start of the node.
    Open {
        has_log: bool,
    },
    /// Replaces any earlier state with an empty one. A new group has no replica that could
    /// supply that state again, so its job fails if there is one.
    Create {
        is_new_group: bool,
    },
    Apply(Box<Batch>),
    Read(u64, Bytes),
    /// Drops the reads that wait for a reader thread.
    CancelReads,
    /// Offers the state machine to answer the reads that are running.
    ExpireReads,
    /// Pins the state for an evaluation, which runs on another thread.
    Evaluate(Box<EvaluationRound>),
    /// Offers the state machine to give up the evaluation with this serial number.
    ExpireEvaluation(u64),
    Digest(Index),
    /// Does nothing. It follows the first entry of a term in which this replica leads.
    Barrier(Term),
    /// Does nothing. Its output shows that the earlier jobs are complete.
    Ping(u64),
    Checkpoint(Box<SnapshotMeta>),
    /// Pins the current state.
    BeginExport(u64),
    ExportChunks(u64),
    EndExport,
    /// Replaces the state with this snapshot file.
    Restore(Box<SnapshotMeta>),
    /// Opens the state again during an [outage](super::outage).
    Reopen,
    /// Applies the commands that a reopened state lacks, up to this index.
    Replay(Box<[Entry]>, Index),
    /// Opens the part of a split as the first state, with this checkpoint.
    Adopt(Box<SnapshotMeta>),
    /// Deletes the part for this child, unless it was adopted.
    Discard(GroupId),
    Destroy,
}

impl Job {
    /// Returns a copy of a job that needs no open state, and so can be repeated after it fails.
    #[inline]
    pub(super) fn repetition(&self) -> Option<Self> {
        match self {
            Self::Open { has_log } => Some(Self::Open { has_log: *has_log }),
            Self::Create { is_new_group } => Some(Self::Create { is_new_group: *is_new_group }),
            Self::Restore(meta) => Some(Self::Restore(meta.clone())),
            Self::Adopt(meta) => Some(Self::Adopt(meta.clone())),
            Self::Destroy => Some(Self::Destroy),
            _ => None,
        }
    }

    /// Whether it stays in the queue when the state machine is closed for lack of space.
    pub(super) fn outlasts_outage(&self) -> bool {
        match self {
            Self::Open { .. } | Self::Create { .. } | Self::Restore(_) | Self::Destroy => true,
            Self::Apply(_) | Self::Digest(_) | Self::Barrier(_) | Self::Adopt(_) => true,
            Self::Read(..) | Self::CancelReads | Self::Ping(_) | Self::Checkpoint(_) => false,
            Self::BeginExport(_) | Self::ExportChunks(_) | Self::EndExport => false,
            Self::Reopen | Self::Replay(..) | Self::Discard(_) | Self::ExpireReads => false,
            Self::Evaluate(_) | Self::ExpireEvaluation(_) => false,
        }
    }

    /// Returns the entries of a [`Job::Apply`].
    pub(super) fn entries(&self) -> &[Entry] {
        match self {
            Self::Apply(batch) => &batch.entries,
            _ => &[],
        }
    }
}

/// The result of a [`Job`].
#[derive(Debug)]
pub(super) enum Output {
    Opened(Result<Box<DiskRecovery>, String>),
    Created,
    Applied(Box<Batch>),
    Read(u64, Result<Bytes, String>),
    /// The evaluation has not reached another thread.
    Evaluated(Box<EvaluationRound>),
    /// With whether the state machine has given it up.
    EvaluationChecked(u64, bool),
    Digest(Index, Result<Option<u64>, String>),
    Barrier(Term),
    Ping(u64),
    Checkpointed(Box<SnapshotMeta>),
    /// The disk has no room for it.
    CheckpointSkipped,
    /// A reopened state has the entries up to this index.
    Reached(Index),
    Pinned(u64),
    /// Empty after the last chunk.
    Chunks(u64, Vec<Vec<u8>>),
    ExportFailed(u64, String),
    /// The report has a [`Summary::unknown`]. The next task tries again.
    SummaryFailed(String),
    Restored(LogId),
    /// The state machine is closed.
    Failed(String),
}

/// A task and its results, in one allocation that travels to the runner and back.
#[derive(Debug, Default)]
pub(super) struct Task {
    pub(super) group: GroupId,
    /// The jobs that have not run.
    pub(super) jobs: VecDeque<Job>,
    pub(super) slice: Slice,
    /// The most entries for one call of `apply`.
    pub(super) entries_max: usize,
    pub(super) outputs: VecDeque<Output>,
    pub(super) read_buffer: ReadBuffer,
    /// `None` if it is unchanged.
    pub(super) summary: Option<Box<Summary>>,
    /// The serial number of the last read that has gone to a reader thread, if any.
    pub(super) last_view_read: Option<u64>,
    /// The error that has closed the state machine after the last output, if it begins an outage.
    pub(super) outage: Option<String>,
    pub(super) is_destroyed: bool,
    pub(super) has_checkpoint: bool,
}

/// Empty tasks and batches. With many groups, nearly every entry needs one of each.
#[derive(Debug, Default)]
#[expect(clippy::vec_box, reason = "the allocations are what is reused")]
pub(super) struct Spares {
    tasks: Vec<Box<Task>>,
    batches: Vec<Box<Batch>>,
    /// The capacity of `batches`.
    entries: usize,
}

impl Spares {
    #[inline]
    pub(super) fn task(&mut self) -> Box<Task> {
        self.tasks.pop().unwrap_or_default()
    }

    #[inline]
    pub(super) fn batch(&mut self) -> Box<Batch> {
        let batch = self.batches.pop().unwrap_or_default();
        self.entries -= batch.entries.capacity();
        batch
    }

    #[inline]
    pub(super) fn keep_task(&mut self, mut task: Box<Task>) {
        debug_assert!(task.jobs.is_empty() && task.outputs.is_empty() && !task.is_destroyed);
        let items = task.jobs.capacity().max(task.outputs.capacity());
        if items <= SPARE_ITEMS_MAX && self.tasks.len() < SPARES_MAX {
            task.group = GroupId::default();
            self.tasks.push(task);
        }
    }

    #[inline]
    pub(super) fn keep_batch(&mut self, mut batch: Box<Batch>) {
        let is_small = self.entries + batch.entries.capacity() <= SPARE_ENTRIES_MAX
            && batch.replies.bytes() <= SPARE_REPLY_BYTES_MAX
            && !batch.replies.has_deferrals();
        if is_small && self.batches.len() < SPARES_MAX {
            batch.entries.clear();
            self.entries += batch.entries.capacity();
            self.batches.push(batch);
        }
    }
}

/// Work for the [`DiskRunner`](super::DiskRunner) of a group, which has one task at a time.
#[derive(Debug)]
pub struct DiskTask(pub(super) Box<Task>);

impl DiskTask {
    /// Returns the group.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.0.group
    }
}

/// The result of a [`DiskTask`].
#[derive(Debug)]
pub struct DiskReport(pub(super) Box<Task>);

impl DiskReport {
    pub(crate) fn group(&self) -> GroupId {
        self.0.group
    }

    /// Whether the task has tried to open the state at the start of the node.
    pub(crate) fn has_opened(&self) -> bool {
        matches!(self.0.outputs.front(), Some(Output::Opened(_)))
    }

    /// Returns the group if its replica was destroyed. Drop its runner then.
    #[must_use]
    pub fn destroyed(&self) -> Option<GroupId> {
        self.0.is_destroyed.then_some(self.0.group)
    }
}

/// Stands in for an on-disk state machine on the shard's thread.
#[derive(Debug)]
pub(super) struct Summary {
    command_version: fn(&[u8]) -> u8,
    is_evaluated: fn(&[u8]) -> bool,
    command_footprint: fn(&[u8], &mut Footprint),
    query_footprint: fn(&[u8], &mut Footprint),
    mailbox: Option<Mailbox>,
    splits: Option<Splits>,
    timer_command: Option<Bytes>,
    is_settled: bool,
}

impl Summary {
    pub(super) fn of<M: DiskStateMachine>(machine: Option<&M>) -> Box<Self> {
        Box::new(Self {
            command_version: M::command_version,
            is_evaluated: M::is_evaluated,
            command_footprint: M::command_footprint,
            query_footprint: M::query_footprint,
            mailbox: machine.and_then(M::mailbox).cloned(),
            splits: machine.and_then(M::splits).cloned(),
            timer_command: machine.and_then(M::timer_command),
            is_settled: machine.is_none_or(M::is_settled),
        })
    }

    /// Whether the state machine is settled, and has neither a mailbox nor a timer command.
    pub(super) fn is_empty(machine: &impl DiskStateMachine) -> bool {
        machine.mailbox().is_none() && machine.timer_command().is_none() && machine.is_settled()
    }

    /// Sends no mail, and allows no cut.
    pub(super) fn unknown<M: DiskStateMachine>() -> Box<Self> {
        Box::new(Self { is_settled: false, ..*Self::of::<M>(None) })
    }
}

/// Returns the value to create a replica with, if the state machines are `M` on disk.
#[must_use]
pub fn disk_placeholder<M: DiskStateMachine>() -> Box<dyn StateMachine> {
    Summary::of::<M>(None)
}

impl StateMachine for Summary {
    fn apply(&mut self, _: &mut ApplyBatch<'_>) {
        unreachable!("the runner applies the entries");
    }

    fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {
        unreachable!("the runner serves the reads");
    }

    fn digest(&self) -> u64 {
        self.mailbox.as_ref().map_or(0, Mailbox::digest)
    }

    fn admit(&self, op: &Op, _: u64) -> Admission {
        let evaluates = matches!(op, Op::Write(write) if (self.is_evaluated)(write));
        Admission { evaluates, ..Admission::default() }
    }

    fn command_version(&self, command: &[u8]) -> u8 {
        (self.command_version)(command)
    }

    fn command_footprint(&self, command: &[u8], footprint: &mut Footprint) {
        (self.command_footprint)(command, footprint);
    }

    fn query_footprint(&self, query: &[u8], footprint: &mut Footprint) {
        (self.query_footprint)(query, footprint);
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        self.mailbox.as_ref()
    }

    fn splits(&self) -> Option<&Splits> {
        self.splits.as_ref()
    }

    fn timer_command(&self) -> Option<Bytes> {
        self.timer_command.clone()
    }

    fn is_settled(&self) -> bool {
        self.is_settled
    }
}
