//! Applies committed entries in per-group batches and replies to their callers.

use bytes::Bytes;
use multi_raft::MultiReady;
use raft_core::{Applied, Entries, Entry, EntryKind, GroupId, LogId, Storage, Term};

use crate::api::apply_batch::{ApplyBatch, Replies};
use crate::api::reply::{ReplyTo, copy_reply};
use crate::api::slice::Slice;
use crate::shard::replicas::prefetch::APPLY_BATCH;
use crate::shard::replication::persist::{part_weight, weight};
use crate::shard::writes::outcomes::change_outcome;
use crate::shard::{Context, Effects, Shard};
use crate::telemetry::events::NodeEvent;

/// How far a part of the committed entries was applied.
pub(in crate::shard) enum Progress {
    Complete,
    /// The slice is spent, and this part has entries left.
    Interrupted(Entries),
    /// The replica has stopped at a command that it does not support.
    Stopped,
}

impl<S: Storage> Shard<S> {
    /// Runs [`Shard::apply`] and records its duration.
    pub(in crate::shard) fn apply_timed(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
        if ready.committed_entries.is_empty() {
            return;
        }
        let begun = io.clock();
        self.commit_latency.abandon_old(begun);
        self.apply(ready, io);
        self.ctx.metrics.stages.apply.record(io.clock().saturating_sub(begun));
    }

    /// Applies the committed entries of a poll. They come in parts, and a group's parts are
    /// adjacent.
    #[inline(never)]
    fn apply(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
        let mut committed = ready.committed_entries.drain(..);
        for taken in 0.. {
            if taken % APPLY_BATCH == 0 {
                let upcoming = committed.as_slice();
                self.ctx.prefetch_apply(&upcoming[..upcoming.len().min(APPLY_BATCH)]);
            }
            let Some((group, part)) = committed.next() else { break };
            match self.apply_part(group, part, 0, io) {
                Progress::Complete => {}
                Progress::Interrupted(part) => {
                    self.backlog.postpone_entries(&mut self.ctx, group, part)
                }
                Progress::Stopped => {
                    let parts = committed.as_slice().iter().take_while(|(g, _)| *g == group);
                    let parts = parts.count();
                    committed.by_ref().take(parts).for_each(drop);
                }
            }
        }
    }

    /// Applies the entries of `part` after the first `done`, until the slice is spent.
    #[inline(always)]
    pub(super) fn apply_part(
        &mut self,
        group: GroupId,
        part: Entries,
        done: usize,
        io: &mut impl Effects,
    ) -> Progress {
        if self.budget.slice.is_spent() {
            return Progress::Interrupted(part);
        }
        let rest = &part[done..];
        let (known, unknown) = rest.split_at(self.ctx.supported_prefix(group, rest));
        let unknown = unknown.first().map(|entry| entry.id);
        let applied = &known[..self.apply_entries(group, known, io)];
        let last = applied.last().map(|entry| entry.id);
        let bytes = if applied.len() == part.len() { part_weight(&part) } else { weight(applied) };
        // Releasing the entries lets the group's log reuse their memory.
        let left = (applied.len() < known.len()).then_some(part);
        if let Some(last) = last {
            self.finish_part(group, last, bytes as u64, io);
        }
        match (left, unknown) {
            (Some(part), _) => Progress::Interrupted(part),
            (None, None) => Progress::Complete,
            (None, Some(next)) => {
                self.stop_outdated(group, next, io);
                Progress::Stopped
            }
        }
    }

    /// Returns how many entries were applied before the slice was spent.
    #[inline(always)]
    fn apply_entries(&mut self, group: GroupId, entries: &[Entry], io: &mut impl Effects) -> usize {
        if let Some(last) = entries.last() {
            self.commit_latency.note_commit(&self.ctx.metrics, group, last.id, io);
        }
        if entries.iter().all(|entry| entry.kind == EntryKind::Normal) {
            return entries.len() - self.apply_commands(group, entries, io);
        }
        self.apply_mixed(group, entries, io)
    }

