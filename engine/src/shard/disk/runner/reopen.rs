//! Reopens a state machine that was closed for an outage, and applies what it has lost.

use raft_core::{Entry, Index};

use super::{DiskRunner, NOT_OPEN};
use crate::api::apply_batch::{ApplyBatch, Replies};
use crate::api::disk_machine::{DiskStateMachine, MachineResult};
use crate::api::read_failure::ReadFailure;
use crate::api::slice::Slice;
use crate::shard::disk::checkpoint::Checkpoint;
use crate::shard::disk::files::ReplicaFiles;

impl<F: ReplicaFiles> DiskRunner<F> {
    /// Returns the index that the state has kept.
    pub(super) fn reopen(&mut self) -> MachineResult<Index> {
        self.discard();
        if !self.has_checkpoint {
            // Without a checkpoint, the state cannot be told from a lost one.
            let meta = self.restored_from.clone().ok_or("it has no checkpoint")?;
            return self.replace(&meta).map(|()| meta.last.index);
        }
        let stored = self.files.read_checkpoint().map_err(ReadFailure::new)?;
        let checkpoint = stored.and_then(|it| Checkpoint::decode(&it));
        let Checkpoint { meta, machine_index: synced } =
            checkpoint.ok_or("its checkpoint file is missing or corrupt")?;
        let applied = self.machine.insert(self.files.open()?).applied_index();
        if applied < synced {
            return Err(format!("it reopened at index {applied}, but had synced {synced}").into());
        }
        self.is_summary_stale = true;
        Ok(applied.max(meta.last.index))
    }

    /// Applies and commits commands whose replies nobody awaits.
    pub(super) fn replay(&mut self, mut entries: &[Entry]) -> MachineResult {
        let mut replies = Replies::default();
        while !entries.is_empty() {
            let machine = self.machine.as_mut().ok_or(NOT_OPEN)?;
            let mut batch = ApplyBatch::without_steps(Slice::Unlimited, entries, &mut replies);
            machine.apply(&mut batch)?;
            let taken = batch.taken();
            (self.uncommitted, self.is_summary_stale) = (Some(entries[taken - 1].id.index), true);
            self.files.commit_applied(machine)?;
            self.check_committed()?;
            entries = &entries[taken..];
        }
        Ok(())
    }
}
