//! Applies a transaction: several steps in one entry, so no reader sees a partial result.

use bytes::Bytes;

use super::apply::UNKNOWN_ENTRY;
use super::read::{ANSWER_BYTES_MAX, TOO_LONG};
use super::request::Mutation;
use super::{EXPIRED_PER_ENTRY, Partition, sessions};
use crate::kv::format::answer::{Answer, ArrayWriter, changed, error, is_error, status, written};
use crate::kv::format::entry::{Step, UNSTAGED_BYTES_MAX};
use crate::kv::format::hash::hash;
use crate::kv::format::record::{Head, Record};
use crate::kv::format::{List, Query, Write};

/// The memory that a transaction may add before its further writes are refused. A few bytes of a
/// command can copy or extend a long value.
pub(in crate::kv) const GROWTH_MAX: usize = 64 << 20;
/// The growth limit for a transaction that is larger than the entries before command version 14.
const LARGE_GROWTH_MAX: usize = 512 << 20;

/// Returns the limit that applies to steps of this size.
pub(in crate::kv) fn growth_max(step_bytes: usize) -> usize {
    if step_bytes > UNSTAGED_BYTES_MAX { LARGE_GROWTH_MAX } else { GROWTH_MAX }
}

/// Reads stop once the replies reach this size, which is also the limit for a session's cached
/// reply. Every replica builds the replies in sequence, but only the leader has a client for them.
const READ_BYTES_MAX: usize = sessions::ANSWER_BYTES_MAX;

// Sessions cache these replies, so the texts are replicated state and must not change.
const TOO_MUCH: &str = "ERR the reply would be longer than 4 MiB with those before it in the \
                        transaction; ask for less at once";
pub(in crate::kv) const TOO_LARGE: &str =
    "ERR the step was not taken: the transaction needs more than 64 MiB";
const BUSY_KEY: &str = "BUSYKEY Target key name already exists.";
pub(in crate::kv) const TAKEN: &str =
    "ERR the step was taken, but all replies together would be too long";

impl Partition {
    /// Takes all steps unless a watched key has changed. Every step has an answer of its own; one
    /// that fails does not undo the others.
    pub(in crate::kv) fn transaction(
        &mut self,
        watched: List<'_>,
        steps: List<'_>,
        reply: &mut Vec<u8>,
    ) {
        if self.has_changed(watched) {
            return changed(reply);
        }
        let bytes_max = self.bytes() + growth_max(steps.bytes());
        let mut answers = ArrayWriter::answers(reply);
        // Reads stop once the limit is exceeded, because every replica would have to run them.
        let (mut answer, mut too_much) = (Vec::new(), false);
        let mut scanned = 0;
        for step in steps.iter() {
            answer.clear();
            if too_much && !is_write(step) {
                error(&mut answer, TOO_MUCH);
            } else if self.bytes() > bytes_max && is_write(step) {
                error(&mut answer, TOO_LARGE);
            } else {
                scanned += self.fields_scanned(step).unwrap_or(0);
                self.step(step, &mut answer);
                too_much |= is_error(&answer, TOO_LONG);
            }
            if answers.bytes() + answer.len() > 2 * ANSWER_BYTES_MAX {
                answer.clear();
                error(&mut answer, TAKEN);
            }
            answers.item(Some(&answer));
            too_much |= answers.bytes() + scanned > READ_BYTES_MAX;
        }
    }

    /// Whether a key has another version than the one that follows it in the list.
    pub(super) fn has_changed(&mut self, watched: List<'_>) -> bool {
        watched.pairs().any(|(key, version)| {
            let found = self.lookup(key);
            !is_same_version(version, self.version_of(key, self.record(found), self.clock.now))
        })
    }

    /// The number of fields that a step may scan if it reads a hash with expired fields. Those
    /// appear in no reply but take time, so each counts as one byte of a reply.
    pub(in crate::kv) fn fields_scanned(&self, step: &[u8]) -> Option<usize> {
        let Step::Read(query) = Step::decode(step)? else { return None };
        self.fields_scanned_by(query)
    }

