//! The committed entries and confirmed reads that did not fit into the slice of their poll.
//!
//! Their groups take turns, one slice at a time, between the turns of the shard. Raft delivers no
//! more entries of a group until it has applied those that wait here, nor while one of its reads is
//! suspended between two steps. See decision 0142, "Groups take turns, and peers wait for a busy
//! node".

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft_core::{Entries, GroupId, Index, Storage, Tick};

use super::entries::Progress;
use crate::api::read_progress::ReadProgress;
use crate::api::request::RequestError;
use crate::api::slice::Slice;
use crate::shard::disk::DiskMachines;
use crate::shard::replicas::replica::WaitingRead;
use crate::shard::turn::Budget;
use crate::shard::{Context, Effects, Part, Shard};

/// The suspended reads of a shard that continue at a time. Each holds a growing reply, so the later
/// ones wait after their first step.
const RUNNING_READS_MAX: usize = 4;

/// A read between two of its steps.
#[derive(Debug)]
pub(in crate::shard) struct SuspendedRead {
    read: WaitingRead,
    progress: ReadProgress,
    answer: Vec<u8>,
}

impl SuspendedRead {
    pub(in crate::shard) fn new(
        read: WaitingRead,
        progress: ReadProgress,
        answer: Vec<u8>,
    ) -> Self {
        Self { read, progress, answer }
    }
}

/// Empty while all work fits into its slice.
#[derive(Debug, Default)]
pub(in crate::shard) struct Backlog {
    /// The groups in the order of their turns. Those that are not in `parts` are skipped.
    queue: VecDeque<GroupId>,
    /// The first part may be partly applied. A group without parts has only reads to serve.
    parts: BTreeMap<GroupId, VecDeque<Entries>>,
    /// Such a read ends before anything else of its group runs.
    suspended: BTreeMap<GroupId, SuspendedRead>,
    /// The groups of these reads, oldest first.
    read_order: Vec<GroupId>,
    /// The last entry of each group in the middle of which a slice has ended.
    unfinished: BTreeMap<GroupId, Index>,
    overloaded_until: Tick,
}

