//! Sending and installing snapshots, and log compaction (thesis chapter 5).

use alloc::boxed::Box;

use crate::conf_change::ConfHistory;
use crate::event::Fault;
use crate::ids::{Index, NodeId, Tick};
use crate::message::{InstallSnapshot, Message};
use crate::progress::ProgressState;
use crate::raft::RaftCore;
use crate::ready::PersistSeq;
#[cfg(debug_assertions)]
use crate::state::Role;
use crate::storage::{SnapshotMeta, Storage};
use crate::timer::Timer;

/// A snapshot being installed. Until it is durable, the replica applies nothing, persists no
/// entries and does not campaign.
#[derive(Clone, Debug)]
pub(crate) struct Installing {
    pub(crate) snapshot: SnapshotMeta,
    /// The batch that contains it, once issued.
    pub(crate) batch: Option<PersistSeq>,
}

/// The state of a snapshot transfer, as reported by the leader's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotStatus {
    /// The transfer is making progress. Restarts the snapshot timeout.
    Moving,
    /// The transfer or installation failed. The leader retries when the follower next replies.
    Failed,
}

impl<S: Storage> RaftCore<S> {
    /// Reports progress or failure of the snapshot transfer to `to`. Success is reported by the
    /// follower's own reply. Does nothing if no snapshot is in flight to that member.
    pub fn handle_snapshot_status(&mut self, to: NodeId, status: SnapshotStatus) {
        let until = self.timers.after(self.config.snapshot_timeout_ticks);
        let Some(progress) = self.progress_of(to) else {
            return;
        };
        if progress.state == ProgressState::Snapshot {
            match status {
                SnapshotStatus::Moving => progress.snapshot_deadline = until,
                SnapshotStatus::Failed => progress.probe(true),
            }
        }
        self.finish_input();
    }

    /// Reports that recent messages to `to` were probably lost, so the leader probes before sending
    /// more. Call it on a disconnect or reconnect. Does nothing unless this replica is the leader.
    pub fn handle_unreachable(&mut self, to: NodeId) {
        if let Some(progress) = self.progress_of(to) {
            match &mut progress.state {
                ProgressState::Replicate => progress.probe(false),
                // Resend the probe, whose reply may never arrive.
                ProgressState::Probe { sent } => *sent = false,
                ProgressState::Snapshot => {}
            }
            self.lead.sends_due = true;
        }
        self.finish_input();
    }

    /// Reports that the storage has discarded entries up to and including `through`, which must be
    /// applied and covered by a snapshot. `through` is clamped to the applied index.
    pub fn handle_compacted(&mut self, through: Index) {
        if self.stopped {
            return;
        }
        let base = through.min(self.log.applied);
        self.log.compact(base);
        self.conf.compact(base);
        self.finish_input();
    }

    /// Queues the latest snapshot for a follower whose next entry was compacted. Returns whether it
    /// was queued.
    #[cold]
    pub(crate) fn send_snapshot(&mut self, position: usize) -> bool {
        let (now, timeout) = (self.timers.now(), self.config.election_timeout_ticks);
        let progress = &mut self.lead.progress[position];
        // Snapshots are large, so do not send one to a follower that may be down.
        if !progress.is_active(now, timeout) {
            return false;
        }
        let snapshot = self.storage.snapshot_meta();
        let last = snapshot.last.index;
        if last < self.log.base().index || last <= progress.matched || last > self.log.commit {
            return false;
        }
        let until = self.timers.after(self.config.snapshot_timeout_ticks);
        progress.sent_snapshot(last, until);
        self.timers.set_earlier(Timer::Snapshot, until);
        let message = InstallSnapshot { term: self.term, snapshot: Box::new(snapshot) };
        self.outbox.push(self.members.id(position), Message::InstallSnapshot(message));
        true
    }

