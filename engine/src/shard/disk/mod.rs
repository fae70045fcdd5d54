//! On-disk state machines. See decision 0146.
//!
//! Each replica has a queue of jobs, which its [`runner`] executes in order on another thread. The
//! rest of the shard counts an entry as applied once it is queued: a read or a snapshot that is
//! queued later sees it. Only the replies wait. A state machine with read views only pins its
//! state at a read's place in the queue, and the query runs on a third thread. A read that finds
//! the queue empty needs no job, if the state machine can serve it or pin its state without
//! blocking.

mod checkpoint;
mod evaluation;
mod export;
mod files;
mod outage;
mod recovery;
mod requests;
mod runner;
mod space;
mod split;
mod stalls;
mod task;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft_core::{GroupId, Index, SnapshotMeta, Storage, Term, Tick};

pub(crate) use self::evaluation::EvaluationRound;
use self::evaluation::{EvaluatedTail, Rounds};
use self::export::Export;
pub use self::files::ReplicaFiles;
use self::outage::Outages;
pub use self::recovery::DiskRecovery;
use self::requests::{Callers, Unapplied};
pub use self::runner::DiskRunner;
pub(crate) use self::runner::{RunnerHost, catch_failure};
pub(crate) use self::space::ReserveFilter;
use self::space::Space;
pub(crate) use self::stalls::THREADS_MAX;
use self::stalls::{HeldTransfer, Offers, PoolProgress, RunningTask};
pub use self::task::{DiskReport, DiskTask, disk_placeholder};
use self::task::{Job, Output, Spares};
pub(crate) use self::task::{ReadBuffer, StartedRead};
use super::config::ShardLimits;
use super::{Context, Effects, Shard};
use crate::api::id_map::GroupMap;

/// The first and lowest limit on the entries in one call of `apply`. A state machine may take all
/// entries before it works on them, so a time slice alone does not bound the call.
const BATCH_ENTRIES_MIN: usize = 256;

/// The shard's side of one on-disk state machine. It exists until the state is destroyed.
#[derive(Debug, Default)]
struct DiskReplica {
    jobs: VecDeque<Job>,
    task: Option<RunningTask>,
    callers: Callers,
    unapplied: Unapplied,
    evaluated: EvaluatedTail,
    /// The limit on a batch is [`BATCH_ENTRIES_MIN`], doubled this many times.
    batch_doublings: u8,
    /// It is in [`DiskMachines::ready`].
    is_ready: bool,
    /// It is in [`DiskMachines::watched`].
    is_watched: bool,
    /// The creation of the state has not finished, or its restore has failed.
    lacks_state: bool,
    is_restoring: bool,
    /// A restart would restore the state again, so its snapshot files and its log must stay.
    lacks_checkpoint: bool,
    lacks_summary: bool,
    /// A lack of space may have prevented a checkpoint.
    owes_checkpoint: bool,
    /// Rises at each check at which the replica lags, and falls at the others.
    slow_checks: u8,
    /// The reads that have failed since the last one succeeded.
    failed_reads: u8,
    /// The tasks of exports that have stalled.
    stalled_exports: u8,
    /// After failures that did not stop it, the replica avoids leading until then.
    suspect_until: Tick,
    offers: Option<Box<Offers>>,
    export: Option<Box<Export>>,
    /// After a failed export, none begins until then.
    export_retry_at: Tick,
    /// The index of the last regular checkpoint, while the newest is an extra one for a cut.
    regular_checkpoint: Option<Index>,
    /// The indexes of its snapshot files.
    files: BTreeSet<Index>,
}

/// The on-disk state machines of a shard.
#[derive(Debug, Default)]
pub(super) struct DiskMachines {
    timeout_ticks: u64,
    replicas: GroupMap<DiskReplica>,
    /// The replicas that wait for a [`Job::Open`], with their newest snapshot files.
    opening: BTreeMap<GroupId, Option<SnapshotMeta>>,
    /// The groups that may have jobs, and no task.
    ready: Vec<GroupId>,
    /// The size of the entries in all queues, and the limit of one queue.
    unapplied_bytes: usize,
    queue_bytes_max: usize,
    /// The uncommitted entries have exceeded the shard's budget at the last count.
    has_full_logs: bool,
    /// The size of the writes since that count.
    uncounted_bytes: usize,
    /// The groups for which Raft delivers no entries, because their queues are full.
    paused: BTreeSet<GroupId>,
    /// The groups that may have a task, an export, a snapshot file or a recent failure.
    watched: Vec<GroupId>,
    next_check: Tick,
    /// Failed reads are not logged until then.
    next_read_error: Tick,
    pool: PoolProgress,
    rounds: Rounds,
    space: Space,
    outages: Outages,
    spares: Spares,
    held_transfers: BTreeMap<GroupId, HeldTransfer>,
    /// The groups whose exports wait to be written.
    exports_due: VecDeque<GroupId>,
    /// The groups whose exports may be in the process of reaching a follower.
    transfers: BTreeSet<GroupId>,
    last_serial: u64,
}

