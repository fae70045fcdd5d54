//! Applying committed entries, in batches per group, and answering who waited for them.

use std::time::Duration;

use bytes::Bytes;
use multi_raft::MultiReady;
use raft_core::{Applied, Entry, EntryKind, GroupId, LogId, Storage};

use super::persist::weight;
use super::replica::Replica;
use super::{Effects, Shard};
use crate::api::state_machine::ApplyBatch;

/// A write that is timed for longer was lost on the way.
const TIMED_MAX: Duration = Duration::from_secs(10);

impl<S: Storage> Shard<S> {
    /// [`Shard::apply`], and how long that took.
    pub(super) fn apply_timed(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
        if ready.committed_entries.is_empty() {
            return;
        }
        let begun = io.clock();
        self.apply(ready, io);
        self.metrics.stages.apply.record(io.clock().saturating_sub(begun));
    }

    /// A write was proposed: the time until it is committed is taken, one at a time.
    pub(super) fn time_commit(&mut self, group: GroupId, id: LogId, io: &mut impl Effects) {
        if self.timed.is_none() {
            self.timed = Some((group, id, io.clock()));
        }
    }

    /// A group's entries up to this one are committed.
    fn note_commit(&mut self, group: GroupId, last: LogId, io: &mut impl Effects) {
        let Some((of, id, since)) = self.timed else { return };
        let took = io.clock().saturating_sub(since);
        if of == group && id.index <= last.index {
            self.metrics.stages.commit.record(took);
            self.timed = None;
        } else if took > TIMED_MAX {
            self.timed = None;
        }
    }

    /// Applies all committed entries of a poll: they come in parts, those of a group together.
    fn apply(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
        let mut committed = ready.committed_entries.drain(..).peekable();
        while let Some((group, part)) = committed.next() {
            let (known, unknown) = part.split_at(self.supported_prefix(group, &part));
            let unknown = unknown.first().map(|entry| entry.id);
            if let Some(last) = known.last().map(|entry| entry.id) {
                self.note_commit(group, last, io);
                self.apply_part(group, known, io);
                let bytes = weight(known) as u64;
                // What nobody looks at any more the group's log may use again.
                drop(part);
                self.finish_part(group, last, bytes, io);
            }
            if let Some(next) = unknown {
                self.stop_outdated(group, next, io);
                while committed.next_if(|(g, _)| *g == group).is_some() {}
            }
        }
    }

    fn apply_part(&mut self, group: GroupId, entries: &[Entry], io: &mut impl Effects) {
        for run in entries.chunk_by(|a, b| a.kind == EntryKind::Normal && b.kind == a.kind) {
            let Entry { id, kind, .. } = run[0];
            match kind {
                EntryKind::Normal => self.apply_commands(group, run, io),
                // It concerns the replica alone.
                EntryKind::NoOp => {}
                EntryKind::ConfChange => {
                    self.announce_leader(group, None);
                    if let Some(to) = self.claim(group, id, io) {
                        self.reply(to, Ok(Bytes::from(id.index.to_string())), io);
                    }
                }
            }
        }
    }

    /// Everything up to `last` is applied, which took so many more bytes of the log.
    fn finish_part(&mut self, group: GroupId, last: LogId, bytes: u64, io: &mut impl Effects) {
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

    /// Applies commands to one group. Reads have their turn in between, where they stood when they
    /// came.
    fn apply_commands(&mut self, group: GroupId, mut rest: &[Entry], io: &mut impl Effects) {
        let mut replies = std::mem::take(&mut self.replies);
        self.metrics.entries_applied.add(rest.len() as u64);
        while let Some(next) = rest.first().map(|entry| entry.id) {
            let before_reads = self.entries_before_reads(group, rest);
            if before_reads == 0 {
                self.serve_reads(group, next.index.prev(), Some(next), io);
                continue;
            }
            let Some(replica) = self.replica(group) else { break };
            let mut batch = ApplyBatch::new(&rest[..before_reads], &mut replies);
            replica.machine.apply(&mut batch);
            let (now, later) = rest.split_at(batch.taken().max(1));
            rest = later;
            if replica.writes.is_empty() {
                continue;
            }
            // Most writes are told the same as the one before: they share it.
            let mut reply = Bytes::new();
            for (place, entry) in now.iter().enumerate() {
                if let Some(reply_to) = self.claim(group, entry.id, io) {
                    if reply != replies.reply(place) {
                        reply = Bytes::copy_from_slice(replies.reply(place));
                    }
                    let is_repeated = reply == replies.reply(place + 1);
                    let own = if is_repeated { reply.clone() } else { std::mem::take(&mut reply) };
                    self.reply(reply_to, Ok(own), io);
                }
            }
        }
        self.replies = replies;
    }
}
