//! On-disk state machines. See decision 0146.
//!
//! Each replica has a queue of jobs, which its [`runner`] executes in order on another thread. The
//! rest of the shard counts an entry as applied once it is queued: a read or a snapshot that is
//! queued later sees it. Only the replies wait.

mod checkpoint;
mod export;
mod recovery;
mod requests;
mod runner;
mod task;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft_core::{GroupId, Index, SnapshotMeta, Storage, Term, Tick};

use self::export::Export;
pub use self::recovery::DiskRecovery;
use self::requests::Callers;
pub use self::runner::{DiskRunner, ReplicaFiles};
pub use self::task::{DiskReport, DiskTask, disk_placeholder};
use self::task::{Job, Output};
use super::{Effects, Shard};

/// A state machine has *stalled* once a task has run for this many election timeouts.
const STALL_TIMEOUTS: u64 = 10;

/// The shard's side of one on-disk state machine. It exists until the state is destroyed.
#[derive(Debug, Default)]
struct DiskReplica {
    jobs: VecDeque<Job>,
    /// When the running task stalls. `None` while there is no task.
    stalls_at: Option<Tick>,
    callers: Callers,
    /// The size of the entries that are queued or being applied.
    unapplied_bytes: usize,
    is_restoring: bool,
    /// A restart would restore the state again, so its snapshot files and its log must stay.
    lacks_checkpoint: bool,
    export: Option<Box<Export>>,
    /// After a failed export, none begins until then.
    export_retry_at: Tick,
    /// The indexes of its snapshot files.
    files: BTreeSet<Index>,
}

/// The on-disk state machines of a shard.
#[derive(Debug, Default)]
pub(super) struct DiskMachines {
    is_enabled: bool,
    replicas: BTreeMap<GroupId, DiskReplica>,
    /// The groups that may have jobs, and no task.
    ready: BTreeSet<GroupId>,
    /// The groups for which Raft delivers no entries, because their queues are full.
    paused: BTreeSet<GroupId>,
    /// The groups that may have a task, an export or a snapshot file.
    watched: BTreeSet<GroupId>,
    next_check: Tick,
    /// The groups whose exports wait to be written.
    exports_due: VecDeque<GroupId>,
    /// The groups whose exports may be in the process of reaching a follower.
    transfers: BTreeSet<GroupId>,
    last_serial: u64,
}

impl DiskMachines {
    /// Whether the state machines of this shard are on disk.
    #[inline]
    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Whether a group has a state, which may still be waiting for its destruction.
    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.replicas.contains_key(&group)
    }

    pub(super) fn is_restoring(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(|replica| replica.is_restoring)
    }

    pub(super) fn lacks_checkpoint(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(|replica| replica.lacks_checkpoint)
    }

    /// Whether some entries that count as applied have not reached the state yet.
    pub(super) fn is_applying(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(|it| it.unapplied_bytes > 0 || it.is_restoring)
    }

    /// Whether a state machine is being restored or has stalled.
    pub(super) fn is_unavailable(&self, group: GroupId, now: Tick) -> bool {
        self.replicas.get(&group).is_some_and(|it| it.is_restoring || it.has_stalled(now))
    }

    pub(super) fn paused_groups(&self) -> usize {
        self.paused.len()
    }

    pub(super) fn next_deadline(&self) -> Option<Tick> {
        (!self.watched.is_empty()).then_some(self.next_check)
    }

    /// Queues a [`Job::Create`], if the state machines are on disk.
    pub(super) fn create(&mut self, group: GroupId, is_new_group: bool) {
        if self.is_enabled {
            self.enqueue(group).jobs.push_back(Job::Create { is_new_group });
        }
    }

    /// Queues the destruction of a state, if there is one. The tombstone must be durable.
    pub(super) fn destroy(&mut self, group: GroupId) {
        if self.contains(group) {
            self.enqueue(group).jobs.push_back(Job::Destroy);
        }
    }

    /// Queues the restore of a snapshot file, which the log is about to continue.
    pub(super) fn restore(&mut self, group: GroupId, meta: SnapshotMeta) {
        let replica = self.enqueue(group);
        (replica.is_restoring, replica.export) = (true, None);
        replica.jobs.push_back(Job::Restore(meta));
    }

    /// Queues the digest of the state, once the entries up to `index` are queued.
    pub(super) fn queue_digest(&mut self, group: GroupId, index: Index) {
        self.enqueue(group).jobs.push_back(Job::Digest(index));
    }

    /// Queues the announcement that the leader of `term` has caught up.
    pub(super) fn queue_barrier(&mut self, group: GroupId, term: Term) {
        self.enqueue(group).jobs.push_back(Job::Barrier(term));
    }

    /// Records a received snapshot file, which is deleted once the state includes it.
    pub(super) fn note_file(&mut self, group: GroupId, index: Index) {
        if self.contains(group) {
            self.watch(group).files.insert(index);
        }
    }

    /// Returns a replica that is about to get a job.
    fn enqueue(&mut self, group: GroupId) -> &mut DiskReplica {
        let replica = self.replicas.entry(group).or_default();
        if replica.stalls_at.is_none() {
            self.ready.insert(group);
        }
        replica
    }

    fn watch(&mut self, group: GroupId) -> &mut DiskReplica {
        self.watched.insert(group);
        self.replicas.entry(group).or_default()
    }

    fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }
}

impl DiskReplica {
    fn has_stalled(&self, now: Tick) -> bool {
        self.stalls_at.is_some_and(|at| at <= now)
    }
}

