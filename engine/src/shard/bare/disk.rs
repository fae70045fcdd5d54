//! The inputs of a simulated shard that concern on-disk state machines.

use raft_core::{GroupId, Index, SnapshotMeta, Storage, StorageError};

use super::{BareShard, Bridge, DiskRecovery, DiskReport, DiskTask, ShardIo};
use crate::api::view::GroupSpec;
use crate::shard::InactiveReplica;

impl<S: Storage> BareShard<S> {
    /// Declares that all state machines are on disk, before any replica is created. Each replica is
    /// then created with a [`disk_placeholder`](super::disk_placeholder), and has a
    /// [`DiskRunner`](super::DiskRunner).
    pub fn use_disk_machines(&mut self) {
        self.shard.use_disk_machines();
    }

    /// Call it right after [`BareShard::create`]. `files` are the group's snapshot files.
    pub fn recover_on_disk(&mut self, group: GroupId, recovery: DiskRecovery, files: &[Index]) {
        self.shard.recover_on_disk(group, Some(recovery), files);
    }

    /// Adds a replica in place of [`BareShard::create`]. It starts once a task has opened its state
    /// machine, so the constructors of logs and state machines must be set. `files` are the group's
    /// snapshot files, newest last.
    ///
    /// # Errors
    /// If the log's initial state is unreadable.
    pub fn open_on_disk(
        &mut self,
        spec: &GroupSpec,
        log: &S,
        files: &[SnapshotMeta],
    ) -> Result<(), StorageError> {
        let (node, initial) = (self.shard.ctx.node, log.initial_state()?);
        let inactive = InactiveReplica::new(node, (initial.hard, initial.conf), log, false);
        let indexes = Vec::from_iter(files.iter().map(|file| file.last.index));
        let is_preferred = spec.replicas.first() == Some(&node);
        self.shard.open_on_disk(spec.id, inactive, is_preferred, (&indexes, files.last().cloned()));
        Ok(())
    }

    /// Makes a running replica compute its digest at its applied index.
    pub fn request_digest(&mut self, group: GroupId) {
        if let Some(index) =
            self.shard.ctx.replicas.get_mut(group).map(|replica| replica.applied.index)
        {
            // Fails only if the replica has stopped.
            let _ = self.shard.poll_digest(group, index);
        }
    }

    /// Lowers the limit on the entries that are queued for one state machine.
    pub fn limit_disk_queues(&mut self, bytes: usize) {
        self.shard.disk.limit_queues(bytes);
    }

    /// Lowers the size above which the result of an evaluation needs parts.
    pub fn limit_evaluated_entries(&mut self, bytes: usize) {
        self.shard.disk.limit_evaluated_entries(bytes);
    }

    /// Passes the tasks that are due to `start`. Call it after each turn.
    pub fn start_disk_tasks(&mut self, start: impl FnMut(DiskTask)) {
        self.shard.start_disk_tasks(start);
    }

    /// Processes the result of a task.
    pub fn finish_disk_task(&mut self, report: DiskReport, io: &mut impl ShardIo) {
        self.shard.finish_disk_task(report, &mut Bridge(io));
    }
}
