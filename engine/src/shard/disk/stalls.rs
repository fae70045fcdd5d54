//! Keeps leadership away from on-disk state machines that are slow, blocked or failing.
//!
//! A replica *lags* once a call or a queued entry has waited for an election timeout. It has
//! *stalled* once a single task has run for ten. The pool is *exhausted* while all its threads are
//! blocked.

use raft_core::{GroupId, Message, NodeId, Storage, Term, Tick, TimeoutNow};

use super::task::Job;
use super::{DiskMachines, DiskReplica};
use crate::plant::Plant;
use crate::shard::{Context, Effects, Part, Shard, earliest};

/// This many tasks of a shard run at a time. The others start in their order.
pub(crate) const THREADS_MAX: usize = 64;

// These times are in election timeouts.
/// A task stalls after this time.
const STALL_TIMEOUTS: u64 = 10;
/// From this time on, the state machine may answer a read on a view that is still running.
const READ_EXPIRY_TIMEOUTS: u64 = 8;
/// The stall time of a task that reads a snapshot, which would block the next leader as well.
const EXPORT_STALL_TIMEOUTS: u64 = 30;
/// A full pool is exhausted if no task has ended for this time.
const EXHAUSTION_TIMEOUTS: u64 = 3;
/// A replica avoids leading for this time after a failure.
const SUSPECT_TIMEOUTS: u64 = 30;
/// A replica that does not lag accepts a leader's offers once they have gone on for this time. A
/// repair or a removal needs the transfer, and all replicas may have the same trouble.
const INSISTENCE_TIMEOUTS: u64 = 5;

/// A leader offers its group once it has lagged at this many more checks than it has not. Its lag
/// alone would not show a slow database, because it refuses requests. One slow command would delay
/// the next leader as well, so five seconds are too few with the default timeout.
const SLOW_CHECKS_MAX: u8 = 7;
/// This many failed reads in a row point to the database, rather than to the queries.
const FAILED_READS_MAX: u8 = 8;
/// A leadership transfer waits for the target's queue for this fraction of an election timeout.
const TRANSFER_WAIT_PARTS: u64 = 4;

#[derive(Clone, Copy, Debug)]
pub(super) struct RunningTask {
    /// The number of tasks that were started before it.
    number: u64,
    /// Moves forward while the task waits for a thread.
    since: Tick,
    is_export: bool,
}

impl RunningTask {
    fn ticks(self, now: Tick) -> u64 {
        now.0 - self.since.0
    }
}

/// What the shard infers about its thread pool.
#[derive(Debug, Default)]
pub(super) struct PoolProgress {
    started: u64,
    finished: u64,
    /// When a task last got or released a thread.
    moved_at: Tick,
    is_exhausted: bool,
}

impl PoolProgress {
    #[inline]
    pub(super) fn start(&mut self, first: &Job, now: Tick) -> RunningTask {
        let number = self.started;
        self.started += 1;
        if self.has_thread(number) {
            self.moved_at = now;
        }
        let is_export = matches!(first, Job::BeginExport(_) | Job::ExportChunks(_));
        RunningTask { number, since: now, is_export }
    }

    #[inline]
    pub(super) fn finish(&mut self, now: Tick) {
        (self.finished, self.moved_at, self.is_exhausted) = (self.finished + 1, now, false);
    }

    fn has_thread(&self, task: u64) -> bool {
        task < self.finished + THREADS_MAX as u64
    }

    fn is_full(&self) -> bool {
        !self.has_thread(self.started)
    }
}

/// A leadership transfer to this node that waits for a [`Job::Ping`].
#[derive(Debug)]
pub(super) struct HeldTransfer {
    from: NodeId,
    request: TimeoutNow,
    serial: u64,
    until: Tick,
}

/// A series of leadership transfers to this node.
#[derive(Debug)]
pub(super) struct Offers {
    term: Term,
    first: Tick,
    last: Tick,
}

impl DiskMachines {
    #[inline]
    pub(in crate::shard) fn is_exhausted(&self) -> bool {
        self.pool.is_exhausted
    }

    /// Whether a state machine is being restored or has stalled, or lacks space or a thread.
    pub(in crate::shard) fn is_unavailable(&self, group: GroupId, now: Tick) -> bool {
        self.is_exhausted()
            || self.outages.contains(group)
            || self
                .replicas
                .get(&group)
                .is_some_and(|it| it.is_restoring || self.has_stalled(it, now))
    }