    /// Times out overdue snapshots. Their followers are probed, and get another if they still need
    /// one. A late acknowledgement still counts.
    pub(crate) fn expire_snapshots(&mut self) {
        let now = self.timers.now();
        let mut next: Option<Tick> = None;
        let lead = &mut *self.lead;
        for progress in &mut lead.progress {
            if progress.state == ProgressState::Snapshot {
                let until = progress.snapshot_deadline;
                if until <= now {
                    progress.probe(false);
                    lead.sends_due = true;
                } else {
                    next = Some(next.map_or(until, |n| n.min(until)));
                }
            }
        }
        if let Some(next) = next {
            self.timers.set(Timer::Snapshot, next);
        }
    }

    pub(crate) fn on_install_snapshot(&mut self, from: NodeId, m: InstallSnapshot) {
        let (last, commit) = (m.snapshot.last, self.log.commit);
        // Install one snapshot at a time. The leader resends a newer one if it is still needed.
        if !self.follow(from) || self.is_installing() && last.index > commit {
            return;
        }
        if last.index > commit {
            if self.log.term_at(last.index) == Some(last.term) {
                // The log already covers the snapshot. Skip the installation and keep later
                // entries.
                self.advance_commit(last.index);
            } else {
                self.install(*m.snapshot);
            }
        } else if self.log.term_at(last.index).is_some_and(|term| term != last.term) {
            return self.stop(Fault::CommittedConflict { index: last.index });
        }
        let matched = last.index.max(commit);
        if self.is_installing() {
            // Wait even if a crash interrupted the installation and the snapshot is already
            // durable. The stored log has not been replaced yet, and the next start would use it if
            // the snapshot were corrupt.
            self.persist.defer_ack(from, matched);
        } else {
            self.accept(from, matched);
        }
    }

    /// Replaces the log with an empty one that follows the snapshot.
    fn install(&mut self, snapshot: SnapshotMeta) {
        let last = snapshot.last.index;
        self.infer_predecessor(snapshot.last.term);
        let (log, events) = (&self.log, &mut self.events);
        let (delivered, commit) = (log.delivered, log.commit);
        let term_at = |i| log.term_at(i);
        self.proposed.covered(delivered, commit, snapshot.last, term_at, |e| events.push(e));
        self.log.install(snapshot.last);
        // Batches in flight no longer make anything durable beyond the common prefix.
        self.persist.truncate(self.log.durable.next());
        self.conf = ConfHistory::new(last, snapshot.conf.clone());
        self.activate_conf();
        self.fetching = false;
        self.installing = Some(Box::new(Installing { snapshot, batch: None }));
    }

    /// Completes the installation if the batch with the snapshot is now durable.
    #[cold]
    pub(crate) fn finish_install(&mut self, durable: PersistSeq) {
        let done = |i: &mut Box<Installing>| i.batch.is_some_and(|batch| batch <= durable);
        if let Some(installed) = self.installing.take_if(done) {
            self.log.installed(installed.snapshot.last.index);
            self.reset_election_timer();
        }
    }

    /// Assigns the pending snapshot to `batch` and returns it, unless it was already issued.
    #[cold]
    pub(crate) fn issue_snapshot(&mut self, batch: PersistSeq) -> Option<SnapshotMeta> {
        let installing = self.installing.as_mut().filter(|i| i.batch.is_none())?;
        installing.batch = Some(batch);
        Some(installing.snapshot.clone())
    }

    /// Whether a snapshot has yet to be issued: one just received, or one whose installation a
    /// crash interrupted.
    pub(crate) fn is_snapshot_due(&self) -> bool {
        self.installing.as_ref().is_some_and(|i| i.batch.is_none())
    }

    /// Whether a snapshot is being installed, which blocks appending and applying.
    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    #[cfg(debug_assertions)]
    pub(crate) fn check_installing(&self) {
        let Some(installing) = &self.installing else {
            return;
        };
        let last = installing.snapshot.last.index;
        assert!(self.role == Role::Follower, "only a follower can have a pending snapshot");
        assert!(self.log.last_index() == last, "log must end at the pending snapshot");
        assert!(self.log.delivered <= last, "entries delivered past the pending snapshot");
    }
}