impl Backlog {
    /// The groups with entries or reads that wait.
    pub(in crate::shard) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.parts.keys().copied()
    }

    #[inline]
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Whether the group waits for a slice. It may then be within an entry or a read.
    #[inline]
    pub(in crate::shard) fn contains(&self, group: GroupId) -> bool {
        !self.is_empty() && self.parts.contains_key(&group)
    }

    #[cold]
    pub(super) fn note_unfinished(&mut self, group: GroupId, entry: Index) {
        self.unfinished.insert(group, entry);
    }

    /// Whether the group's state includes a part of the entry after `applied`. Snapshots, cuts and
    /// digests wait only for this, because a busy group may never leave the backlog.
    pub(in crate::shard) fn is_within_entry(&self, group: GroupId, applied: Index) -> bool {
        self.unfinished.get(&group).is_some_and(|entry| *entry > applied)
    }

    /// Gives a group a turn, unless it has one. Returns its waiting parts.
    #[cold]
    pub(in crate::shard) fn enqueue(&mut self, group: GroupId) -> &mut VecDeque<Entries> {
        self.parts.entry(group).or_insert_with(|| {
            self.queue.push_back(group);
            VecDeque::new()
        })
    }

    /// Whether the suspended read of this group is among those that may continue.
    fn admit_read(&mut self, group: GroupId) -> bool {
        if !self.read_order.contains(&group) {
            self.read_order.push(group);
        }
        self.read_order.iter().take(RUNNING_READS_MAX).any(|running| *running == group)
    }

    fn finish_read(&mut self, group: GroupId) {
        self.read_order.retain(|other| *other != group);
    }

    /// Drops the groups that would be skipped, once no other is left.
    fn clear_unused_queue(&mut self) {
        if self.parts.is_empty() {
            self.queue.clear();
        }
    }

    fn pop(&mut self) -> Option<(GroupId, VecDeque<Entries>)> {
        std::iter::from_fn(|| self.queue.pop_front()).find_map(|id| self.parts.remove_entry(&id))
    }

    /// Keeps a part, of which a prefix may be applied, for the group's next turn.
    #[cold]
    pub(super) fn postpone_entries(
        &mut self,
        ctx: &mut Context<impl Storage>,
        group: GroupId,
        part: Entries,
    ) {
        self.enqueue(group).push_back(part);
        // Fails only if the group has been removed since.
        let _ = ctx.raft.pause_apply(group, true);
    }

    /// Records that a slice is spent, so that applying may fall behind.
    pub(in crate::shard) fn note_overrun(&mut self, ctx: &Context<impl Storage>, budget: &Budget) {
        if budget.slice.is_spent() {
            self.note_overload(ctx);
        }
    }

    pub(in crate::shard) fn note_overload(&mut self, ctx: &Context<impl Storage>) {
        self.overloaded_until = ctx.after_timeouts(1);
    }

    /// Whether applying has fallen behind within the last election timeout.
    #[inline]
    pub(in crate::shard) fn is_overloaded(&self, now: Tick) -> bool {
        now < self.overloaded_until
    }

    /// Whether a follower must refuse entries, because they arrive faster than it applies them.
    #[inline]
    pub(in crate::shard) fn is_apply_behind(
        &self,
        ctx: &Context<impl Storage>,
        disk: &DiskMachines,
        group: GroupId,
    ) -> bool {
        self.is_overloaded(ctx.now) && self.exceeds_unapplied_share(ctx, disk, group)
    }

    #[cold]
    fn exceeds_unapplied_share(
        &self,
        ctx: &Context<impl Storage>,
        disk: &DiskMachines,
        group: GroupId,
    ) -> bool {
        let share = match ctx.is_on_disk {
            true => disk.log_bytes_max(group),
            false => 2 * ctx.limits.wal_pending_bytes_max / self.parts.len().max(1),
        };
        let core = ctx.raft.replica(group).filter(|core| core.cached_log_bytes() > share);
        core.is_some_and(|core| {
            ctx.replicas.get(group).is_some_and(|replica| replica.applied.index < core.commit())
        })
    }

    /// Whether the state machine has applied `index`, and is not within an entry or a read.
    #[inline]
    pub(in crate::shard) fn is_readable_at(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        index: Index,
    ) -> bool {
        ctx.replicas.get(group).is_some_and(|replica| replica.applied.index >= index)
            && !self.contains(group)
    }
}

impl Part for Backlog {
    fn forget(&mut self, _: GroupId, _: bool) {
        self.clear_unused_queue();
    }
}

impl<S: Storage> Shard<S> {
    /// Whether [`Shard::run_backlog`] has work.
    pub(crate) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Works on the backlog for one slice. A [`Shard::turn`] must follow.
    pub(crate) fn run_backlog(&mut self, io: &mut impl Effects) {
        let begun = io.clock();
        self.ctx.metrics.backlog_slices.add(1);
        self.budget.read_reply_bytes = 0;
        self.budget.slice = self.ctx.limits.slice.start();
        while !self.budget.slice.is_spent() {
            let Some((group, parts)) = self.backlog.pop() else { break };
            if let Some(read) = self.backlog.suspended.remove(&group) {
                self.continue_read(group, read, io);
            }
            // Entries precede the other reads, which may be waiting for them.
            self.resume_entries(group, parts, io);
            self.resume_reads(group, io);
        }
        self.backlog.clear_unused_queue();
        self.backlog.note_overrun(&self.ctx, &self.budget);
        self.ctx.metrics.stages.apply.record(io.clock().saturating_sub(begun));
    }