    pub(in crate::kv) fn fields_scanned_by(&self, query: &[u8]) -> Option<usize> {
        let (Query::HashAll { key, .. } | Query::HashRandom { key, .. } | Query::Dump(key)) =
            Query::decode(query)?.1
        else {
            return None;
        };
        let head = self.table.find(self.table.place(key), key)?.head()?;
        self.fields.ttl_index.expires(head.hash, 0, self.clock.now).then_some(head.fields as usize)
    }

    /// Bytes of all records: the same on every replica.
    pub(in crate::kv) fn bytes(&self) -> usize {
        self.record_bytes + self.fields.bytes()
    }

    /// Returns the version of a key at the group clock.
    pub(in crate::kv) fn version(&self, key: &[u8]) -> [u8; 8] {
        self.version_of(key, self.live_record(key), self.clock.now)
    }

    /// Returns a fingerprint of a key's value, deadline and [registration](super::watches). The
    /// lowest bit is set if the key exists. That of a hash changes when a field expires, but not
    /// when the expired field is removed.
    pub(in crate::kv) fn version_of(
        &self,
        key: &[u8],
        record: Option<&Record>,
        clock: u64,
    ) -> [u8; 8] {
        let seen = |record: &Record| match record.head().filter(|head| head.has_ttl) {
            None => self.fingerprints.of(record),
            Some(head) => {
                let mut record = record.clone();
                record.set_head(Head { fields: 0, ..head });
                let next = self.fields.ttl_index.next_expiry(head.hash, clock);
                hash(next.unwrap_or(1), record.packed())
            }
        };
        let has_watches = !self.watches.is_empty();
        let token = has_watches.then(|| self.watches.token(self.table.place(key))).flatten();
        let fingerprint = record.map_or(0, seen) ^ token.unwrap_or(0);
        (fingerprint & !1 | u64::from(record.is_some())).to_le_bytes()
    }

    pub(in crate::kv) fn step(&mut self, step: &[u8], answer: &mut Vec<u8>) {
        match Step::decode(step) {
            Some(Step::Known(bytes)) => written(answer, bytes),
            Some(Step::Read(query)) => self.answer_now(query, answer),
            Some(Step::Write(entry)) => match Mutation::decode(entry) {
                Some((
                    _,
                    Mutation::Write(
                        Write::Transaction { .. } | Write::Once { .. } | Write::Forget(_),
                    )
                    | Mutation::Checked(..),
                ))
                | None => {
                    error(answer, UNKNOWN_ENTRY);
                }
                Some((_, mutation)) => {
                    self.collect_garbage(EXPIRED_PER_ENTRY);
                    self.mutate(mutation, answer);
                }
            },
            None => error(answer, UNKNOWN_ENTRY),
        }
    }
}

/// Whether a step may change something: that does not depend on how long the answers are by now.
pub(in crate::kv) fn is_write(step: &[u8]) -> bool {
    matches!(Step::decode(step), Some(Step::Write(_)))
}

/// The version of a key that does not exist and is not registered.
pub(crate) const ABSENT: [u8; 8] = [0; 8];

/// Whether a key with the `current` version passes the test for an `expected` one. A test for
/// [`ABSENT`], as by MSETNX, ignores the key's registration.
pub(in crate::kv) fn is_same_version(expected: &[u8], current: [u8; 8]) -> bool {
    expected == current || expected == ABSENT && current[0] & 1 == 0
}

/// Converts the result of the transaction that implements RESTORE into its reply.
pub(crate) fn restored(answer: Bytes) -> Bytes {
    let mut reply = Vec::new();
    match Answer::decode(&answer) {
        Some(Answer::Changed) => error(&mut reply, BUSY_KEY),
        Some(Answer::Answers(steps)) => {
            let mut steps = steps.iter().flatten();
            match steps.find(|step| matches!(Answer::decode(step), Some(Answer::Error(_)))) {
                Some(refused) => reply.extend_from_slice(refused),
                None => status(&mut reply, "OK"),
            }
        }
        _ => return answer,
    }
    reply.into()
}
