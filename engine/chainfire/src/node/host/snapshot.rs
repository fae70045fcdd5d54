//! Snapshot scheduling and log compaction.

use std::time::{Duration, Instant};

use net::Bulk;
use net::transfers::TransferTable;
use raft_core::{Index, SnapshotMeta, SnapshotStatus};

use super::Host;
use crate::node::snapshots::{SnapshotEvent, SnapshotFile};
use crate::node::state_machine::{StateMachine, query};

/// The delay before a failed snapshot is retried. It doubles up to [`DOUBLINGS_MAX`] times, because
/// a large snapshot may fail only at its end.
const RETRY_DELAY: Duration = Duration::from_secs(8);
const DOUBLINGS_MAX: u32 = 5;

/// The snapshots that have panicked or could not be written.
#[derive(Debug, Default)]
pub(super) struct SnapshotFailures {
    count: u64,
    /// Set from a failure until the next success.
    retry_at: Option<Instant>,
    doublings: u32,
    /// A received snapshot has aborted the one in progress, which is no failure.
    is_superseded: bool,
}

impl SnapshotFailures {
    pub(super) const fn count(&self) -> u64 {
        self.count
    }

    pub(super) const fn is_failing(&self) -> bool {
        self.retry_at.is_some()
    }

    fn record_outcome(&mut self, has_failed: bool) {
        if !has_failed {
            (self.retry_at, self.doublings) = (None, 0);
        } else if !self.is_superseded {
            self.count += 1;
            self.retry_at = Some(Instant::now() + RETRY_DELAY * 2u32.pow(self.doublings));
        }
    }
}

impl<M: StateMachine> Host<M> {
    pub(crate) fn snapshot_transfers(&self) -> TransferTable {
        self.io.snapshots.transfers()
    }

    /// Advances the snapshot in progress, or begins one if it is due.
    pub(super) fn advance_snapshot(&mut self) {
        let applied = self.replica.applied_bytes();
        if let Some(snapshot_job) = &mut self.snapshot_job {
            snapshot_job.advance(self.replica.machine());
        } else if self.snapshot_schedule.is_due(applied, self.config.snapshot_log_bytes) {
            self.begin_snapshot();
        } else if let Some(reply_tx) = self.export_waiters.pop_front() {
            let begun = query("begin_snapshot", || self.replica.begin_snapshot());
            let Some(meta) = begun.flatten() else { return };
            let (snapshot_job, export) = self.io.snapshots.export(meta);
            self.snapshot_job = Some(snapshot_job);
            // If the caller has gone, dropping the export ends the job.
            let _ = reply_tx.send(export);
        }
    }

    /// Begins a snapshot for the callers that arrived during the last one.
    fn begin_next_snapshot(&mut self) {
        self.snapshot_waiters = std::mem::take(&mut self.next_snapshot_waiters);
        if !self.snapshot_waiters.is_empty() {
            self.begin_snapshot();
        }
    }

    /// Begins a snapshot now. Waiters receive `None` if that is not possible.
    pub(super) fn begin_snapshot(&mut self) {
        self.snapshot_schedule.begun(self.replica.applied_bytes());
        self.snapshot_failures.is_superseded = false;
        let begun = query("begin_snapshot", || self.replica.begin_snapshot());
        let has_panicked = begun.is_none();
        if let Some(meta) = begun.flatten() {
            self.snapshot_job = Some(self.io.snapshots.take(meta));
        } else {
            self.snapshot_failures.record_outcome(has_panicked);
            self.notify_snapshot_waiters(None);
        }
    }

    /// Retries a failed snapshot, so that the fault also ends on an idle node. Call once per
    /// second.
    pub(super) fn retry_failed_snapshot(&mut self) {
        let failures = &mut self.snapshot_failures;
        if self.snapshot_job.is_none() && failures.retry_at.is_some_and(|at| at <= Instant::now()) {
            failures.doublings = (failures.doublings + 1).min(DOUBLINGS_MAX);
            self.begin_snapshot();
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
        self.unreadable_snapshot.take_if(|last| *last <= meta.last);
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

    /// Takes a new snapshot if the newest one is unreadable. Call once per second.
    pub(super) fn replace_unreadable_snapshot(&mut self) {
        let newest = self.newest.get(self.config.group).last;
        if self.snapshot_job.is_none() && self.unreadable_snapshot.take() == Some(newest) {
            tracing::warn!(last = %newest, "the newest snapshot is unreadable; taking a new one");
            self.begin_snapshot();
        }
    }

    pub(super) fn handle_snapshot_event(&mut self, event: SnapshotEvent<M>) {
        match event {
            SnapshotEvent::Written(taken) => {
                self.snapshot_failures.record_outcome(taken.is_err());
                self.snapshot_schedule.ended(self.snapshot_job.take().filter(|_| taken.is_ok()));
                let file = taken.as_ref().ok().map(|meta| self.io.snapshots.file(meta.last));
                self.notify_snapshot_waiters(file.as_ref());
                match taken {
                    Ok(meta) => self.compact(meta),
                    Err(error) => {
                        tracing::error!(%error, "failed to write snapshot");
                        self.replica.machine().end_snapshot();
                    }
                }
                self.begin_next_snapshot();
            }
            SnapshotEvent::Exported => {
                self.snapshot_job = None;
                self.replica.machine().end_snapshot();
                self.begin_next_snapshot();
            }
            SnapshotEvent::Bulk(to, bulk) => {
                // Without a connection no reply will arrive, so stop the sender thread.
                if matches!(bulk, Bulk::Piece(_)) && !self.io.transport.is_up(to) {
                    self.io.snapshots.cancel_transfers(to);
                }
                self.io.transport.send_bulk(to, &bulk);
            }
            SnapshotEvent::Sending { to, alive } => {
                let status = if alive { SnapshotStatus::Moving } else { SnapshotStatus::Failed };
                self.replica.snapshot_status(to, status);
            }
            SnapshotEvent::Unreadable(last) => {
                self.unreadable_snapshot = self.unreadable_snapshot.max(Some(last));
            }
            SnapshotEvent::Received { from, message, machine } => {
                let meta = SnapshotMeta::clone(&message.snapshot);
                if meta.last.index > self.newest.get(self.config.group).last.index {
                    self.snapshot_schedule.taken(meta.last.index);
                    self.newest.insert(self.config.group, meta);
                }
                // The state machine being snapshotted may be replaced.
                if let Some(snapshot_job) = &mut self.snapshot_job {
                    snapshot_job.abort();
                    self.snapshot_failures.is_superseded = true;
                }
                self.replica.install(from, message, machine);
            }
        }
    }
}