    fn resume_entries(
        &mut self,
        group: GroupId,
        mut parts: VecDeque<Entries>,
        io: &mut impl Effects,
    ) {
        while let Some(part) = parts.pop_front() {
            let Some(applied) = self.ctx.replicas.get(group).map(|r| r.applied.index) else {
                return;
            };
            let done = part.partition_point(|entry| entry.id.index <= applied);
            match self.apply_part(group, part, done, io) {
                Progress::Complete => {}
                Progress::Stopped => return,
                Progress::Interrupted(part) => {
                    parts.push_front(part);
                    *self.backlog.enqueue(group) = parts;
                    return;
                }
            }
        }
        self.backlog.unfinished.remove(&group);
        let stays_paused =
            self.backlog.suspended.contains_key(&group) || self.disk.is_apply_paused(group);
        let _ = self.ctx.raft.pause_apply(group, stays_paused);
    }

    /// Runs the steps of a read until it is complete or the slice is spent.
    #[cold]
    pub(in crate::shard) fn continue_read(
        &mut self,
        group: GroupId,
        mut suspended: SuspendedRead,
        io: &mut impl Effects,
    ) {
        let SuspendedRead { read, progress, answer } = &mut suspended;
        let Some(replica) = self.ctx.replicas.get_mut(group) else {
            unreachable!("a replica finishes its suspended read before it stops");
        };
        if !matches!(self.budget.slice, Slice::Unlimited) && !self.backlog.admit_read(group) {
            // Nothing else of the group may run either.
            self.budget.slice = Slice::Spent;
        }
        let mut shared = None;
        while progress.is_suspended() && !self.budget.slice.is_spent() {
            let step = || replica.machine.read_step(&read.query, progress, answer);
            let Some(result) = self.ctx.panics.query(group, step) else {
                self.backlog.finish_read(group);
                // Its pipeline's later writes may have failed already, with an unknown outcome.
                let to = suspended.read.reply_to;
                let error = self.error_after_panic(group).unwrap_or(RequestError::LOST);
                return self.reply(to, Err(error), io);
            };
            shared = result;
            self.budget.slice.charge();
        }
        if progress.is_suspended() {
            self.backlog.enqueue(group);
            self.backlog.suspended.insert(group, suspended);
            let _ = self.ctx.raft.pause_apply(group, true);
            return;
        }
        self.backlog.finish_read(group);
        self.budget.read_reply_bytes += answer.len();
        self.ctx.metrics.reads.add(1);
        let answer = shared.unwrap_or_else(|| Bytes::from(suspended.answer));
        self.reply(suspended.read.reply_to, Ok(answer), io);
    }

    /// Runs the remaining steps of a group's suspended read, if any, whatever time they take.
    pub(super) fn finish_suspended_read(&mut self, group: GroupId, io: &mut impl Effects) {
        if let Some(read) = self.backlog.suspended.remove(&group) {
            let slice = std::mem::replace(&mut self.budget.slice, Slice::Unlimited);
            self.continue_read(group, read, io);
            self.budget.slice = slice;
        }
    }

    /// Drops the backlog of a replica that stops or installs a snapshot. Raft counts these entries
    /// as delivered, so it reports no outcome for their writes. Its delivery stays paused.
    pub(in crate::shard) fn drop_backlog(&mut self, group: GroupId, io: &mut impl Effects) {
        self.finish_suspended_read(group, io);
        self.backlog.unfinished.remove(&group);
        let parts = self.backlog.parts.remove(&group);
        for entry in parts.iter().flatten().flatten() {
            self.reply_uncertain(group, entry.id, io);
        }
    }

    /// Whether applying has fallen behind within the last election timeout.
    #[inline]
    pub(in crate::shard) fn is_overloaded(&self) -> bool {
        self.backlog.is_overloaded(self.ctx.now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspended_reads_continue_in_their_order_and_a_few_at_a_time() {
        let mut backlog = Backlog::default();
        let running = |backlog: &mut Backlog| {
            Vec::from_iter((1..=6).rev().filter(|group| backlog.admit_read(GroupId(*group))))
        };
        assert_eq!(running(&mut backlog), [6, 5, 4, 3]);
        // The next read of a group waits behind those of the others.
        backlog.finish_read(GroupId(6));
        assert_eq!(running(&mut backlog), [5, 4, 3, 2]);
    }
}
