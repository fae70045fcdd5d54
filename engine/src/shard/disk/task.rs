//! The messages between a shard and the [runner](super::runner) of an on-disk state machine.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_core::{Entry, GroupId, Index, SnapshotMeta, Term};

use crate::api::apply_batch::{ApplyBatch, Replies};
use crate::api::disk_machine::DiskStateMachine;
use crate::api::mailbox::Mailbox;
use crate::api::state_machine::StateMachine;

/// An operation on a state machine. Reads and exports have a serial number.
#[derive(Debug)]
pub(super) enum Job {
    /// Replaces any earlier state with an empty one. A new group has no replica that could
    /// supply that state again, so its job fails if there is one.
    Create {
        is_new_group: bool,
    },
    Apply(Vec<Entry>),
    Read(u64, Bytes),
    Digest(Index),
    /// Does nothing. It follows the first entry of a term in which this replica leads.
    Barrier(Term),
    Checkpoint(SnapshotMeta),
    /// Pins the current state.
    BeginExport,
    ExportChunks(u64),
    EndExport,
    /// Replaces the state with this snapshot file.
    Restore(SnapshotMeta),
    Destroy,
}

/// The result of a [`Job`].
#[derive(Debug)]
pub(super) enum Output {
    Applied(Vec<Entry>, Replies),
    Read(u64, Bytes),
    Digest(Index, Option<u64>),
    Barrier(Term),
    Checkpointed(SnapshotMeta),
    /// Empty after the last chunk.
    Chunks(u64, Vec<Vec<u8>>),
    Restored,
    Failed(String),
}

/// Work for the [`DiskRunner`](super::DiskRunner) of a group, which has one task at a time.
#[derive(Debug)]
pub struct DiskTask {
    pub(super) group: GroupId,
    pub(super) jobs: VecDeque<Job>,
}

impl DiskTask {
    /// Returns the group.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }
}

/// The result of a [`DiskTask`].
#[derive(Debug)]
pub struct DiskReport {
    /// The jobs that have not run.
    pub(super) rest: DiskTask,
    pub(super) outputs: Vec<Output>,
    /// `None` if the state is unchanged.
    pub(super) summary: Option<Box<Summary>>,
    pub(super) is_destroyed: bool,
    pub(super) has_checkpoint: bool,
}

impl DiskReport {
    /// Returns the group if its replica was destroyed. Drop its runner then.
    #[must_use]
    pub fn destroyed(&self) -> Option<GroupId> {
        self.is_destroyed.then_some(self.rest.group)
    }
}

/// Stands in for an on-disk state machine on the shard's thread.
#[derive(Debug)]
pub(super) struct Summary {
    command_version: fn(&[u8]) -> u8,
    mailbox: Option<Mailbox>,
    timer_command: Option<Bytes>,
    is_settled: bool,
}

impl Summary {
    pub(super) fn of<M: DiskStateMachine>(machine: Option<&M>) -> Box<Self> {
        Box::new(Self {
            command_version: M::command_version,
            mailbox: machine.and_then(M::mailbox).cloned(),
            timer_command: machine.and_then(M::timer_command),
            is_settled: machine.is_none_or(M::is_settled),
        })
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

    fn command_version(&self, command: &[u8]) -> u8 {
        (self.command_version)(command)
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        self.mailbox.as_ref()
    }

    fn timer_command(&self) -> Option<Bytes> {
        self.timer_command.clone()
    }

    fn is_settled(&self) -> bool {
        self.is_settled
    }
}