    pub(in crate::shard) fn is_unreadable(&self, group: GroupId) -> bool {
        self.outages.is_unreadable(group)
    }

    /// Whether a state machine is unavailable or lags.
    pub(in crate::shard) fn is_behind(&self, group: GroupId, now: Tick) -> bool {
        self.is_unavailable(group, now)
            || self.replicas.get(&group).is_some_and(|it| self.lags(it, 1, now))
    }

    /// Whether a state machine is behind, or has failed recently.
    pub(in crate::shard) fn is_unfit(&self, group: GroupId, now: Tick) -> bool {
        self.is_behind(group, now)
            || self.replicas.get(&group).is_some_and(|it| now < it.suspect_until)
    }

    /// Whether a call or a queued entry has waited for this many election timeouts.
    #[inline]
    pub(super) fn lags(&self, replica: &DiskReplica, timeouts: u64, now: Tick) -> bool {
        let ticks = replica.task.map_or(0, |task| task.ticks(now));
        ticks.max(replica.unapplied.ticks(now)) >= timeouts * self.timeout_ticks
    }

    pub(super) fn has_stalled(&self, replica: &DiskReplica, now: Tick) -> bool {
        replica
            .task
            .is_some_and(|it| it.ticks(now) >= replica.stall_timeouts() * self.timeout_ticks)
    }

    pub(super) fn check_pool(&mut self, now: Tick) {
        let Self { pool, timeout_ticks, .. } = self;
        let is_blocked = now.0 >= pool.moved_at.0 + EXHAUSTION_TIMEOUTS * *timeout_ticks;
        if is_blocked && pool.is_full() && !std::mem::replace(&mut pool.is_exhausted, true) {
            tracing::warn!("all state machine threads are blocked; transferring leadership");
        }
    }

    /// Records a failure that does not stop the replica, but may not occur on the others.
    pub(in crate::shard) fn suspect_machine(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        cause: &str,
    ) {
        let until = ctx.after_timeouts(SUSPECT_TIMEOUTS);
        if std::mem::replace(&mut self.watch(group).suspect_until, until) <= ctx.now {
            tracing::error!(%group, cause, "state machine failed; its replica avoids leading");
        }
    }

    /// Delays a leadership transfer until the queued jobs are complete, because their number does
    /// not tell how long they take, or declines it after a failure. Returns false to accept it now.
    pub(in crate::shard) fn hold_transfer(
        &mut self,
        ctx: &mut Context<impl Storage>,
        group: GroupId,
        from: NodeId,
        request: TimeoutNow,
    ) -> bool {
        let (now, span) = (ctx.now, INSISTENCE_TIMEOUTS * self.timeout_ticks);
        let Some(disk) = self.replicas.get_mut(&group) else { return false };
        let earlier =
            disk.offers.take().filter(|it| it.term == request.term && now.0 <= it.last.0 + span);
        let first = earlier.map_or(now, |offers| offers.first);
        disk.offers = Some(Box::new(Offers { term: request.term, first, last: now }));
        if now.0 >= first.0 + span {
            return false;
        }
        if now < disk.suspect_until || self.outages.is_unreadable(group) {
            // Cannot fail: the group exists.
            let _ = ctx.raft.decline_transfer(group, from, request);
            return true;
        }
        if disk.task.is_none() && disk.jobs.is_empty() {
            return false;
        }
        if !self.held_transfers.contains_key(&group) {
            let until = Tick(ctx.now.0 + self.timeout_ticks.div_ceil(TRANSFER_WAIT_PARTS));
            let serial = self.ping(group);
            self.held_transfers.insert(group, HeldTransfer { from, request, serial, until });
        }
        true
    }

    pub(super) fn release_transfer(
        &mut self,
        ctx: &mut Context<impl Storage>,
        group: GroupId,
        serial: u64,
    ) {
        let held = self.held_transfers.get(&group).filter(|held| held.serial == serial);
        if let Some(&HeldTransfer { from, request, .. }) = held {
            self.held_transfers.remove(&group);
            // For Raft, the network has delayed the message.
            let _ = ctx.raft.step(group, from, Message::TimeoutNow(request));
        }
    }

    pub(super) fn expire_held_transfers(&mut self, ctx: &mut Context<impl Storage>) {
        self.held_transfers.retain(|group, held| {
            if held.until <= ctx.now {
                // Cannot fail: the group exists.
                let _ = ctx.raft.decline_transfer(*group, held.from, held.request);
            }
            ctx.now < held.until
        });
    }
}