impl DiskMachines {
    pub(super) fn new(limits: &ShardLimits) -> Self {
        let timeout_ticks = limits.outcome_timeout_ticks / 2;
        Self { timeout_ticks, queue_bytes_max: limits.wal_pending_bytes_max, ..Self::default() }
    }

    /// Whether a group has a state, which may still be waiting for its destruction.
    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.replicas.contains_key(&group)
    }

    pub(super) fn is_opening(&self, group: GroupId) -> bool {
        self.opening.contains_key(&group)
    }

    pub(super) fn is_restoring(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(|replica| replica.is_restoring)
    }

    pub(in crate::shard) fn lacks_checkpoint(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(|replica| replica.lacks_checkpoint)
    }

    /// Whether some entries that count as applied have not reached the state yet.
    pub(super) fn is_applying(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(|it| !it.unapplied.is_empty() || it.is_restoring)
            || self.outages.contains(group)
    }

    /// Returns the index that the state has reached, if it is behind the shard.
    pub(super) fn applied_index(&self, group: GroupId) -> Option<Index> {
        let replica = self.replicas.get(&group)?;
        let has_no_state =
            replica.lacks_state || replica.is_restoring || self.outages.contains(group);
        has_no_state.then_some(Index(0)).or(replica.unapplied.after())
    }

    /// Queues a [`Job::Create`].
    pub(super) fn create(&mut self, group: GroupId, is_new_group: bool) {
        let replica = self.enqueue(group);
        replica.lacks_state = true;
        replica.jobs.push_back(Job::Create { is_new_group });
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
        replica.jobs.push_back(Job::Restore(Box::new(meta)));
    }

    /// Queues the digest of the state, once the entries up to `index` are queued.
    pub(super) fn queue_digest(&mut self, group: GroupId, index: Index) {
        self.enqueue(group).jobs.push_back(Job::Digest(index));
    }

    /// Queues the announcement that the leader of `term` has caught up.
    pub(super) fn queue_barrier(&mut self, group: GroupId, term: Term) {
        self.enqueue(group).jobs.push_back(Job::Barrier(term));
    }

    /// Queues a [`Job::Ping`], and returns its serial number.
    fn ping(&mut self, group: GroupId) -> u64 {
        let serial = self.next_serial();
        self.enqueue(group).jobs.push_back(Job::Ping(serial));
        serial
    }

    /// Records a received snapshot file, which is deleted once the state includes it.
    pub(super) fn note_file(&mut self, group: GroupId, index: Index) {
        if self.contains(group) {
            self.watch(group).files.insert(index);
        }
    }

    /// Returns a replica that is about to get a job.
    #[inline]
    fn enqueue(&mut self, group: GroupId) -> &mut DiskReplica {
        let replica = self.replicas.entry(group).or_default();
        if replica.task.is_none() {
            insert_once(&mut self.ready, group, &mut replica.is_ready);
        }
        replica
    }

    fn watch(&mut self, group: GroupId) -> &mut DiskReplica {
        let replica = self.replicas.entry(group).or_default();
        insert_once(&mut self.watched, group, &mut replica.is_watched);
        replica
    }

    /// Drops the remaining jobs of a stopped replica's task, except those that free resources.
    #[cold]
    fn requeue_cleanup(&mut self, group: GroupId, mut left: VecDeque<Job>) {
        left.retain(|job| matches!(job, Job::EndExport | Job::Discard(_) | Job::Destroy));
        let replica = self.enqueue(group);
        left.append(&mut replica.jobs);
        replica.jobs = left;
    }

    fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    /// Passes the tasks that are due to `start`. Call it after each turn.
    fn start_tasks(&mut self, ctx: &Context<impl Storage>, mut start: impl FnMut(DiskTask)) {
        let slice = ctx.limits.slice.on_disk();
        let Self { ready, replicas, watched, pool, spares, outages, .. } = self;
        let mut waiting = Vec::new();
        for group in ready.drain(..) {
            let Some(replica) = replicas.get_mut(&group) else { continue };
            // Until the log is reset, a restart needs the old state.
            let awaits_log = |job: &Job| {
                let (Job::Restore(meta), Some(core)) = (job, ctx.raft.replica(group)) else {
                    return false;
                };
                core.storage().term_at(meta.last.index) != Ok(meta.last.term)
            };
            let jobs = outages.jobs(group).unwrap_or(&mut replica.jobs);
            replica.is_ready = replica.is_restoring && jobs.iter().any(awaits_log);
            if replica.is_ready {
                waiting.push(group);
            } else if let Some(first) = jobs.front() {
                assert!(replica.task.is_none(), "a group has one task at a time");
                replica.task = Some(pool.start(first, ctx.now));
                insert_once(watched, group, &mut replica.is_watched);
                let mut task = spares.task();
                (task.group, task.slice) = (group, slice);
                task.entries_max = BATCH_ENTRIES_MIN << replica.batch_doublings;
                std::mem::swap(&mut task.jobs, jobs);
                start(DiskTask(task));
            }
        }
        ready.append(&mut waiting);
    }
}

