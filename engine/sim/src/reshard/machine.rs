//! Wraps the state machine of the real server, and reports what it applies to the checkers.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use engine::{ApplyBatch, Entry, GroupId, LogId, Mailbox, Op, Replies, RestoreError, StateMachine};
use flaredb::kv::Kv;

use super::ownership::OwnershipCheck;
use crate::machine::{AppliedEntry, AppliedList};

/// Replicas compare their digests at the indexes that are a multiple of this.
const DIGEST_EVERY: u64 = 4;

pub(super) struct ObservedKv {
    group: GroupId,
    kv: Kv,
    applied: AppliedList,
    ownership: Rc<RefCell<OwnershipCheck>>,
    was_restored: bool,
}

impl super::Reshard {
    pub(crate) fn expect_short_slices(&self) {
        self.ownership.borrow_mut().has_short_slices = true;
    }
}

impl ObservedKv {
    pub(super) fn new(
        group: GroupId,
        kv: Kv,
        applied: AppliedList,
        ownership: Rc<RefCell<OwnershipCheck>>,
    ) -> Self {
        ownership.borrow_mut().created(group, &kv);
        Self { group, kv, applied, ownership, was_restored: false }
    }

    /// Applies entries as one batch and returns their replies.
    fn apply_entries(&mut self, entries: &[Entry]) -> Replies {
        let mut replies = Replies::default();
        self.kv.apply(&mut ApplyBatch::new(entries, &mut replies));
        for (place, entry) in entries.iter().enumerate() {
            self.report(entry, place + 1 == entries.len());
        }
        replies
    }

    /// Takes one short step of an entry. Returns its replies, and whether the entry is complete.
    fn apply_step(&mut self, entry: &Entry) -> (Replies, bool) {
        let mut replies = Replies::default();
        let mut batch = ApplyBatch::with_one_step(std::slice::from_ref(entry), &mut replies);
        flaredb::plant::set_short_steps(true);
        self.kv.apply(&mut batch);
        flaredb::plant::set_short_steps(false);
        let is_complete = batch.remaining() == 0;
        if is_complete {
            self.report(entry, true);
        }
        (replies, is_complete)
    }

    /// Reports an applied entry. `is_latest` means that the state includes no later one.
    fn report(&self, entry: &Entry, is_latest: bool) {
        let is_due = entry.id.index.0.is_multiple_of(DIGEST_EVERY) && is_latest;
        self.applied.borrow_mut().push(AppliedEntry {
            group: self.group,
            id: entry.id,
            data: crate::hash(&entry.data),
            digest: is_due.then(|| self.kv.digest()),
            changes: Vec::new(),
        });
    }
}