impl<S: Storage> Shard<S> {
    /// Declares that all state machines are on disk. Call it before the first turn.
    pub(crate) fn use_disk_machines(&mut self) {
        self.disk.is_enabled = true;
    }

    /// Passes the tasks that are due to `start`. Call it after each turn.
    pub(crate) fn start_disk_tasks(&mut self, mut start: impl FnMut(DiskTask)) {
        let stalls_at = self.after_timeouts(STALL_TIMEOUTS);
        let DiskMachines { ready, replicas, watched, .. } = &mut self.disk;
        ready.retain(|&group| {
            let Some(replica) = replicas.get_mut(&group).filter(|it| !it.jobs.is_empty()) else {
                return false;
            };
            // Until the log is reset, a restart needs the old state.
            let awaits_log = |job: &Job| {
                let (Job::Restore(SnapshotMeta { last, .. }), Some(core)) =
                    (job, self.raft.replica(group))
                else {
                    return false;
                };
                core.storage().term_at(last.index) != Ok(last.term)
            };
            if replica.is_restoring && replica.jobs.iter().any(awaits_log) {
                return true;
            }
            replica.stalls_at = Some(stalls_at);
            watched.insert(group);
            start(DiskTask { group, jobs: std::mem::take(&mut replica.jobs) });
            false
        });
    }

    /// Processes the result of a task.
    pub(crate) fn finish_disk_task(&mut self, report: DiskReport, io: &mut impl Effects) {
        let DiskReport { rest, outputs, summary, is_destroyed, has_checkpoint } = report;
        let DiskTask { group, mut jobs } = rest;
        let Some(disk) = self.disk.replicas.get_mut(&group) else { return };
        (disk.stalls_at, disk.lacks_checkpoint) = (None, !has_checkpoint);
        self.disk.ready.insert(group);
        let Some(replica) = self.replicas.get_mut(group).filter(|replica| !replica.stopped) else {
            if let Some(Output::Failed(cause)) = outputs.last() {
                tracing::warn!(%group, cause, "the state machine of a stopped replica failed");
            }
            if is_destroyed {
                self.disk.replicas.remove(&group);
            }
            return;
        };
        jobs.append(&mut disk.jobs);
        disk.jobs = jobs;
        if let Some(summary) = summary {
            replica.machine = summary;
            self.schedule_own_commands(group);
        }
        for output in outputs {
            match output {
                Output::Applied(entries, replies) => {
                    self.finish_entries(group, &entries, &replies, io)
                }
                Output::Read(serial, reply) => self.finish_read(group, serial, reply, io),
                Output::Digest(index, digest) => self.digests.finish(group, index, digest),
                Output::Barrier(term) => self.publish_ready(group, term),
                Output::Checkpointed(meta) => self.compact_to_snapshot(group, &meta, io),
                Output::Chunks(serial, chunks) => self.write_export(group, serial, chunks, io),
                Output::Restored => self.disk.watch(group).is_restoring = false,
                Output::Failed(cause) => self.stop_failed(group, &cause, io),
            }
        }
    }

    /// Drops the jobs of a replica that stops, and fails their requests.
    pub(super) fn stop_disk_machine(&mut self, group: GroupId, io: &mut impl Effects) {
        if !self.disk.contains(group) {
            return;
        }
        self.fail_disk_requests(group, io);
        self.abort_snapshot(group, io);
        self.disk.paused.remove(&group);
        let replica = self.disk.enqueue(group);
        replica.jobs = replica.export.take().map(|_| Job::EndExport).into_iter().collect();
        (replica.unapplied_bytes, replica.is_restoring) = (0, false);
    }

    /// Handles stalls, unused exports and obsolete files, once per election timeout.
    pub(super) fn check_disk_machines(&mut self, io: &mut impl Effects) {
        if !self.disk.paused.is_empty() {
            self.note_overload();
        }
        if self.now < self.disk.next_check {
            return;
        }
        self.disk.next_check = self.after_timeouts(1);
        for group in std::mem::take(&mut self.disk.watched) {
            if self.replicas.get(group).is_none_or(|replica| replica.stopped) {
                continue;
            }
            self.check_export(group, io);
            self.delete_obsolete_files(group, io);
            self.check_stall(group, io);
            let replica = &self.disk.replicas[&group];
            let may_delete = !replica.files.is_empty() && !replica.lacks_checkpoint;
            if replica.stalls_at.is_some() || replica.export.is_some() || may_delete {
                self.disk.watched.insert(group);
            }
        }
    }

    /// Moves leadership away from a state machine that cannot serve requests.
    fn check_stall(&mut self, group: GroupId, io: &mut impl Effects) {
        if self.disk.replicas[&group].has_stalled(self.now) {
            self.fail_disk_requests(group, io);
            self.fail_unqueued_requests(group, io);
        }
        if self.disk.is_unavailable(group, self.now) && !self.is_transferring(group) {
            let targets = Vec::from_iter(self.successors(group));
            // The followers take turns, because one may have stalled too.
            let turn = self.now.0 / (self.after_timeouts(1).0 - self.now.0);
            if let Some(&to) = targets.get(turn as usize % targets.len().max(1)) {
                tracing::warn!(%group, %to, "state machine is stalled; transferring leadership");
                // Cannot fail: this node leads, and the target is another voter.
                let _ = self.raft.transfer_leader(group, to);
            }
        }
    }
}
