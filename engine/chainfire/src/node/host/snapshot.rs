//! When snapshots are taken, and what the log need not keep after that.

use raft_core::{Index, SnapshotMeta};

use super::Host;
use crate::node::snapshots::SnapshotFile;
use crate::node::state_machine::StateMachine;

impl<M: StateMachine> Host<M> {
    /// Goes on with a snapshot that is being taken, or begins the next when it is due.
    pub(super) fn advance_snapshot(&mut self) {
        let applied = self.replica.applied_bytes();
        if let Some(snapshot_job) = &mut self.snapshot_job {
            snapshot_job.advance(self.replica.machine());
        } else if self.snapshot_schedule.is_due(applied, self.config.snapshot_log_bytes) {
            self.begin_snapshot();
        }
    }

    /// Begins one now; whoever waits for one is told if it cannot be.
    pub(super) fn begin_snapshot(&mut self) {
        self.snapshot_schedule.begun(self.replica.applied_bytes());
        match self.replica.begin_snapshot() {
            Some(meta) => self.snapshot_job = Some(self.io.snapshots.take(meta)),
            None => self.notify_snapshot_waiters(None),
        }
    }

    /// Tells all who wanted a snapshot.
    pub(super) fn notify_snapshot_waiters(&mut self, file: Option<&SnapshotFile>) {
        for reply_tx in self.snapshot_waiters.drain(..) {
            // Who wanted it may have gone.
            let _ = reply_tx.send(file.cloned());
        }
    }

    /// A snapshot is durable: the log is kept back to the one before.
    pub(super) fn compact(&mut self, meta: SnapshotMeta) {
        if meta.last.index <= self.newest.borrow().last.index {
            return;
        }
        let through = self.snapshot_schedule.taken(meta.last.index);
        self.newest.replace(meta);
        if through > Index(0) {
            self.io.log.purge(through);
            self.replica.compacted(through);
        }
    }
}