impl StateMachine for ObservedKv {
    /// The first replica to reach an entry applies it alone, so that the checker sees every state.
    /// The others keep the engine's batches. With short slices they also pause within entries, and
    /// must reach the digest of the first replica, which does not.
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        let has_short_slices = self.ownership.borrow().has_short_slices;
        let mut commands = Vec::from_iter(batch.upcoming()).into_iter();
        let mut replies = Vec::new().into_iter();
        let (mut deferred, mut completed) = (Vec::new(), Vec::new());
        while let Some((id, command, reply)) = batch.next_entry() {
            if replies.len() == 0 {
                let known = self.ownership.borrow().applied_from(self.group, id, commands.len());
                if has_short_slices && !known.is_empty() {
                    let (step, is_complete) = self.apply_step(&Entry::command(id, command.clone()));
                    deferred.extend_from_slice(step.deferred());
                    completed.extend_from_slice(step.completed());
                    if is_complete {
                        reply.extend_from_slice(step.reply(0));
                        commands.next();
                    } else {
                        self.ownership.borrow_mut().paused();
                        batch.repeat_entry();
                    }
                    continue;
                }
                let ids: &[LogId] = if known.is_empty() { &[id] } else { &known };
                let entries = ids.iter().zip(&mut commands);
                let entries =
                    Vec::from_iter(entries.map(|(id, data)| Entry::command(*id, data.clone())));
                let all = self.apply_entries(&entries);
                replies =
                    Vec::from_iter((0..entries.len()).map(|n| all.reply(n).to_vec())).into_iter();
                deferred.extend_from_slice(all.deferred());
                completed.extend_from_slice(all.completed());
                if known.is_empty() {
                    self.ownership.borrow_mut().applied(self.group, &entries[0], &self.kv);
                }
            }
            reply.extend(replies.next().unwrap_or_default());
        }
        deferred.into_iter().for_each(|entry| batch.defer(entry));
        completed.into_iter().for_each(|(entry, reply)| batch.complete(entry, reply));
    }

    fn defers_replies(&self) -> bool {
        self.kv.defers_replies()
    }

    fn admit(&self, op: &Op, unix_ms: u64) -> engine::Admission {
        self.kv.admit(op, unix_ms)
    }

    fn evaluate(&mut self, batch: &mut engine::EvaluationBatch<'_>) {
        self.kv.evaluate(batch);
    }

    fn proposed(&mut self, id: LogId, command: &Bytes) {
        self.kv.proposed(id, command);
    }

    fn timer_command(&self) -> Option<Bytes> {
        self.kv.timer_command()
    }

    fn next_deadline(&self) -> Option<u64> {
        self.kv.next_deadline()
    }

    fn deadline_command(&self, unix_ms: u64) -> Option<Bytes> {
        self.kv.deadline_command(unix_ms)
    }

    fn command_version(&self, command: &[u8]) -> u8 {
        self.kv.command_version(command)
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        self.kv.read(query, reply);
    }

    fn read_step(
        &mut self,
        query: &[u8],
        progress: &mut engine::ReadProgress,
        reply: &mut Vec<u8>,
    ) -> Option<Bytes> {
        self.kv.read_step(query, progress, reply)
    }

    fn read_shared(&mut self, query: &[u8], reply: &mut Vec<u8>) -> Option<Bytes> {
        self.kv.read_shared(query, reply)
    }

    fn prefetch_reads(&self, queries: &mut dyn Iterator<Item = &[u8]>) {
        self.kv.prefetch_reads(queries);
    }

    fn allows_local_read(&self, query: &[u8]) -> bool {
        self.kv.allows_local_read(query)
    }

    fn command_footprint(&self, command: &[u8], footprint: &mut engine::Footprint) {
        self.kv.command_footprint(command, footprint);
    }

    fn query_footprint(&self, query: &[u8], footprint: &mut engine::Footprint) {
        self.kv.query_footprint(query, footprint);
    }

    fn is_final(&self, answer: &[u8]) -> bool {
        self.kv.is_final(answer)
    }

    fn digest(&self) -> u64 {
        self.kv.digest()
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        self.kv.mailbox()
    }

    fn staging(&self) -> Option<&engine::Staging> {
        self.kv.staging()
    }

    fn is_settled(&self) -> bool {
        self.kv.is_settled() || self.ownership.borrow().cuts.accepts_unsettled()
    }

    fn restamp(&self, op: Op, unix_ms: u64) -> Op {
        if self.ownership.borrow().locks.keeps_stamps() { op } else { self.kv.restamp(op, unix_ms) }
    }

    fn begin_snapshot(&mut self) -> bool {
        self.kv.begin_snapshot()
    }

    fn snapshot_chunk(&mut self, bytes: usize, piece: &mut Vec<u8>) -> bool {
        // Small chunks let entries be applied between them.
        self.kv.snapshot_chunk(bytes.min(1024), piece)
    }

    fn restore_chunk(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        self.was_restored = true;
        self.kv.restore_chunk(piece)
    }

    fn installed(&mut self) {
        self.kv.installed();
        if self.was_restored {
            self.ownership.borrow_mut().restored(&self.kv);
        }
    }

    fn free_garbage(&mut self) -> bool {
        self.kv.free_garbage()
    }

    fn drop_step(&mut self) -> bool {
        self.kv.drop_step()
    }
}
