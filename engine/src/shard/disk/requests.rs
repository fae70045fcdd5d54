//! Queues entries and reads for on-disk state machines, and delivers their replies.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use net::health::Monitor;
use raft_core::{Entry, GroupId, Index, LogId, Storage, Term, Tick};

use super::task::{Job, StartedRead};
use super::{DiskMachines, DiskReplica, insert_once};
use crate::api::apply_batch::Replies;
use crate::api::busy::BusyCause;
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, RequestError};
use crate::plant::Plant;
use crate::shard::apply::backlog::Backlog;
use crate::shard::forward::Forwarding;
use crate::shard::leadership::Leadership;
use crate::shard::replication::persist::weight;
use crate::shard::{Context, Effects, Shard};

/// All queues of a shard share this many times the limit of one.
const SHARD_QUEUES: usize = 4;
/// A queue may hold this much even if the shard's budget is used up.
const QUEUE_BYTES_MIN: usize = 32 << 10;
/// A group refuses requests once it lags by this many election timeouts.
const BUSY_TIMEOUTS: u64 = 4;
/// A group that is being applied may use the shard's limit on requests divided by this number.
const REQUEST_SHARES: usize = 8;

/// The callers of a replica's jobs, in the order of the jobs.
#[derive(Debug, Default)]
pub(super) struct Callers {
    writes: VecDeque<(LogId, ReplyTo)>,
    reads: VecDeque<(u64, ReplyTo)>,
    /// The reads up to this serial number have left the queue for the reader threads.
    last_view_read: u64,
    /// The oldest of those at the last check, and the number of earlier checks that found it.
    oldest_view_read: (u64, u64),
}

impl Callers {
    pub(super) fn note_view_reads(&mut self, last_serial: u64) {
        self.last_view_read = last_serial;
    }

    /// Returns the number of callers that wait for the reader threads.
    pub(super) fn view_reads(&self) -> usize {
        match self.reads.front().is_some_and(|(first, _)| *first <= self.last_view_read) {
            true => self.reads.partition_point(|(serial, _)| *serial <= self.last_view_read),
            false => 0,
        }
    }

    /// Call it once per check. Returns for how many the same view read has been the oldest.
    pub(super) fn age_oldest_view_read(&mut self) -> u64 {
        if self.view_reads() == 0 {
            return 0;
        }
        let (oldest, (earlier, checks)) = (self.reads[0].0, self.oldest_view_read);
        self.oldest_view_read = (oldest, if oldest == earlier { checks + 1 } else { 0 });
        self.oldest_view_read.1
    }

    /// Takes the caller of an applied entry. There is none on a follower, or after a stall.
    fn take_write(&mut self, id: LogId) -> Option<ReplyTo> {
        self.writes.front().filter(|(first, _)| *first == id)?;
        self.writes.pop_front().map(|(_, to)| to)
    }

    /// Takes the caller of a finished read. Reads on views finish in any order.
    fn take_read(&mut self, serial: u64) -> Option<ReplyTo> {
        let read = if self.reads.front()?.0 == serial {
            self.reads.pop_front()
        } else {
            let place = self.reads.binary_search_by_key(&serial, |(it, _)| *it).ok()?;
            self.reads.remove(place)
        };
        read.map(|(_, to)| to)
    }
}

/// The entries that are queued or being applied.
#[derive(Debug, Default)]
pub(super) struct Unapplied {
    bytes: usize,
    /// The index that the state has reached. `None` once all entries are applied.
    after: Option<Index>,
    /// The first `old_bytes` have waited at least since then.
    since: Tick,
    old_bytes: usize,
}

impl Unapplied {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(super) fn after(&self) -> Option<Index> {
        self.after
    }

    /// Returns a lower bound for the age of the first entry.
    pub(super) fn ticks(&self, now: Tick) -> u64 {
        if self.is_empty() { 0 } else { now.0 - self.since.0 }
    }

    pub(super) fn advance_to(&mut self, index: Index) {
        self.after = (!self.is_empty()).then_some(index);
    }

    /// Returns the size of the entries, which will never be applied.
    pub(super) fn abandon(&mut self) -> usize {
        std::mem::take(&mut self.bytes)
    }

    fn add(&mut self, first: Index, bytes: usize, now: Tick) {
        if self.is_empty() {
            (self.after, self.since, self.old_bytes) = (Some(first.prev()), now, bytes);
        }
        self.bytes += bytes;
    }

    fn remove(&mut self, last: Index, bytes: usize, now: Tick) {
        self.bytes -= bytes;
        self.old_bytes = self.old_bytes.saturating_sub(bytes);
        if self.old_bytes == 0 {
            (self.since, self.old_bytes) = (now, self.bytes);
        }
        self.advance_to(last);
    }
}