/// The state of a destroyed replica stays until its [`Job::Destroy`] has run.
impl Part for DiskMachines {
    #[inline]
    fn next_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        if !ctx.is_on_disk {
            return None;
        }
        let needs_check =
            !self.watched.is_empty() || self.pool.is_full() || self.space.must_reopen();
        earliest([
            needs_check.then_some(self.next_check),
            self.held_transfers.values().map(|held| held.until).min(),
            self.outages.next_deadline(),
            self.rounds.next_deadline(),
        ])
    }

    fn forget(&mut self, group: GroupId, _: bool) {
        self.transfers.remove(&group);
    }
}

impl DiskReplica {
    /// Returns whether the task has taken an election timeout.
    #[inline]
    pub(super) fn finish_task(&mut self, now: Tick, timeout_ticks: u64) -> bool {
        let Some(task) = self.task else { return false };
        if task.is_export && task.ticks(now) >= self.stall_timeouts() * timeout_ticks {
            self.stalled_exports += 1;
        }
        self.task = None;
        task.ticks(now) >= timeout_ticks
    }

    /// Doubles with each export that has stalled, so that one finishes however slow it is.
    fn stall_timeouts(&self) -> u64 {
        match self.task.is_some_and(|task| task.is_export) {
            true => EXPORT_STALL_TIMEOUTS << self.stalled_exports,
            false => STALL_TIMEOUTS,
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Fails the reads of a replica once one of them has stalled on a reader thread, unless its
    /// state machine has blamed the query by then.
    pub(super) fn check_view_reads(&mut self, group: GroupId, io: &mut impl Effects) {
        let Some(disk) = self.disk.replicas.get_mut(&group) else { return };
        let timeouts = disk.callers.age_oldest_view_read();
        if (READ_EXPIRY_TIMEOUTS..STALL_TIMEOUTS).contains(&timeouts) {
            self.disk.enqueue(group).jobs.push_front(Job::ExpireReads);
        } else if timeouts >= STALL_TIMEOUTS {
            self.fail_disk_reads(group, io);
            self.disk.enqueue(group).jobs.push_back(Job::CancelReads);
            self.disk.suspect_machine(&self.ctx, group, "a read does not return");
        }
    }

    /// Moves leadership away from a state machine that cannot serve requests.
    pub(super) fn check_stall(&mut self, group: GroupId, io: &mut impl Effects) {
        let lags = self.disk.lags(&self.disk.replicas[&group], 1, self.ctx.now);
        let DiskMachines { replicas, pool, .. } = &mut self.disk;
        let Some(disk) = replicas.get_mut(&group) else { return };
        if let Some(task) = disk.task.as_mut().filter(|it| !pool.has_thread(it.number)) {
            task.since = task.since.max(pool.moved_at);
        }
        // An export would slow the next leader down as well.
        disk.slow_checks = match lags && disk.export.is_none() {
            true => SLOW_CHECKS_MAX.min(disk.slow_checks + 1),
            false => disk.slow_checks.saturating_sub(1),
        };
        if disk.failed_reads >= FAILED_READS_MAX {
            disk.failed_reads = 0;
            self.disk.suspect_machine(&self.ctx, group, "all recent reads failed");
        } else if disk.lacks_summary && disk.task.is_none() {
            self.disk.ping(group);
        }
        let disk = &self.disk.replicas[&group];
        let is_slow = disk.slow_checks == SLOW_CHECKS_MAX;
        let has_stalled = self.disk.has_stalled(disk, self.ctx.now);
        let has_failed = self.ctx.now < disk.suspect_until || self.disk.is_unreadable(group);
        let must_move = has_stalled || is_slow || disk.is_restoring || has_failed;
        if has_stalled || self.disk.outages.contains(group) {
            self.fail_disk_requests(group, io);
            self.fail_unqueued_requests(group, io);
        } else if lags {
            self.disk.defer_requests(&mut self.forwarding, group);
        }
        if must_move && !self.ctx.is_transferring(group) && !Plant::UnfitLeaderStays.is_enabled() {
            let targets = Vec::from_iter(self.leadership.successors(&self.ctx, group));
            // The followers take turns, because one may decline.
            let turn = self.ctx.now.0 / self.disk.timeout_ticks;
            if let Some(&to) = targets.get(turn as usize % targets.len().max(1)) {
                tracing::warn!(%group, %to, "state machine is slow or fails; offering leadership");
                // Cannot fail: this node leads, and the target is another voter.
                let _ = self.ctx.raft.transfer_leader(group, to);
            }
        }
    }
}
