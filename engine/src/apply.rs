//! Applying committed entries, in batches per group, and answering who waited for them.

use std::time::Duration;

use bytes::Bytes;
use multi_raft::MultiReady;
use raft_core::{Applied, EntryKind, GroupId, LogId, Storage};

use crate::persist::ENTRY_OVERHEAD;
use crate::shard::{Outlet, Replica, Shard};
use crate::state_machine::ApplyBatch;

/// A write that is timed for longer was lost on the way.
const TIMED_MAX: Duration = Duration::from_secs(10);

impl<S: Storage> Shard<S> {
    /// [`Shard::apply`], and how long that took.
    pub(crate) fn apply_timed(&mut self, ready: &mut MultiReady, io: &mut impl Outlet) {
        if ready.committed_entries.is_empty() {
            return;
        }
        let begun = io.clock();
        self.apply(ready, io);
        self.metrics.stages.apply.record(io.clock().saturating_sub(begun));
    }

    /// A write was proposed: the time until it is committed is taken, one at a time.
    pub(crate) fn time_commit(&mut self, group: GroupId, id: LogId, io: &mut impl Outlet) {
        if self.timed.is_none() {
            self.timed = Some((group, id, io.clock()));
        }
    }

    /// A group's entries up to this one are committed.
    fn note_commit(&mut self, group: GroupId, last: LogId, io: &mut impl Outlet) {
        let Some((of, id, since)) = self.timed else { return };
        let took = io.clock().saturating_sub(since);
        if of == group && id.index <= last.index {
            self.metrics.stages.commit.record(took);
            self.timed = None;
        } else if took > TIMED_MAX {
            self.timed = None;
        }
    }

    /// Applies all committed entries of a poll: they come in runs, one per group.
    fn apply(&mut self, ready: &mut MultiReady, io: &mut impl Outlet) {
        let mut committed = ready.committed_entries.drain(..).peekable();
        while let Some((group, entry)) = committed.peek() {
            let group = *group;
            if !self.understands(group, entry) {
                self.stop_outgrown(group, entry.id, io);
                while committed.next_if(|(g, _)| *g == group).is_some() {}
                continue;
            }
            // The first was just looked at.
            let (mut last, mut is_known) = (LogId::default(), true);
            self.apply_scratch.clear();
            let mut bytes = 0;
            while let Some((_, entry)) = committed.next_if(|(g, entry)| {
                *g == group && (std::mem::take(&mut is_known) || self.understands(group, entry))
            }) {
                last = entry.id;
                bytes += (entry.data.len() + ENTRY_OVERHEAD) as u64;
                match entry.kind {
                    EntryKind::Normal => self.apply_scratch.push((entry.id, entry.data)),
                    // It concerns the replica alone.
                    EntryKind::NoOp => {}
                    EntryKind::ConfChange => {
                        // What was proposed before it is answered before it.
                        self.apply_run(group, io);
                        self.apply_scratch.clear();
                        self.tell_of(group, None);
                        if let Some(to) = self.claim(group, last, io) {
                            let index = Bytes::from(last.index.to_string());
                            self.answer(to, Ok(index), io);
                        }
                    }
                }
            }
            self.note_commit(group, last, io);
            self.apply_run(group, io);
            // Whoever still waits for a place up to here lost it, to an empty entry for instance.
            let claimed = self.claim(group, last, io);
            debug_assert!(claimed.is_none(), "an applied entry was claimed twice");
            let is_replaying = |replica: &mut Replica| replica.is_replaying();
            let was_replaying = self.replica(group).is_some_and(is_replaying);
            self.note_applied(group, last, bytes);
            self.serve_reads(group, last.index, None, io);
            if self.raft.applied(group, Applied(last.index)).is_err() {
                tracing::error!(%group, "applied entries of a group that is not here");
            }
            if was_replaying && !self.replica(group).is_some_and(is_replaying) {
                self.unpark(group, io);
            }
        }
    }

    /// Applies the entries in the scratch list to one group. Reads have their turn in between,
    /// where they stood when they came.
    fn apply_run(&mut self, group: GroupId, io: &mut impl Outlet) {
        let entries = std::mem::take(&mut self.apply_scratch);
        let mut replies = std::mem::take(&mut self.replies);
        self.metrics.entries_applied.add(entries.len() as u64);
        let mut rest = &entries[..];
        while let Some((next, _)) = rest.first() {
            let before_reads = self.entries_before_reads(group, rest);
            if before_reads == 0 {
                self.serve_reads(group, next.index.prev(), Some(*next), io);
                continue;
            }
            let Some(replica) = self.replica(group) else { break };
            let mut batch = ApplyBatch::new(&rest[..before_reads], &mut replies);
            replica.machine.apply(&mut batch);
            let (now, later) = rest.split_at(batch.taken().max(1));
            rest = later;
            for (place, (id, _)) in now.iter().enumerate() {
                if let Some(reply_to) = self.claim(group, *id, io) {
                    self.answer(reply_to, Ok(Bytes::copy_from_slice(replies.reply(place))), io);
                }
            }
        }
        self.replies = replies;
        self.apply_scratch = entries;
    }
}
