//! Followers whose log starts too late (thesis chapter 5): what is sent, what is installed.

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

/// A snapshot on its way into this replica. Until it is durable nothing is applied, no entry is
/// persisted, and this replica does not campaign.
#[derive(Clone, Debug)]
pub(crate) struct Installing {
    pub(crate) snapshot: SnapshotMeta,
    /// The batch that holds it, once that was handed out.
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
        self.settle();
    }

    /// Reports that recent messages to `to` were probably lost, so the leader probes before sending
    /// more. Call it on a disconnect or reconnect. Does nothing unless this replica is the leader.
    pub fn handle_unreachable(&mut self, to: NodeId) {
        if let Some(progress) = self.progress_of(to) {
            match &mut progress.state {
                ProgressState::Replicate => progress.probe(false),
                // It would wait for the answer to what is lost.
                ProgressState::Probe { sent } => *sent = false,
                ProgressState::Snapshot => {}
            }
            self.lead.sends_due = true;
        }
        self.settle();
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
        self.settle();
    }

    /// Queues the newest snapshot for a follower whose next entry is gone. Returns whether there is
    /// one that helps.
    #[cold]
    pub(crate) fn send_snapshot(&mut self, position: usize) -> bool {
        let (now, timeout) = (self.timers.now(), self.config.election_timeout_ticks);
        let progress = &mut self.lead.progress[position];
        // A snapshot is large: nobody gets one who may be dead.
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

    /// Gives up on snapshots that took too long; who needs one is probed, and gets another. An
    /// acknowledgement that comes later still counts.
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
        // One at a time: a newer one is asked for again if it is still needed.
        if !self.follow(from) || self.is_installing() && last.index > commit {
            return;
        }
        if last.index > commit {
            if self.log.term_at(last.index) == Some(last.term) {
                // The log has it all: nothing to install, and entries beyond it stay.
                self.advance_commit(last.index);
            } else {
                self.install(*m.snapshot);
            }
        } else if self.log.term_at(last.index).is_some_and(|term| term != last.term) {
            return self.stop(Fault::CommittedConflict { index: last.index });
        }
        let matched = last.index.max(commit);
        if self.is_installing() {
            // Also after a crash between the two: the snapshot is durable, the log does not go on
            // from it yet, and the next start would believe the log if the snapshot were damaged.
            self.persist.owe(from, matched);
        } else {
            self.accept(from, matched);
        }
    }

    /// The log gives way to the snapshot: it becomes the empty log after it.
    fn install(&mut self, snapshot: SnapshotMeta) {
        let last = snapshot.last.index;
        self.learn_of_past(snapshot.last.term);
        let (log, events) = (&self.log, &mut self.events);
        let (delivered, commit) = (log.delivered, log.commit);
        let term_at = |i| log.term_at(i);
        self.proposed.covered(delivered, commit, snapshot.last, term_at, |e| events.push(e));
        self.log.install(snapshot.last);
        // Batches on their way vouch for nothing beyond what both logs share.
        self.persist.truncate(self.log.durable.next());
        self.conf = ConfHistory::new(last, snapshot.conf.clone());
        self.activate_conf();
        self.fetching = false;
        self.installing = Some(Box::new(Installing { snapshot, batch: None }));
    }

    /// A batch is durable: if it held the snapshot, the replica goes on from there.
    #[cold]
    pub(crate) fn finish_install(&mut self, durable: PersistSeq) {
        let done = |i: &mut Box<Installing>| i.batch.is_some_and(|batch| batch <= durable);
        if let Some(installed) = self.installing.take_if(done) {
            self.log.installed(installed.snapshot.last.index);
            self.reset_election_timer();
        }
    }

    /// The snapshot that goes into this batch, if one is due.
    #[cold]
    pub(crate) fn hand_out_snapshot(&mut self, batch: PersistSeq) -> Option<SnapshotMeta> {
        let installing = self.installing.as_mut().filter(|i| i.batch.is_none())?;
        installing.batch = Some(batch);
        Some(installing.snapshot.clone())
    }

    /// Whether a snapshot is to be handed out: one that arrived, or one that a crash separated from
    /// its log.
    pub(crate) fn is_snapshot_due(&self) -> bool {
        self.installing.as_ref().is_some_and(|i| i.batch.is_none())
    }

    /// Whether entries and applying wait for a snapshot.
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
