//! The committed entries and confirmed reads that did not fit into the slice of their poll.
//!
//! Their groups take turns, one slice at a time, between the turns of the shard. Raft delivers no
//! more entries of a group until it has applied those that wait here. See decision 0142.

use std::collections::{BTreeMap, VecDeque};

use raft_core::{Entries, GroupId, Storage};

use super::apply::Progress;
use super::{Effects, Shard};

/// Empty while all work fits into its slice.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The groups in the order of their turns. Those that are not in `parts` are skipped.
    queue: VecDeque<GroupId>,
    /// The first part may be partly applied. A group without parts has only reads to serve.
    parts: BTreeMap<GroupId, VecDeque<Entries>>,
}

impl Backlog {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    #[inline]
    pub(super) fn contains(&self, group: GroupId) -> bool {
        !self.is_empty() && self.parts.contains_key(&group)
    }

    /// Gives a group a turn, unless it has one. Returns its waiting parts.
    #[cold]
    pub(super) fn enqueue(&mut self, group: GroupId) -> &mut VecDeque<Entries> {
        self.parts.entry(group).or_insert_with(|| {
            self.queue.push_back(group);
            VecDeque::new()
        })
    }

    fn pop(&mut self) -> Option<(GroupId, VecDeque<Entries>)> {
        std::iter::from_fn(|| self.queue.pop_front()).find_map(|id| self.parts.remove_entry(&id))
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
        self.metrics.stalls().backlog_slices.add(1);
        self.answer_bytes = 0;
        self.slice = self.limits.slice.start();
        while !self.slice.is_spent() {
            let Some((group, parts)) = self.backlog.pop() else { break };
            // Entries come first, because reads may be waiting for them.
            self.resume_entries(group, parts, io);
            self.resume_reads(group, io);
        }
        self.metrics.stages.apply.record(io.clock().saturating_sub(begun));
    }

    /// Keeps a part, of which a prefix may be applied, for the group's next turn.
    #[cold]
    pub(super) fn postpone_entries(&mut self, group: GroupId, part: Entries) {
        self.backlog.enqueue(group).push_back(part);
        // Fails only if the group has been removed since.
        let _ = self.raft.pause_apply(group, true);
    }

    fn resume_entries(
        &mut self,
        group: GroupId,
        mut parts: VecDeque<Entries>,
        io: &mut impl Effects,
    ) {
        while let Some(part) = parts.pop_front() {
            let Some(applied) = self.replica(group).map(|r| r.applied.index) else { return };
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
        let _ = self.raft.pause_apply(group, false);
    }

    /// Drops the backlog of a replica that stops or installs a snapshot. Raft counts these entries
    /// as delivered, so it reports no outcome for their writes.
    pub(super) fn drop_backlog(&mut self, group: GroupId, io: &mut impl Effects) {
        let Some(parts) = self.backlog.parts.remove(&group) else { return };
        for entry in parts.iter().flatten() {
            self.reply_uncertain(group, entry.id, io);
        }
        let _ = self.raft.pause_apply(group, false);
    }

    /// Whether a follower must refuse entries, because it applies them more slowly than they arrive.
    pub(super) fn is_apply_behind(&self, group: GroupId) -> bool {
        let bytes_max = 2 * self.limits.log_fill_bytes_max;
        self.backlog.contains(group)
            && self.raft.replica(group).is_some_and(|core| core.cached_log_bytes() > bytes_max)
    }
}