impl DiskMachines {
    pub(in crate::shard) fn limit_queues(&mut self, bytes: usize) {
        self.queue_bytes_max = bytes;
    }

    fn shard_budget(&self) -> usize {
        self.queue_bytes_max.saturating_mul(SHARD_QUEUES)
    }

    /// Returns the size above which a queue is full: half of what remains of the shard's budget.
    fn queue_limit(&self) -> usize {
        (self.shard_budget().saturating_sub(self.unapplied_bytes) / 2)
            .max(QUEUE_BYTES_MIN)
            .min(self.queue_bytes_max)
    }

    /// Small queues do not depend on the shard's budget.
    #[inline]
    fn is_queue_full(&self, bytes: usize) -> bool {
        bytes > self.queue_bytes_max || bytes > QUEUE_BYTES_MIN && bytes > self.queue_limit()
    }

    /// Returns how much log a follower may keep in memory behind its queue.
    pub(in crate::shard) fn log_bytes_max(&self, group: GroupId) -> usize {
        if self.paused.contains(&group) { self.queue_limit() } else { usize::MAX }
    }

    /// Returns why a leader must refuse a request, if it must. While its followers' state machines
    /// are blocked, its entries stay uncommitted, so those have a budget too.
    #[inline(never)]
    pub(in crate::shard) fn refusal(
        &mut self,
        ctx: &Context<impl Storage>,
        leadership: &Leadership,
        monitor: &Monitor,
        group: GroupId,
        op: &Op,
    ) -> Option<BusyCause> {
        if let Some(cause) = self.outages.refusal(group) {
            return Some(cause);
        }
        let Op::Write(command) = op else {
            return self.has_too_many_reads(ctx, group).then_some(BusyCause::Requests);
        };
        if self.is_group_full(ctx, leadership, monitor, group) && self.needs_space(ctx, group, op) {
            return Some(BusyCause::DiskFull);
        }
        self.uncounted_bytes += command.len();
        if self.uncounted_bytes > self.queue_bytes_max {
            self.count_uncommitted(ctx);
        }
        let is_log_full = self.has_full_logs && uncommitted_bytes(ctx, group) > QUEUE_BYTES_MIN;
        let disk = self.replicas.get(&group);
        (is_log_full || self.is_queue_busy(ctx, group, disk)).then_some(BusyCause::Requests)
    }

    #[cold]
    pub(super) fn count_uncommitted(&mut self, ctx: &Context<impl Storage>) {
        let logs =
            ctx.replicas.iter().filter(|it| it.leading).map(|it| uncommitted_bytes(ctx, it.id));
        self.has_full_logs = logs.sum::<usize>() > self.shard_budget();
        self.uncounted_bytes = 0;
    }

    /// Whether a group must refuse reads.
    #[inline(never)]
    pub(in crate::shard) fn is_busy(&self, ctx: &Context<impl Storage>, group: GroupId) -> bool {
        self.outages.contains(group) || self.has_too_many_reads(ctx, group)
    }

    /// Reads on views have a share of their own, so that they keep no write out.
    #[inline(always)]
    fn has_too_many_reads(&self, ctx: &Context<impl Storage>, group: GroupId) -> bool {
        let disk = self.replicas.get(&group);
        disk.is_some_and(|it| it.callers.view_reads() > ctx.limits.requests_max / REQUEST_SHARES)
            || self.is_queue_busy(ctx, group, disk)
    }

    /// Whether a group must refuse requests, so that it does not use up the limits of its shard.
    #[inline(always)]
    fn is_queue_busy(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        disk: Option<&DiskReplica>,
    ) -> bool {
        let active = disk.filter(|it| it.task.is_some() || it.is_ready);
        self.is_exhausted() || active.is_some_and(|it| self.is_active_queue_busy(ctx, group, it))
    }

    fn is_active_queue_busy(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        disk: &DiskReplica,
    ) -> bool {
        let Some(replica) = ctx.replicas.get(group) else { return false };
        let reads = disk.callers.reads.len() - disk.callers.view_reads();
        let requests = disk.callers.writes.len() + reads + replica.writes.len();
        let timeouts = if ctx.requests > ctx.limits.requests_max / 2 { 1 } else { BUSY_TIMEOUTS };
        disk.is_restoring
            || self.paused.contains(&group)
            || self.lags(disk, timeouts, ctx.now)
            || disk.task.is_some() && requests > ctx.limits.requests_max / REQUEST_SHARES
    }

    /// Whether a group's queue is too long to take more entries.
    pub(in crate::shard) fn is_apply_paused(&self, group: GroupId) -> bool {
        self.paused.contains(&group)
    }