    /// Like [`Shard::apply_entries`], for entries that are not all commands.
    #[cold]
    fn apply_mixed(&mut self, group: GroupId, entries: &[Entry], io: &mut impl Effects) -> usize {
        let mut applied = 0;
        for run in entries.chunk_by(|a, b| a.kind == EntryKind::Normal && b.kind == a.kind) {
            let Entry { id, kind, .. } = run[0];
            match kind {
                EntryKind::Normal => {
                    let left = self.apply_commands(group, run, io);
                    if left > 0 {
                        return applied + run.len() - left;
                    }
                }
                // No-op entries do not reach the state machine.
                EntryKind::NoOp => {}
                EntryKind::ConfChange => {
                    self.membership.announce_leader(&self.ctx, group, None);
                    if let Some(to) = self.claim(group, id, io) {
                        self.reply(to, change_outcome(id), io);
                    }
                }
            }
            applied += run.len();
        }
        applied
    }

    /// Records that `bytes` more bytes of log, up to `last`, are applied.
    #[inline(always)]
    fn finish_part(&mut self, group: GroupId, last: LogId, bytes: u64, io: &mut impl Effects) {
        let Some(replica) = self.ctx.replicas.get(group) else { return };
        let is_leading = replica.leading;
        // For a leader that has applied no entry of its term: whether it held requests back.
        let new_leader = (is_leading && replica.applied.term < replica.newest.term)
            .then(|| replica.is_catching_up());
        let has_reads = !replica.reads_asked.is_empty();
        if replica.writes.front().is_some_and(|write| write.id.index <= last.index) {
            // Writes still pending at or below this index were replaced, for example by a no-op.
            let claimed = self.claim(group, last, io);
            debug_assert!(claimed.is_none(), "an applied entry was claimed twice");
        }
        self.snapshots.note_applied(
            &mut self.ctx,
            &mut self.cuts,
            &mut self.replays,
            group,
            last,
            bytes,
        );
        self.budget.short_turn_bytes += bytes as usize;
        if is_leading {
            self.schedule_own_commands(group);
        }
        if has_reads {
            self.serve_reads(group, last.index, None, io);
        }
        if self.ctx.raft.applied(group, Applied(last.index)).is_err() {
            tracing::error!(%group, "applied entries of an unknown group");
        }
        if let Some(was_catching_up) = new_leader {
            self.advance_new_leader(group, was_catching_up, io);
        }
    }

    #[cold]
    fn advance_new_leader(&mut self, group: GroupId, was_catching_up: bool, io: &mut impl Effects) {
        let Some(replica) = self.ctx.replicas.get(group) else { return };
        let (term, is_catching_up) = (replica.newest.term, replica.is_catching_up());
        match replica.is_established() {
            true if self.ctx.is_on_disk => self.disk.queue_barrier(group, term),
            true => self.ctx.publish_ready(group, term),
            false => {}
        }
        if was_catching_up && !is_catching_up {
            self.unpark(group, io);
        }
    }

    /// Applies commands to one group, and serves pending reads at their positions in between.
    /// Returns how many commands are left when the slice is spent.
    #[inline(always)]
    fn apply_commands(
        &mut self,
        group: GroupId,
        mut rest: &[Entry],
        io: &mut impl Effects,
    ) -> usize {
        while !rest.is_empty() && !self.budget.slice.is_spent() {
            let Some(mut replica) = self.ctx.replicas.get_mut(group) else { return 0 };
            let mut count = rest.len();
            if self.pipelines.has_held()
                || self.digests.has_requests()
                || !replica.reads_asked.is_empty()
            {
                count = self.serve_reads_before(group, rest, io);
                match self.ctx.replicas.get_mut(group) {
                    Some(again) if count > 0 => replica = again,
                    _ => continue,
                }
            }
            if self.ctx.is_on_disk && !self.ctx.panics.contains(group) {
                self.queue_entries(group, &rest[..count], io);
                rest = &rest[count..];
                continue;
            }
            let mut batch =
                ApplyBatch::within(self.budget.slice, &rest[..count], &mut self.replies);
            let Some((has_garbage, can_split)) = self.ctx.panics.guard(group, || {
                replica.machine.apply(&mut batch);
                (replica.machine.free_garbage(), replica.machine.splits().is_some())
            }) else {
                // The group's entries wait in the backlog until the replica stops.
                self.budget.slice = Slice::Spent;
                break;
            };
            if has_garbage {
                self.garbage.insert(group);
            }
            let applied;
            (applied, rest) = rest.split_at(batch.taken());
            self.budget.slice = batch.slice();
            if let Some(entry) = batch.unfinished() {
                self.backlog.note_unfinished(group, entry.index);
            }
            self.ctx.metrics.entries_applied.add(applied.len() as u64);
            if !replica.writes.is_empty() {
                self.reply_to_applied(group, applied, io);
            } else if self.replies.has_deferrals() {
                self.reply_to_applied(group, &[], io);
            }
            if can_split {
                self.notice_splits(group);
            }
        }
        rest.len()
    }

