//! Matches an on-disk state machine with its log at the start of a node.

use raft_core::{Applied, GroupId, Index, LogId, SnapshotMeta, Storage};

use super::task::Summary;
use crate::plant::Plant;
use crate::shard::Shard;

/// The state in which [`DiskRunner::open`](super::DiskRunner::open) has found a state machine.
#[derive(Debug)]
pub struct DiskRecovery {
    /// The checkpoint, or the snapshot file to restore.
    snapshot: SnapshotMeta,
    applied: Index,
    /// `None` without a checkpoint. The state is then not open, and must be replaced.
    summary: Option<Box<Summary>>,
    must_restore: bool,
}

impl DiskRecovery {
    pub(super) fn new(checkpoint: SnapshotMeta, applied: Index, summary: Box<Summary>) -> Self {
        let applied = applied.max(checkpoint.last.index);
        Self { snapshot: checkpoint, applied, summary: Some(summary), must_restore: false }
    }

    pub(super) fn without_checkpoint(applied: Index) -> Self {
        Self { snapshot: SnapshotMeta::default(), applied, summary: None, must_restore: false }
    }

    pub(crate) fn has_checkpoint(&self) -> bool {
        self.summary.is_some()
    }

    /// Fails if the state is ahead of a log that ends at `end`.
    pub(super) fn check_log_end(&self, end: Index) -> Result<(), String> {
        let applied = self.applied;
        if applied > end {
            return Err(format!("it has applied index {applied}, but its log ends at {end}"));
        }
        Ok(())
    }

    /// Returns the snapshot that the replica's storage must report, if any. `newest_file` is called
    /// only if the log does not continue the checkpoint, as after a crash during a restore.
    ///
    /// # Errors
    /// If the state is ahead of the log. Entries are applied only once they are durable, so the log
    /// has then lost some.
    pub fn match_log(
        &mut self,
        log: &impl Storage,
        newest_file: impl FnOnce() -> Option<SnapshotMeta>,
    ) -> Result<Option<SnapshotMeta>, String> {
        self.check_log_end(log.last_index())?;
        if self.snapshot.last.index.next() < log.first_index() {
            if let Some(file) = newest_file() {
                (self.snapshot, self.must_restore) = (file, true);
            }
        }
        Ok(Some(self.snapshot.clone()).filter(|meta| meta.last.index > Index(0)))
    }
}

impl<S: Storage> Shard<S> {
    /// Attaches an on-disk state machine to a replica that was just added. `recovery` is `None` if
    /// it could not be opened, and `files` are the indexes of the group's snapshot files.
    pub(crate) fn recover_on_disk(
        &mut self,
        group: GroupId,
        recovery: Option<DiskRecovery>,
        files: &[Index],
    ) {
        self.disk.watch(group).files.extend(files);
        let replica = self.replicas.get_mut(group).filter(|replica| !replica.stopped);
        let Some((replica, recovery)) = replica.zip(recovery) else { return };
        if recovery.must_restore {
            return self.disk.restore(group, recovery.snapshot);
        }
        let Some(summary) = recovery.summary else {
            // The log begins at the first entry, and `match_log` has checked its end.
            return self.disk.create(group, false);
        };
        replica.machine = summary;
        let term = self.raft.replica(group).and_then(|core| core.term_at(recovery.applied));
        if let Some(term) = term.filter(|_| !Plant::AppliedIndexIgnored.is_enabled()) {
            replica.applied = LogId::new(term, recovery.applied);
            // Cannot fail: the group exists.
            let _ = self.raft.applied(group, Applied(recovery.applied));
        }
    }

    /// Destroys the state that a destroyed replica has left behind at a crash.
    pub(crate) fn destroy_leftover_state(&mut self, group: GroupId) {
        self.disk.watch(group);
        self.disk.destroy(group);
    }
}
