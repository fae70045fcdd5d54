//! Brings back a state machine that has lacked space or file descriptors, or could not read its
//! database. See decision 0166.
//!
//! The failure closes the state machine, and begins an *outage*. Its replica keeps voting, logging
//! and queueing entries, but the queue does not run. After a pause, the state machine is reopened.
//! It may have lost everything since its last sync, so it gets the entries up to the front of the
//! queue from the log again. Then the queue continues. Another failure starts over.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft_core::{Entry, EntryKind, GroupId, Index, Storage, StorageError, Tick};

use super::task::Job;
use super::{BATCH_ENTRIES_MIN, DiskMachines};
use crate::api::busy::BusyCause;
use crate::api::disk_space::is_shortage;
use crate::api::read_failure::is_read_failure;
use crate::plant::Plant;
use crate::shard::apply::backlog::Backlog;
use crate::shard::apply::digests::Digests;
use crate::shard::{Context, Effects, Shard};

/// The first pause is one election timeout. It doubles this many times.
const PAUSE_DOUBLINGS_MAX: u8 = 3;
/// The payload of one [`Job::Replay`], unless a single entry is larger.
const REPLAY_BYTES: usize = 1 << 20;
/// This many groups fetch entries at a time. More would evict each other's from the WAL's cache.
const FETCHES_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    PausedUntil(Tick),
    /// A job of the outage is queued or running.
    Working,
    /// The state has reached this index, and the next entries are not in memory.
    Fetching(Index),
    /// The queue runs again, because its first job needs no open state. That job ends the outage.
    Retrying,
}

#[derive(Debug)]
struct Outage {
    stage: Stage,
    doublings: u8,
    /// These run in place of the replica's queue.
    jobs: VecDeque<Job>,
}

/// The outages of a shard.
#[derive(Debug, Default)]
pub(super) struct Outages {
    by_group: BTreeMap<GroupId, Outage>,
    /// Those that began with a failed read. They say nothing about the shard's other groups.
    unreadable: BTreeSet<GroupId>,
    /// No outage has anything to do before this time.
    next_step: Option<Tick>,
}

impl Outages {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_group.is_empty()
    }

    #[inline]
    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.by_group.contains_key(&group)
    }

    /// Whether any is due to a lack of space or of descriptors.
    #[inline]
    pub(super) fn has_shortage(&self) -> bool {
        self.by_group.len() > self.unreadable.len()
    }

    pub(super) fn is_unreadable(&self, group: GroupId) -> bool {
        self.unreadable.contains(&group)
    }

    /// Returns the cause with which a group refuses requests, if it has an outage.
    #[inline]
    pub(super) fn refusal(&self, group: GroupId) -> Option<BusyCause> {
        self.contains(group).then(|| match self.is_unreadable(group) {
            true => BusyCause::Requests,
            false => BusyCause::DiskFull,
        })
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        self.by_group.remove(&group);
        self.unreadable.remove(&group);
    }

    pub(super) fn next_deadline(&self) -> Option<Tick> {
        self.next_step.filter(|_| !self.is_empty())
    }

    /// Returns the jobs to run, if the group's own queue must wait.
    #[inline]
    pub(super) fn jobs(&mut self, group: GroupId) -> Option<&mut VecDeque<Job>> {
        let outage = self.by_group.get_mut(&group).filter(|it| it.stage != Stage::Retrying)?;
        Some(&mut outage.jobs)
    }

    /// Ends all pauses, because space was freed.
    pub(super) fn retry_at(&mut self, now: Tick) {
        for outage in self.by_group.values_mut() {
            if let Stage::PausedUntil(until) = &mut outage.stage {
                (*until, outage.doublings, self.next_step) = (now, 0, Some(now));
            }
        }
    }

    fn set_stage(&mut self, group: GroupId, stage: Stage) {
        self.by_group.entry(group).and_modify(|outage| outage.stage = stage);
    }

    fn schedule(&mut self, at: Tick) {
        self.next_step = Some(self.next_step.map_or(at, |next| next.min(at)));
    }
}