    /// Serves the reads and the digest that precede `entries`. Returns how many entries precede
    /// the next one.
    #[inline(never)]
    fn serve_reads_before(
        &mut self,
        group: GroupId,
        mut entries: &[Entry],
        io: &mut impl Effects,
    ) -> usize {
        let next = entries[0].id;
        if self.digests.has_requests() {
            entries = &entries[..self.digests.entries_before_digest(
                &self.ctx,
                &self.backlog,
                &mut self.disk,
                group,
                entries,
            )];
        }
        for read in self.pipelines.take_held(group, next) {
            self.serve_read(group, read, false, io);
            self.finish_suspended_read(group, io);
        }
        let before_held = self.pipelines.entries_before_held(group, entries);
        let before_reads = self.ctx.entries_before_reads(group, &entries[..before_held]);
        if before_reads == 0 {
            self.serve_reads(group, next.index.prev(), Some(next), io);
        }
        before_reads
    }

    /// Delivers the replies of the last batch, which has applied these entries.
    #[inline(never)]
    fn reply_to_applied(&mut self, group: GroupId, entries: &[Entry], io: &mut impl Effects) {
        if let ([only], false) = (entries, self.replies.has_deferrals()) {
            let Some(to) = self.claim(group, only.id, io) else { return };
            return self.reply(to, Ok(copy_reply(self.replies.reply(0))), io);
        }
        let replies = std::mem::take(&mut self.replies);
        self.deliver_replies(group, entries, &replies, io, |shard, id, io| {
            shard.claim(group, id, io)
        });
        self.replies = replies;
    }

    /// Delivers the replies to applied entries. `claim` returns the caller of an entry.
    #[inline(always)]
    pub(in crate::shard) fn deliver_replies<E: Effects>(
        &mut self,
        group: GroupId,
        entries: &[Entry],
        replies: &Replies,
        io: &mut E,
        claim: impl Fn(&mut Self, LogId, &mut E) -> Option<ReplyTo>,
    ) {
        // Consecutive writes usually have equal replies, which share one allocation.
        let mut shared: Option<Bytes> = None;
        for (place, entry) in entries.iter().enumerate() {
            let equal = shared.take();
            let Some(reply_to) = claim(self, entry.id, io) else { continue };
            if replies.deferred().binary_search(&entry.id).is_ok() {
                self.deferred.defer(&self.ctx, group, entry.id, reply_to);
                continue;
            }
            let bytes = replies.reply(place);
            let reply = equal.unwrap_or_else(|| copy_reply(bytes));
            // Empty slices dangle, and on some CPUs `memcmp` then takes hundreds of cycles.
            let is_equal = |next: &[u8]| !bytes.is_empty() && bytes == next;
            if place + 1 < entries.len() && is_equal(replies.reply(place + 1)) {
                shared = Some(reply.clone());
            }
            self.reply(reply_to, Ok(reply), io);
        }
        if replies.has_deferrals() {
            self.complete_deferred(group, replies, io);
        }
    }
}

impl<S: Storage> Context<S> {
    /// Announces that the state machine has applied all entries before `term`, if this replica
    /// still leads in it.
    pub(in crate::shard) fn publish_ready(&self, group: GroupId, term: Term) {
        if self.replicas.get(group).is_some_and(|it| it.leading && it.newest.term == term) {
            self.view.events().publish_to_streams(NodeEvent::LeaderReady { group, term });
        }
    }
}