    /// Counts the entries in a group's queue again, after some were lost or dropped. The group must
    /// have no task.
    pub(super) fn recount_unapplied(
        &mut self,
        ctx: &mut Context<impl Storage>,
        backlog: &Backlog,
        group: GroupId,
    ) {
        let Self { replicas, unapplied_bytes, paused, .. } = self;
        let Some(disk) = replicas.get_mut(&group) else { return };
        *unapplied_bytes -= std::mem::take(&mut disk.unapplied).bytes;
        for entries in disk.jobs.iter().map(Job::entries).filter(|it| !it.is_empty()) {
            disk.unapplied.add(entries[0].id.index, weight(entries), ctx.now);
        }
        *unapplied_bytes += disk.unapplied.bytes;
        // Otherwise the next batch that finishes ends the pause.
        if disk.unapplied.is_empty() && paused.remove(&group) {
            // Cannot fail: the group exists.
            let _ = ctx.raft.pause_apply(group, backlog.contains(group));
        }
    }

    #[cold]
    pub(super) fn read_error(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        cause: &str,
    ) -> RequestError {
        if self.next_read_error <= ctx.now {
            self.next_read_error = ctx.after_timeouts(1);
            tracing::error!(%group, cause, "a read or an evaluation of the state machine failed");
        }
        RequestError::MACHINE_FAILED
    }