impl DiskMachines {
    /// Like [`Shard::begin_outage`], for a replica that does not run. Only its opening or its
    /// destruction is tried again. `left` are the remaining jobs of its task.
    #[cold]
    pub(super) fn begin_inactive_outage(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        cause: &str,
        mut left: VecDeque<Job>,
    ) {
        let is_opening = self.is_opening(group);
        let disk = self.watch(group);
        left.append(&mut disk.jobs);
        left.retain(|job| match job {
            Job::Open { .. } | Job::Adopt(_) => is_opening,
            job => matches!(job, Job::Destroy),
        });
        disk.jobs = left;
        if !disk.jobs.is_empty() {
            self.pause_outage(ctx, group, cause);
        }
    }

    fn pause_outage(&mut self, ctx: &Context<impl Storage>, group: GroupId, cause: &str) {
        let earlier = self.outages.by_group.get(&group).map(|outage| outage.doublings);
        let problem = if is_read_failure(cause) && !is_shortage(cause) {
            self.outages.unreadable.insert(group);
            "cannot read its database"
        } else {
            self.outages.unreadable.remove(&group);
            "lacks space or descriptors"
        };
        // The attempts after the longest pause would fill the log output.
        if earlier.is_none_or(|doublings| doublings < PAUSE_DOUBLINGS_MAX) {
            tracing::error!(%group, cause, "state machine {problem}; retrying");
        }
        let doublings = earlier.map_or(0, |doublings| PAUSE_DOUBLINGS_MAX.min(doublings + 1));
        let until = ctx.after_timeouts(1 << doublings);
        let outage = Outage { stage: Stage::PausedUntil(until), doublings, jobs: VecDeque::new() };
        self.outages.by_group.insert(group, outage);
        self.outages.schedule(until);
    }

    /// Lets the queue run from its first job that needs no open state. Returns false without one.
    fn retry_queue(
        &mut self,
        ctx: &mut Context<impl Storage>,
        backlog: &Backlog,
        digests: &mut Digests,
        group: GroupId,
    ) -> bool {
        let jobs = &mut self.enqueue(group).jobs;
        let Some(first) = jobs.iter().position(|job| job.repetition().is_some()) else {
            return false;
        };
        for job in Vec::from_iter(jobs.drain(..first)) {
            if let Job::Digest(index) = job {
                digests.finish(group, index, None);
            }
        }
        self.recount_unapplied(ctx, backlog, group);
        self.outages.set_stage(group, Stage::Retrying);
        true
    }

