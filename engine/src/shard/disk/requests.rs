//! Queues entries and reads for on-disk state machines, and delivers their replies.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_core::{Entry, GroupId, LogId, Storage, Term};

use super::STALL_TIMEOUTS;
use super::task::Job;
use crate::api::apply_batch::Replies;
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::shard::persist::weight;
use crate::shard::proposals::BUSY_RETRY;
use crate::shard::{Effects, Shard};

/// Raft delivers no more entries of a group while this many bytes of them are queued.
const QUEUE_BYTES_MAX: u64 = 2 << 20;
/// A group that is being applied may use the shard's limit on requests divided by this number.
const REQUEST_SHARES: usize = 8;

/// The callers of a replica's jobs, in the order of the jobs.
#[derive(Debug, Default)]
pub(super) struct Callers {
    writes: VecDeque<(LogId, ReplyTo)>,
    reads: VecDeque<(u64, ReplyTo)>,
}

/// Takes the caller of a finished job. There is none on a follower, or after a stall.
fn take_caller<K: PartialEq>(callers: &mut VecDeque<(K, ReplyTo)>, job: K) -> Option<ReplyTo> {
    callers.front().filter(|(first, _)| *first == job)?;
    callers.pop_front().map(|(_, to)| to)
}

impl<S: Storage> Shard<S> {
    fn queue_bytes_max(&self) -> usize {
        QUEUE_BYTES_MAX.min(self.limits.snapshot_log_bytes) as usize
    }

    /// Whether a group must refuse requests, so that it does not use up the limits of its shard.
    #[inline(never)]
    pub(in crate::shard) fn is_disk_machine_busy(&self, group: GroupId) -> bool {
        let disk =
            self.disk.replicas.get(&group).filter(|it| it.stalls_at.is_some() || it.is_restoring);
        let Some((disk, replica)) = disk.zip(self.replicas.get(group)) else { return false };
        let mut requests =
            disk.callers.writes.len() + disk.callers.reads.len() + replica.writes.len();
        let mut bytes = 0;
        if self.disk.paused.contains(&group) {
            requests += replica.reads_asked.iter().map(|batch| batch.reads.len()).sum::<usize>();
            bytes = self.raft.replica(group).map_or(0, |core| core.cached_log_bytes());
        }
        self.disk.is_unavailable(group, self.now)
            || requests > self.limits.requests_max / REQUEST_SHARES
            || bytes > self.limits.log_fill_bytes_max
    }

    /// Whether a group is busy, or its running task has taken an election timeout.
    pub(in crate::shard) fn is_disk_machine_slow(&self, group: GroupId) -> bool {
        self.disk.is_unavailable(group, self.after_timeouts(STALL_TIMEOUTS - 1))
            || self.is_disk_machine_busy(group)
    }

    /// Queues committed commands.
    #[inline(never)]
    pub(in crate::shard) fn queue_entries(
        &mut self,
        group: GroupId,
        entries: &[Entry],
        io: &mut impl Effects,
    ) {
        let callers = entries.iter().filter_map(|it| Some((it.id, self.claim(group, it.id, io)?)));
        let (callers, bytes_max) = (Vec::from_iter(callers), self.queue_bytes_max());
        let disk = self.disk.enqueue(group);
        disk.callers.writes.extend(callers);
        match disk.jobs.back_mut() {
            Some(Job::Apply(queued)) => queued.extend_from_slice(entries),
            _ => disk.jobs.push_back(Job::Apply(entries.to_vec())),
        }
        disk.unapplied_bytes += weight(entries);
        if disk.unapplied_bytes > bytes_max {
            self.disk.paused.insert(group);
            // Cannot fail: the group exists.
            let _ = self.raft.pause_apply(group, true);
        }
    }

    /// Queues a read behind the entries that count as applied.
    #[inline(never)]
    pub(in crate::shard) fn queue_disk_read(&mut self, group: GroupId, query: Bytes, to: ReplyTo) {
        let serial = self.disk.next_serial();
        let disk = self.disk.enqueue(group);
        disk.callers.reads.push_back((serial, to));
        disk.jobs.push_back(Job::Read(serial, query));
    }

    pub(super) fn finish_entries(
        &mut self,
        group: GroupId,
        entries: &[Entry],
        replies: &Replies,
        io: &mut impl Effects,
    ) {
        let bytes_max = self.queue_bytes_max();
        let Some(disk) = self.disk.replicas.get_mut(&group) else { return };
        disk.unapplied_bytes -= weight(entries);
        let answered = if disk.callers.writes.is_empty() { &[] } else { entries };
        if disk.unapplied_bytes <= bytes_max && self.disk.paused.remove(&group) {
            // Cannot fail: the group exists.
            let _ = self.raft.pause_apply(group, self.backlog.contains(group));
        }
        self.metrics.entries_applied.add(entries.len() as u64);
        self.deliver_replies(group, answered, replies, io, |shard, id, _| {
            take_caller(&mut shard.disk.replicas.get_mut(&group)?.callers.writes, id)
        });
    }

    pub(super) fn finish_read(
        &mut self,
        group: GroupId,
        serial: u64,
        reply: Bytes,
        io: &mut impl Effects,
    ) {
        self.metrics.reads.add(1);
        let disk = self.disk.replicas.get_mut(&group);
        if let Some(to) = disk.and_then(|disk| take_caller(&mut disk.callers.reads, serial)) {
            self.reply(to, Ok(reply), io);
        }
    }

    /// Fails the requests that wait for room in a full queue.
    pub(super) fn fail_unqueued_requests(&mut self, group: GroupId, io: &mut impl Effects) {
        let Some(replica) = self.replica(group) else { return };
        let reads = std::mem::take(&mut replica.reads_asked).into_iter().flat_map(|it| it.reads);
        let reads = self.hold_reads(group, reads);
        self.give_up(group, Term(u64::MAX), io);
        reads.into_iter().for_each(|read| self.refuse(group, read.reply_to, BUSY_RETRY, io));
    }

    /// Fails the requests that wait for the state machine.
    pub(super) fn fail_disk_requests(&mut self, group: GroupId, io: &mut impl Effects) {
        let Some(disk) = self.disk.replicas.get_mut(&group) else { return };
        let Callers { writes, reads } = std::mem::take(&mut disk.callers);
        for (_, to) in reads {
            // A repeated read could see a later write of its pipeline.
            let error = to.pipeline().map_or(RequestError::Stopped, |_| RequestError::LOST);
            self.reply(to, Err(error), io);
        }
        for (id, to) in writes {
            self.reply(to, Err(RequestError::Uncertain { id }), io);
        }
    }
}