#[inline]
fn insert_once(list: &mut Vec<GroupId>, group: GroupId, is_listed: &mut bool) {
    if !std::mem::replace(is_listed, true) {
        list.push(group);
    }
}

impl<S: Storage> Shard<S> {
    /// Declares that all state machines are on disk. Call it before the first turn.
    pub(crate) fn use_disk_machines(&mut self) {
        self.ctx.is_on_disk = true;
    }

    /// Passes the tasks that are due to `start`. Call it after each turn.
    pub(crate) fn start_disk_tasks(&mut self, start: impl FnMut(DiskTask)) {
        self.disk.start_tasks(&self.ctx, start);
    }

    /// Processes the result of a task.
    pub(crate) fn finish_disk_task(&mut self, report: DiskReport, io: &mut impl Effects) {
        let (group, has_opened, DiskReport(mut task)) =
            (report.group(), report.has_opened(), report);
        self.disk.pool.finish(self.ctx.now);
        if !self.disk.outages.is_empty() && task.outage.is_none() {
            self.finish_retry(group, io);
        }
        if has_opened {
            let Some(opened) = task.outputs.pop_front() else { unreachable!("it has an output") };
            self.finish_job(group, opened, io);
        }
        let Some(disk) = self.disk.replicas.get_mut(&group) else { return };
        let was_slow = disk.finish_task(self.ctx.now, self.disk.timeout_ticks);
        disk.lacks_checkpoint = !task.has_checkpoint;
        let Some(replica) = self.ctx.replicas.get_mut(group).filter(|replica| !replica.stopped)
        else {
            if let Some(cause) = task.outage.take() {
                return self.disk.begin_inactive_outage(&self.ctx, group, &cause, task.jobs);
            }
            if let Some(Output::Failed(cause)) = task.outputs.back() {
                tracing::warn!(%group, cause, "the state machine of a stopped replica failed");
            }
            match task.is_destroyed {
                true => _ = self.disk.replicas.remove(&group),
                false => self.disk.requeue_cleanup(group, task.jobs),
            }
            return;
        };
        if let Some(serial) = task.last_view_read.take() {
            disk.callers.note_view_reads(serial);
        }
        if was_slow {
            disk.batch_doublings = disk.batch_doublings.saturating_sub(1);
        } else if let Some(Output::Applied(batch)) = task.outputs.back() {
            disk.batch_doublings += u8::from(batch.entries.len() == task.entries_max);
        }
        if !task.jobs.is_empty() {
            task.jobs.append(&mut disk.jobs);
            std::mem::swap(&mut task.jobs, &mut disk.jobs);
        }
        if !disk.jobs.is_empty() {
            insert_once(&mut self.disk.ready, group, &mut disk.is_ready);
        }
        if let Some(summary) = task.summary.take() {
            (replica.machine, disk.lacks_summary) = (summary, false);
            self.schedule_own_commands(group);
            self.notice_splits(group);
        }
        while let Some(output) = task.outputs.pop_front() {
            match output {
                Output::Applied(batch) => {
                    self.finish_entries(group, &batch.entries, &batch.replies, io);
                    self.disk.spares.keep_batch(batch);
                }
                Output::Read(serial, reply) => self.finish_disk_read(group, serial, reply, io),
                Output::Evaluated(round) => self.finish_evaluation(&round, io),
                output => self.finish_job(group, output, io),
            }
        }
        if let Some(cause) = task.outage.take() {
            self.begin_outage(group, cause, io);
        }
        self.disk.spares.keep_task(task);
    }

