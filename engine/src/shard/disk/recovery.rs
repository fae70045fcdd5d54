//! Matches an on-disk state machine with its log at the start of a node.

use raft_core::{Applied, BootError, GroupId, Index, LogId, SnapshotMeta, Storage, StorageError};

use super::task::{Job, Summary};
use crate::api::error::StartError;
use crate::api::state_machine::StateMachine;
use crate::plant::Plant;
use crate::shard::{Context, Effects, InactiveReplica, Shard};

/// The state in which [`DiskRunner::open`](super::DiskRunner::open) has found a state machine.
#[derive(Debug)]
pub struct DiskRecovery {
    /// The checkpoint, or the snapshot file to restore.
    snapshot: SnapshotMeta,
    applied: Index,
    /// `None` without a valid checkpoint. The state is then not open, and must be replaced.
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

    /// Returns the checkpoint, if the state is not empty and has applied nothing since.
    pub(super) fn exact_checkpoint(&self) -> Option<SnapshotMeta> {
        let is_exact = self.applied > Index(0) && self.applied == self.snapshot.last.index;
        is_exact.then(|| self.snapshot.clone())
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
        if self.snapshot.last.index.next() < log.first_index()
            && let Some(file) = newest_file()
        {
            (self.snapshot, self.must_restore) = (file, true);
        }
        Ok(Some(self.snapshot.clone()).filter(|meta| meta.last.index > Index(0)))
    }
}

impl<S: Storage> Shard<S> {
    /// Adds a replica that is inactive until a task has opened its state machine. `files` are the
    /// indexes of its snapshot files, and `newest_file` is the last one that is readable.
    pub(crate) fn open_on_disk(
        &mut self,
        group: GroupId,
        inactive: InactiveReplica,
        is_preferred: bool,
        (files, newest_file): (&[Index], Option<SnapshotMeta>),
    ) {
        self.add_inactive(
            group,
            InactiveReplica { lacks: None, ..inactive },
            self.ctx.placeholder(group),
        );
        self.ctx
            .replicas
            .get_mut(group)
            .into_iter()
            .for_each(|replica| replica.preferred = is_preferred);
        let has_log = self
            .membership
            .inactive_log(&self.ctx, group)
            .is_some_and(|(_, log)| log.last_index() > Index(0));
        self.disk.opening.insert(group, newest_file);
        let disk = self.disk.enqueue(group);
        disk.files.extend(files);
        disk.jobs.push_back(Job::Open { has_log });
    }

    /// Returns the groups whose state machines are not open yet.
    pub(crate) fn opening_groups(&self) -> impl Iterator<Item = GroupId> {
        self.disk.opening.keys().copied()
    }

    /// Starts a replica from its state machine, unless it was destroyed meanwhile.
    pub(super) fn finish_open(
        &mut self,
        group: GroupId,
        opened: Result<Box<DiskRecovery>, String>,
        io: &mut impl Effects,
    ) {
        let waiting =
            self.disk.opening.remove(&group).zip(self.membership.inactive_log(&self.ctx, group));
        let Some((newest_file, (_, log))) = waiting else { return };
        if self.membership.awaits_first_state(&self.ctx, group) {
            return self.finish_first_open(group, opened, io);
        }
        let mut state = match opened {
            Ok(state) => state,
            Err(cause) => return self.fail_open(group, &cause),
        };
        let snapshot = match state.match_log(&log, || newest_file) {
            Ok(snapshot) => snapshot,
            Err(cause) => {
                self.allow_rebuild(group);
                let remedy = "Check the data directory; if the log is lost, repair the replica";
                let cause = format!("its state machine is ahead of its log: {cause}");
                return note_not_started(&mut self.ctx, group, &cause, remedy);
            }
        };
        match self.activate(group, snapshot.as_ref(), self.ctx.placeholder(group), io) {
            Ok(()) => self.recover_on_disk(group, Some(*state), &[]),
            Err(StartError::Group { error: BootError::SnapshotGap { first, .. }, .. }) => {
                self.membership.allow_snapshot_repair(&self.ctx, group);
                let cause = format!(
                    "its state was rolled back or has no checkpoint, and its log begins at {first}"
                );
                let remedy = "The state is kept until another replica sends a snapshot. If files \
                              were moved, stop the node and put them back";
                note_not_started(&mut self.ctx, group, &cause, remedy);
            }
            Err(StartError::Group {
                error: BootError::Storage(StorageError::Unavailable), ..
            }) => {
                let remedy = "Check the limit on open files, and restart the node";
                note_not_started(&mut self.ctx, group, "its log could not be opened", remedy);
            }
            Err(error) => {
                note_not_started(&mut self.ctx, group, &error.to_string(), "Replace the replica")
            }
        }
    }

    fn fail_open(&mut self, group: GroupId, cause: &str) {
        let mut remedy = "If the state is lost, restart with auto_repair to rebuild it";
        if self.repair.is_automatic() {
            // A rebuild needs a leader. Without one, any replica can send a snapshot.
            self.allow_rebuild(group);
            self.membership.allow_snapshot_repair(&self.ctx, group);
            remedy = "It is rebuilt from its peers";
        }
        note_not_started(
            &mut self.ctx,
            group,
            &format!("its state machine failed to open: {cause}"),
            remedy,
        );
    }

    /// Attaches an on-disk state machine to a replica that was just added. `recovery` is `None` if
    /// it was not opened, and `files` are the indexes of the group's snapshot files.
    pub(crate) fn recover_on_disk(
        &mut self,
        group: GroupId,
        recovery: Option<DiskRecovery>,
        files: &[Index],
    ) {
        self.disk.watch(group).files.extend(files);
        let replica = self.ctx.replicas.get_mut(group).filter(|replica| !replica.stopped);
        let Some((replica, recovery)) = replica.zip(recovery) else { return };
        if recovery.must_restore {
            return self.disk.restore(group, recovery.snapshot);
        }
        let Some(summary) = recovery.summary else {
            // The log begins at the first entry, and `match_log` has checked its end.
            tracing::warn!(%group, "state was rolled back or has no checkpoint; replaying the log");
            return self.disk.create(group, false);
        };
        replica.machine = summary;
        let term = self.ctx.raft.replica(group).and_then(|core| core.term_at(recovery.applied));
        if let Some(term) = term.filter(|_| !Plant::AppliedIndexIgnored.is_enabled()) {
            replica.applied = LogId::new(term, recovery.applied);
            // Cannot fail: the group exists.
            let _ = self.ctx.raft.applied(group, Applied(recovery.applied));
        }
        if Plant::HandoverNotResumed.is_enabled() {
            return self.handovers.skip_handovers(&self.ctx, &self.disk, group);
        }
        self.notice_splits(group);
    }

    /// Destroys the state that a destroyed replica has left behind at a crash.
    pub(crate) fn destroy_leftover_state(&mut self, group: GroupId) {
        self.disk.watch(group);
        self.disk.destroy(group);
    }
}

impl<S: Storage> Context<S> {
    pub(super) fn placeholder(&self, group: GroupId) -> Box<dyn StateMachine> {
        let Some(machines) = &self.machines else {
            unreachable!("the constructor is set before a state is opened");
        };
        machines(group)
    }
}

fn note_not_started(ctx: &mut Context<impl Storage>, group: GroupId, cause: &str, remedy: &str) {
    tracing::error!(%group, cause, "replica not started. {remedy}");
    ctx.note_fault(group, cause);
}
