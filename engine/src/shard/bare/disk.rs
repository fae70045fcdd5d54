//! The inputs of a simulated shard that concern on-disk state machines.

use raft_core::{GroupId, Index, Storage};

use super::{BareShard, Bridge, DiskRecovery, DiskReport, DiskTask, ShardIo};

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

    /// Passes the tasks that are due to `start`. Call it after each turn.
    pub fn start_disk_tasks(&mut self, start: impl FnMut(DiskTask)) {
        self.shard.start_disk_tasks(start);
    }

    /// Processes the result of a task.
    pub fn finish_disk_task(&mut self, report: DiskReport, io: &mut impl ShardIo) {
        self.shard.finish_disk_task(report, &mut Bridge(io));
    }
}
