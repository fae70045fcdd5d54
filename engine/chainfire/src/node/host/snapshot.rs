//! Snapshot scheduling and log compaction.

use raft_core::{Index, SnapshotMeta};

use super::Host;
use crate::node::snapshots::SnapshotFile;
use crate::node::state_machine::StateMachine;

impl<M: StateMachine> Host<M> {
    /// Advances the snapshot in progress, or begins one if it is due.
    pub(super) fn advance_snapshot(&mut self) {
        let applied = self.replica.applied_bytes();
        if let Some(snapshot_job) = &mut self.snapshot_job {
            snapshot_job.advance(self.replica.machine());
        } else if self.snapshot_schedule.is_due(applied, self.config.snapshot_log_bytes) {
            self.begin_snapshot();
        }
    }

    /// Begins a snapshot now. Waiters receive `None` if that is not possible.
    pub(super) fn begin_snapshot(&mut self) {
        self.snapshot_schedule.begun(self.replica.applied_bytes());
        match self.replica.begin_snapshot() {
            Some(meta) => self.snapshot_job = Some(self.io.snapshots.take(meta)),
            None => self.notify_snapshot_waiters(None),
        }
    }

    /// Replies to every caller waiting for the current snapshot.
    pub(super) fn notify_snapshot_waiters(&mut self, file: Option<&SnapshotFile>) {
        for reply_tx in self.snapshot_waiters.drain(..) {
            // The caller may have dropped its future.
            let _ = reply_tx.send(file.cloned());
        }
    }

    /// Records a durable snapshot and purges the log up to the previous one.
    pub(super) fn compact(&mut self, meta: SnapshotMeta) {
        if meta.last.index <= self.newest.get(self.config.group).last.index {
            return;
        }
        let through = self.snapshot_schedule.taken(meta.last.index);
        self.newest.insert(self.config.group, meta);
        if through > Index(0) {
            self.io.log.purge(through);
            self.replica.compacted(through);
        }
    }
}
