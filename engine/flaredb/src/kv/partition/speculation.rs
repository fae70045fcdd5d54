//! Lets a replica change a partition speculatively and restore it.
//!
//! A table saves each record before its first change. Rolling back goes through the functions that
//! maintain the indexes, so only the counters need to be saved besides. A snapshot in progress is
//! unaffected, because it copies a record before the first change and ignores it afterwards.

use super::Partition;
use super::apply::UNKNOWN_ENTRY;
use super::request::Mutation;
use super::tracker::Tracker;
use crate::kv::format::Write;
use crate::kv::format::answer::error;
use crate::kv::storage::time::GroupClock;

/// The state of a partition that is not in its tables.
#[derive(Debug)]
pub(in crate::kv) struct Savepoint {
    clock: GroupClock,
    hash_numbers: Vec<u64>,
    expired: u64,
    unowned: usize,
    had_collections: bool,
    event_position: usize,
    /// A handoff must not see speculative changes.
    tracker: Option<Box<Tracker>>,
}

impl Partition {
    /// Starts journaling. Until the rollback, only keys of owned slots may be written, and neither
    /// sessions nor the partition as a whole.
    pub(in crate::kv) fn begin_speculation(&mut self) -> Savepoint {
        self.is_speculating = true;
        self.table.begin_journal();
        self.fields.table.begin_journal();
        self.watches.begin_journal();
        Savepoint {
            clock: self.clock,
            hash_numbers: self.fields.numbers(),
            expired: self.expired,
            unowned: self.unowned,
            had_collections: self.had_collections,
            event_position: self.event_position(),
            tracker: self.descriptor.tracker.take(),
        }
    }

    /// Applies an encoded write to keys. Only the steps of a transaction collect garbage.
    pub(in crate::kv) fn write_speculatively(&mut self, entry: &[u8], reply: &mut Vec<u8>) {
        match Mutation::decode(entry) {
            Some((_, Mutation::Write(Write::Clear | Write::Once { .. } | Write::Forget(_))))
            | Some((_, Mutation::Checked(..)))
            | None => error(reply, UNKNOWN_ENTRY),
            Some((_, mutation)) => self.mutate(mutation, reply),
        }
    }

    /// Stops journaling and keeps the changes. The partition must not have had a handoff.
    pub(in crate::kv) fn keep_speculation(&mut self) {
        self.table.end_journal();
        self.fields.table.end_journal();
        self.watches.end_journal();
        self.is_speculating = false;
    }

    pub(in crate::kv) fn is_speculating(&self) -> bool {
        self.is_speculating
    }

    /// Restores the state of `savepoint`.
    pub(in crate::kv) fn roll_back(&mut self, savepoint: Savepoint) {
        let (keys, edits) = self.table.end_journal().into_parts();
        let (fields, _) = self.fields.table.end_journal().into_parts();
        for (name, original) in fields {
            self.fields.remove_by_name(&name);
            if let Some(record) = original {
                assert!(self.fields.restore(record), "the journal holds a valid field");
            }
        }
        // A renamed hash must leave its new key before it returns to the old one.
        for key in keys.keys() {
            self.detach(self.table.place(key), key);
        }
        for record in keys.into_values().flatten() {
            self.add(self.table.place(record.key()), record);
        }
        for (key, edits) in edits {
            edits.into_iter().rev().for_each(|undo| self.undo_edit(&key, undo));
        }
        let ended = self.watches.end_journal();
        self.watches.extend(ended);
        self.fields.resume(savepoint.hash_numbers.into_iter());
        (self.clock, self.expired) = (savepoint.clock, savepoint.expired);
        self.unowned = savepoint.unowned;
        self.had_collections = savepoint.had_collections;
        self.discard_events(savepoint.event_position);
        self.descriptor.tracker = savepoint.tracker;
        self.is_speculating = false;
    }
}