    /// Tells the origins of forwarded writes to keep waiting, also if the leader changes.
    pub(super) fn defer_requests(&self, forwarding: &mut Forwarding, group: GroupId) {
        let Callers { writes, reads, .. } = &self.replicas[&group].callers;
        let forwarded = |to: &ReplyTo| match to {
            ReplyTo::Forwarded(from) => Some(*from),
            _ => None,
        };
        let writes = writes.iter().filter_map(|(_, to)| forwarded(to));
        let last_writes = BTreeMap::from_iter(writes.clone().map(|from| (from.session, from.id)));
        // A read before a deferred write is deferred too, because its retry could see that write.
        let reads = reads.iter().filter_map(|(_, to)| forwarded(to));
        let reads = reads.filter(|from| last_writes.get(&from.session) > Some(&from.id));
        for from in Vec::from_iter(reads.chain(writes)) {
            forwarding.announce_deferral(from);
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Starts a read behind the entries that count as applied.
    #[inline(never)]
    pub(in crate::shard) fn start_disk_read(
        &mut self,
        group: GroupId,
        query: Bytes,
        to: ReplyTo,
        io: &mut impl Effects,
    ) {
        let serial = self.disk.next_serial();
        let DiskMachines { replicas, ready, watched, outages, .. } = &mut self.disk;
        let Some(disk) = replicas.get_mut(&group) else { unreachable!("a replica has a state") };
        let is_idle = disk.task.is_none() && disk.jobs.is_empty() && !outages.contains(group)
            || Plant::ImmediateReadOvertakes.is_enabled();
        let has_budget = !self.budget.slice.is_spent()
            && self.budget.read_reply_bytes <= self.ctx.limits.read_reply_bytes_max;
        match (is_idle && has_budget).then(|| io.read_immediately(group, serial, &query)).flatten()
        {
            Some(StartedRead::Served(reply)) => {
                disk.failed_reads = 0;
                self.budget.slice.charge();
                self.budget.read_reply_bytes += reply.len();
                self.ctx.metrics.reads.add(1);
                return self.reply(to, Ok(reply), io);
            }
            Some(StartedRead::OnView) => {
                // The state machine may have tried to serve it first.
                self.budget.slice.charge();
                disk.callers.note_view_reads(serial);
                insert_once(watched, group, &mut disk.is_watched);
            }
            None => {
                if disk.task.is_none() {
                    insert_once(ready, group, &mut disk.is_ready);
                }
                disk.jobs.push_back(Job::Read(serial, query));
            }
        }
        disk.callers.reads.push_back((serial, to));
    }

    /// Queues committed commands.
    #[inline(never)]
    pub(in crate::shard) fn queue_entries(
        &mut self,
        group: GroupId,
        entries: &[Entry],
        io: &mut impl Effects,
    ) {
        if let Some(replica) = self.ctx.replicas.get_mut(group).filter(|it| !it.writes.is_empty()) {
            // Usually the entries are the oldest waiting writes, which need no further lookups.
            let (callers, mut rest) = (&mut self.disk.enqueue(group).callers.writes, entries);
            while replica.writes.front().zip(rest.first()).is_some_and(|(a, b)| a.id == b.id) {
                let Some(write) = replica.writes.pop_front() else { break };
                callers.push_back((write.id, write.reply_to));
                rest = &rest[1..];
            }
            for &Entry { id, .. } in rest {
                if let Some(to) = self.claim(group, id, io) {
                    self.disk.enqueue(group).callers.writes.push_back((id, to));
                }
            }
        }
        let bytes = weight(entries);
        self.disk.unapplied_bytes += bytes;
        let DiskMachines { replicas, ready, spares, .. } = &mut self.disk;
        let Some(disk) = replicas.get_mut(&group) else { unreachable!("a replica has a state") };
        if disk.task.is_none() {
            insert_once(ready, group, &mut disk.is_ready);
        }
        if let Some(Job::Apply(batch)) = disk.jobs.back_mut() {
            batch.add(entries);
        } else {
            let mut batch = spares.batch();
            batch.add(entries);
            disk.jobs.push_back(Job::Apply(batch));
        }
        disk.unapplied.add(entries[0].id.index, bytes, self.ctx.now);
        let queued_bytes = disk.unapplied.bytes;
        if self.disk.is_queue_full(queued_bytes) {
            self.disk.paused.insert(group);
            // Cannot fail: the group exists.
            let _ = self.ctx.raft.pause_apply(group, true);
            self.drop_queued_entries(group);
        }
    }

    pub(super) fn finish_entries(
        &mut self,
        group: GroupId,
        entries: &[Entry],
        replies: &Replies,
        io: &mut impl Effects,
    ) {
        let bytes = weight(entries);
        self.disk.unapplied_bytes -= bytes;
        let Some(disk) = self.disk.replicas.get_mut(&group) else { return };
        disk.unapplied.remove(entries[entries.len() - 1].id.index, bytes, self.ctx.now);
        let answered = if disk.callers.writes.is_empty() { &[] } else { entries };
        let queued_bytes = disk.unapplied.bytes;
        if !self.disk.paused.is_empty()
            && !self.disk.is_queue_full(queued_bytes)
            && self.disk.paused.remove(&group)
        {
            // Cannot fail: the group exists.
            let _ = self.ctx.raft.pause_apply(group, self.backlog.contains(group));
        }
        self.ctx.metrics.entries_applied.add(entries.len() as u64);
        if answered.is_empty() && !replies.has_deferrals() {
            return;
        }
        self.deliver_replies(group, answered, replies, io, |shard, id, _| {
            shard.disk.replicas.get_mut(&group)?.callers.take_write(id)
        });
    }

    /// Delivers the result of a read, from a task or from a reader thread.
    #[inline(always)]
    pub(crate) fn finish_disk_read(
        &mut self,
        group: GroupId,
        serial: u64,
        reply: Result<Bytes, String>,
        io: &mut impl Effects,
    ) {
        self.ctx.metrics.reads.add(1);
        let Some(disk) = self.disk.replicas.get_mut(&group) else { return };
        disk.failed_reads = if reply.is_ok() { 0 } else { disk.failed_reads.saturating_add(1) };
        if let Some(to) = disk.callers.take_read(serial) {
            let outcome = reply.map_err(|cause| self.disk.read_error(&self.ctx, group, &cause));
            self.reply(to, outcome, io);
        }
    }

    /// Fails the requests that wait for room in a full queue.
    pub(super) fn fail_unqueued_requests(&mut self, group: GroupId, io: &mut impl Effects) {
        let Some(replica) = self.ctx.replicas.get_mut(group) else { return };
        let reads = std::mem::take(&mut replica.reads_asked).into_iter().flat_map(|it| it.reads);
        let reads = self.pipelines.hold_reads(&self.ctx, group, reads);
        self.give_up(group, Term(u64::MAX), io);
        reads
            .into_iter()
            .for_each(|read| self.refuse(group, read.reply_to, BusyCause::Requests, io));
    }

    /// Fails the requests that wait for the state machine.
    pub(super) fn fail_disk_requests(&mut self, group: GroupId, io: &mut impl Effects) {
        self.fail_disk_reads(group, io);
        self.drop_evaluation(group, io);
        let Some(disk) = self.disk.replicas.get_mut(&group) else { return };
        for (id, to) in std::mem::take(&mut disk.callers.writes) {
            self.reply(to, Err(RequestError::Uncertain { id }), io);
        }
    }

    pub(super) fn fail_disk_reads(&mut self, group: GroupId, io: &mut impl Effects) {
        let refusal = match self.disk.outages.refusal(group) {
            Some(cause) => cause.error(),
            None => RequestError::Stopped,
        };
        let Some(disk) = self.disk.replicas.get_mut(&group) else { return };
        for (_, to) in std::mem::take(&mut disk.callers.reads) {
            // A repeated read could see a later write of its pipeline.
            let error = to.pipeline().map_or(refusal, |_| RequestError::LOST);
            self.reply(to, Err(error), io);
        }
    }
}

fn uncommitted_bytes(ctx: &Context<impl Storage>, group: GroupId) -> usize {
    ctx.raft.replica(group).map_or(0, |core| core.uncommitted_bytes())
}