    fn queue_outage_job(&mut self, group: GroupId, job: Job) {
        if let Some(outage) = self.outages.by_group.get_mut(&group) {
            outage.stage = Stage::Working;
            outage.jobs.push_back(job);
            self.enqueue(group);
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Begins or restarts the outage of a running replica.
    #[cold]
    pub(super) fn begin_outage(&mut self, group: GroupId, cause: String, io: &mut impl Effects) {
        self.disk.pause_outage(&self.ctx, group, &cause);
        self.fail_disk_requests(group, io);
        // The lost batch may have completed deferred replies.
        self.fail_deferred(group, io);
        self.disk.abandon_export(&mut self.snapshots, group, io);
        let disk = self.disk.watch(group);
        disk.owes_checkpoint = true;
        disk.jobs.retain(Job::outlasts_outage);
        if disk.is_restoring {
            self.ctx.faults.note_failed_restore(group, cause);
        }
        self.disk.recount_unapplied(&mut self.ctx, &self.backlog, group);
        self.drop_queued_entries(group);
    }

    /// Ends the pauses that are over, and continues the replays that wait for the WAL.
    pub(super) fn advance_outages(&mut self, io: &mut impl Effects) {
        let now = self.ctx.now;
        if self.disk.outages.next_step.take_if(|at| *at <= now).is_none() {
            return;
        }
        let stages = self.disk.outages.by_group.iter().map(|(group, it)| (*group, it.stage));
        let mut fetches = 0;
        for (group, stage) in Vec::from_iter(stages) {
            match stage {
                Stage::PausedUntil(until) if now < until => self.disk.outages.schedule(until),
                Stage::PausedUntil(_) => {
                    if !self.disk.retry_queue(
                        &mut self.ctx,
                        &self.backlog,
                        &mut self.digests,
                        group,
                    ) {
                        self.drop_queued_entries(group);
                        if self.disk.is_unreadable(group) {
                            // A replay has no replies, and later ones would wait behind these.
                            self.fail_disk_requests(group, io);
                        }
                        self.disk.queue_outage_job(group, Job::Reopen);
                    }
                }
                Stage::Fetching(reached) if fetches < FETCHES_MAX => {
                    if let Some(last) = self.continue_replay(group, reached, io) {
                        io.fetch(group, reached.next(), last);
                        fetches += 1;
                    }
                }
                Stage::Fetching(_) | Stage::Working | Stage::Retrying => {}
            }
        }
    }

    /// Leaves the queued entries of a paused, unreadable state machine to its replay. The replica
    /// would otherwise stop logging once its queue is full, and its group may need it for a quorum
    /// until it is replaced.
    #[cold]
    pub(super) fn drop_queued_entries(&mut self, group: GroupId) {
        let stage = self.disk.outages.by_group.get(&group).map(|outage| outage.stage);
        if !self.disk.is_unreadable(group) || !matches!(stage, Some(Stage::PausedUntil(_))) {
            return;
        }
        // No replay follows such a job.
        if self.disk.replicas[&group].jobs.iter().any(|job| job.repetition().is_some()) {
            return;
        }
        self.disk.watch(group).jobs.retain(|job| {
            if let Job::Digest(index) = job {
                self.digests.finish(group, *index, None);
            }
            !matches!(job, Job::Apply(_) | Job::Digest(_))
        });
        self.disk.recount_unapplied(&mut self.ctx, &self.backlog, group);
    }

    /// Takes the next step for a state that has `reached` an index. If the next entries must be
    /// fetched first, returns the last one that it needs.
    pub(super) fn continue_replay(
        &mut self,
        group: GroupId,
        reached: Index,
        io: &mut impl Effects,
    ) -> Option<Index> {
        // A snapshot may have replaced the log meanwhile.
        if !self.disk.outages.contains(group)
            || self.disk.retry_queue(&mut self.ctx, &self.backlog, &mut self.digests, group)
        {
            return None;
        }
        let queued = self.disk.replicas[&group].jobs.iter().flat_map(Job::entries).next();
        let applied = self.ctx.replicas.get(group)?.applied.index;
        let last = queued.map_or(applied, |first| first.id.index.prev());
        if reached >= last || Plant::OutageSkipsReplay.is_enabled() {
            self.end_outage(group);
            return None;
        }
        match read_log(&self.ctx, group, reached.next(), last) {
            Ok(mut entries) => {
                let end = entries[entries.len() - 1].id.index;
                entries.retain(|entry| entry.kind == EntryKind::Normal);
                self.disk.queue_outage_job(group, Job::Replay(entries.into(), end));
            }
            Err(StorageError::Pending) => {
                self.disk.outages.set_stage(group, Stage::Fetching(reached));
                self.disk.outages.schedule(Tick(self.ctx.now.0 + 1));
                return Some(last);
            }
            Err(error) => {
                let cause = format!("cannot read its log after index {reached}: {error}");
                self.stop_failed(group, &cause, io);
            }
        }
        None
    }

    /// Call it after a task that has begun no outage, before its outputs are processed.
    #[cold]
    pub(super) fn finish_retry(&mut self, group: GroupId, io: &mut impl Effects) {
        if self.disk.outages.by_group.get(&group).is_some_and(|it| it.stage == Stage::Retrying) {
            // The jobs of these requests may have been dropped.
            self.fail_disk_requests(group, io);
            if self.disk.is_restoring(group) {
                self.ctx.clear_fault(group);
            }
            self.end_outage(group);
        }
    }

    fn end_outage(&mut self, group: GroupId) {
        tracing::info!(%group, "state machine has resumed");
        self.disk.outages.remove(group);
        self.repeat_handovers(group);
        self.disk.enqueue(group);
    }
}

/// Returns at least one of the committed entries from `first` to `last`.
fn read_log(
    ctx: &Context<impl Storage>,
    group: GroupId,
    first: Index,
    last: Index,
) -> Result<Vec<Entry>, StorageError> {
    let Some(core) = ctx.raft.replica(group) else { unreachable!("the replica runs") };
    let (log, mut entries) = (core.storage(), Vec::new());
    let end = last.min(log.last_index()).next().min(Index(first.0 + BATCH_ENTRIES_MIN as u64));
    if first < end {
        log.entries(first, end, REPLAY_BYTES, &mut entries)?;
    }
    // The durable log may still lack the committed entries, or have those that they replace.
    let is_committed = |entry: &Entry| core.term_at(entry.id.index) == Some(entry.id.term);
    match entries.last().is_some_and(is_committed) {
        true => Ok(entries),
        false => Err(StorageError::Pending),
    }
}