    #[cold]
    #[inline(never)]
    fn finish_job(&mut self, group: GroupId, output: Output, io: &mut impl Effects) {
        match output {
            Output::Applied(..) | Output::Read(..) | Output::Evaluated(_) => {
                unreachable!("the caller handles these")
            }
            Output::EvaluationChecked(serial, is_given_up) => {
                self.finish_evaluation_check(group, serial, is_given_up)
            }
            Output::Opened(opened) => self.finish_open(group, opened, io),
            Output::Created => self.disk.watch(group).lacks_state = false,
            Output::Digest(index, digest) => {
                let log = |cause: &String| tracing::error!(%group, cause, "digest failed");
                self.digests.finish(group, index, digest.inspect_err(log).ok().flatten());
            }
            Output::Barrier(term) => self.ctx.publish_ready(group, term),
            Output::Ping(serial) => self.disk.release_transfer(&mut self.ctx, group, serial),
            Output::Checkpointed(meta) => self.snapshots.compact_to_snapshot(
                &mut self.ctx,
                &mut self.cuts,
                &mut self.disk,
                group,
                &meta,
                io,
            ),
            Output::CheckpointSkipped => {
                self.disk.postpone_checkpoint(&self.ctx, &mut self.snapshots, group, io)
            }
            Output::Reached(index) => _ = self.continue_replay(group, index, io),
            Output::Pinned(serial) => self.disk.note_pinned(&self.ctx, group, serial),
            Output::Chunks(serial, chunks) => {
                self.disk.write_export(&mut self.snapshots, group, serial, chunks, io)
            }
            Output::ExportFailed(serial, cause) => self.disk.note_failed_export(
                &self.ctx,
                &mut self.snapshots,
                group,
                serial,
                &cause,
                io,
            ),
            Output::SummaryFailed(cause) => {
                self.disk.watch(group).lacks_summary = true;
                self.disk.suspect_machine(&self.ctx, group, &cause);
            }
            Output::Restored(last) => {
                let disk = self.disk.watch(group);
                disk.is_restoring = false;
                disk.unapplied.advance_to(last.index);
                self.ctx.publish_installed(group, last);
            }
            Output::Failed(cause) => self.stop_failed(group, &cause, io),
        }
    }

    /// Drops the jobs of a replica that stops, and fails their requests.
    pub(super) fn stop_disk_machine(&mut self, group: GroupId, io: &mut impl Effects) {
        if !self.disk.contains(group) {
            return;
        }
        self.fail_disk_requests(group, io);
        self.snapshots.abort(group, io);
        self.disk.opening.remove(&group);
        self.disk.outages.remove(group);
        self.disk.paused.remove(&group);
        self.disk.held_transfers.remove(&group);
        let replica = self.disk.enqueue(group);
        replica.jobs.retain(|job| matches!(job, Job::Discard(_)));
        replica.jobs.extend(replica.export.take().map(|_| Job::EndExport));
        replica.lacks_state |= std::mem::take(&mut replica.is_restoring);
        self.disk.unapplied_bytes -= replica.unapplied.abandon();
    }

    /// Handles stalls, unused exports and obsolete files, once per election timeout.
    pub(super) fn check_disk_machines(&mut self, io: &mut impl Effects) {
        if !self.disk.paused.is_empty() {
            self.backlog.note_overload(&self.ctx);
        }
        self.disk.expire_held_transfers(&mut self.ctx);
        self.advance_outages(io);
        self.check_evaluations(io);
        self.monitor.set_lacks_space(self.disk.lacks_space());
        if self.ctx.now < self.disk.next_check {
            return;
        }
        self.disk.next_check = self.ctx.after_timeouts(1);
        if self.disk.has_full_logs {
            self.disk.count_uncommitted(&self.ctx);
        }
        self.disk.check_pool(self.ctx.now);
        if self.disk.space.must_reopen() {
            self.disk.close_idle_machines();
        }
        for group in std::mem::take(&mut self.disk.watched) {
            let Some(disk) = self.disk.replicas.get_mut(&group) else { continue };
            disk.is_watched = false;
            if self.ctx.replicas.get(group).is_none_or(|replica| replica.stopped) {
                continue;
            }
            self.check_view_reads(group, io);
            self.check_stall(group, io);
            self.disk.retry_checkpoint(&mut self.snapshots, group);
            self.check_export(group, io);
            self.disk.delete_obsolete_files(&self.ctx, group, io);
            let disk = &self.disk.replicas[&group];
            let may_delete = !disk.files.is_empty() && !disk.lacks_checkpoint;
            if disk.task.is_some()
                || disk.export.is_some()
                || may_delete
                || disk.owes_checkpoint
                || disk.callers.view_reads() > 0
                || self.disk.outages.contains(group)
                || disk.slow_checks > 0
                || self.ctx.now < disk.suspect_until
            {
                self.disk.watch(group);
            }
        }
    }
}
