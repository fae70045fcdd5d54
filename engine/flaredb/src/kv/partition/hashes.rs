//! Applies hash writes. Removing the last field deletes the key.

use super::apply::Applied;
use super::read::{ANSWER_BYTES_MAX, TOO_LONG};
use super::{Partition, WRONG_TYPE};
use crate::kv::format::List;
use crate::kv::format::answer::{ArrayWriter, integer, status};
use crate::kv::format::entry::{ExpireIf, FieldAnswer, HashSet, Life};
use crate::kv::format::record::{Head, Record};

/// The reply for a field that does not exist.
const NO_FIELD: i64 = -2;
/// The reply for a field without a TTL.
const NO_DEADLINE: i64 = -1;

impl Partition {
    /// Returns the place of a key and the head of its hash. Expired fields among `names` are
    /// removed first.
    pub(in crate::kv) fn head<'n>(
        &mut self,
        key: &[u8],
        names: impl Iterator<Item = &'n [u8]>,
    ) -> Applied<(u64, Option<Head>)> {
        let found = self.lookup(key);
        let Some(record) = self.record(found) else { return Ok((found.place, None)) };
        let mut head = record.head().filter(|_| record.kind().is_none()).ok_or(WRONG_TYPE)?;
        let before = head.fields;
        if head.has_ttl {
            let now = self.clock.now;
            for name in names {
                let dead = self.fields.get(head.hash, name).is_some_and(|r| !r.lives_at(now));
                head.fields -= u64::from(dead && self.remove_field(head.hash, name));
            }
        }
        if head.fields < before {
            self.put_head(found.place, key, head);
            self.note_expired_fields(key, head.fields == 0);
        }
        Ok((found.place, Some(head).filter(|head| head.fields > 0)))
    }

    /// Notes a change of a hash.
    pub(in crate::kv) fn changed(&mut self, place: u64, key: &[u8], head: Head) {
        self.watches.note_write(place);
        self.put_head(place, key, Head { version: head.version + 1, ..head });
    }

    /// Stores the head of a hash at its key. Creates the hash if the key is absent, and deletes it
    /// if it has no fields. Removing expired fields is not a change: they were already invisible.
    pub(super) fn put_head(&mut self, place: u64, key: &[u8], head: Head) {
        if head.fields == 0 {
            self.take(place, key);
            return;
        }
        self.track(|tracker| tracker.key_changed(place, key));
        match self.table.find_mut(place, key) {
            Some(record) => {
                record.set_head(head);
                if head.has_ttl {
                    self.fields.ttl_index.note_key(head.hash, place);
                }
            }
            None => self.add(place, Record::hash(key, head, None)),
        }
    }

    pub(super) fn new_hash(&mut self) -> Head {
        Head { hash: self.fields.number(), fields: 0, version: 0, has_ttl: false }
    }

    pub(in crate::kv) fn hash_set(
        &mut self,
        key: &[u8],
        pairs: List<'_>,
        how: HashSet,
        reply: &mut Vec<u8>,
    ) -> Applied {
        let (place, head) = self.head(key, pairs.iter().step_by(2))?;
        let mut head = head.unwrap_or_else(|| self.new_hash());
        let (before, first) = (head.fields, pairs.iter().next().unwrap_or_default());
        if how != HashSet::Absent || self.fields.get(head.hash, first).is_none() {
            for (field, value) in pairs.pairs() {
                head.fields += u64::from(self.put_field(head.hash, field, value, None));
            }
            self.changed(place, key, head);
        }
        match how {
            HashSet::Status => status(reply, "OK"),
            HashSet::Count | HashSet::Absent => integer(reply, (head.fields - before) as i64),
        }
        Ok(())
    }

    /// Returns whether the fields were set.
    pub(in crate::kv) fn hash_set_for(
        &mut self,
        key: &[u8],
        pairs: List<'_>,
        life: Life,
        present: Option<bool>,
    ) -> Applied<bool> {
        let (place, found) = self.head(key, pairs.iter().step_by(2))?;
        let is_there = |name| found.is_some_and(|head| self.fields.get(head.hash, name).is_some());
        if present.is_some_and(|present| pairs.iter().step_by(2).any(|n| is_there(n) != present)) {
            return Ok(false);
        }
        let mut head = found.unwrap_or_else(|| self.new_hash());
        for (field, value) in pairs.pairs() {
            let before = self.fields.get(head.hash, field).and_then(Record::deadline);
            self.set_field(&mut head, field, value, self.deadline(life, before));
        }
        self.changed(place, key, head);
        Ok(true)
    }

    /// Sets a field of a hash, or removes it if its deadline has been reached.
    fn set_field(&mut self, head: &mut Head, field: &[u8], value: &[u8], deadline: Option<u64>) {
        if deadline.is_some_and(|at| at <= self.clock.now) {
            head.fields -= u64::from(self.remove_field(head.hash, field));
        } else {
            head.fields += u64::from(self.put_field(head.hash, field, value, deadline));
            head.has_ttl |= deadline.is_some();
        }
    }

    pub(in crate::kv) fn hash_expire(
        &mut self,
        key: &[u8],
        fields: List<'_>,
        life: Life,
        when: ExpireIf,
        answer: FieldAnswer,
        reply: &mut Vec<u8>,
    ) -> Applied {
        let (place, mut head) = self.head(key, fields.iter())?;
        if answer == FieldAnswer::Value && self.values_bytes(head, fields) > ANSWER_BYTES_MAX {
            return Err(TOO_LONG);
        }
        let mut changed = false;
        let mut answers = match answer {
            FieldAnswer::Fate => ArrayWriter::answers(reply),
            FieldAnswer::Value => ArrayWriter::array(reply),
        };
        for name in fields.iter() {
            if answer == FieldAnswer::Value {
                let record = head.and_then(|head| self.fields.get(head.hash, name));
                answers.item(record.map(Record::value));
            }
            let fate = head.as_mut().map_or(NO_FIELD, |h| self.expire_field(h, name, life, when));
            if answer == FieldAnswer::Fate {
                answers.integer(fate);
            }
            changed |= fate > 0;
        }
        if let Some(head) = head.filter(|_| changed) {
            self.changed(place, key, head);
        }
        Ok(())
    }

    /// The total size of these fields' values, in bytes. A name may be repeated many times.
    fn values_bytes(&self, head: Option<Head>, names: List<'_>) -> usize {
        let value = |name| self.fields.get(head?.hash, name).map(|record| record.value().len());
        names.iter().filter_map(value).sum()
    }

    /// Sets a field's expiry time, and returns the result code for the reply.
    fn expire_field(&mut self, head: &mut Head, name: &[u8], life: Life, when: ExpireIf) -> i64 {
        let Some(record) = self.fields.get(head.hash, name) else { return NO_FIELD };
        let before = record.deadline();
        let after = self.deadline(life, before);
        if life == Life::Forever && before.is_none() {
            return NO_DEADLINE;
        }
        if !when.allows(before, after) {
            return 0;
        }
        if after.is_some_and(|at| at <= self.clock.now) {
            head.fields -= u64::from(self.remove_field(head.hash, name));
            return 2;
        }
        // The same name may come a million times.
        if after != before {
            self.track(|tracker| tracker.field_written(head.hash, name));
            self.fields.set_deadline(head.hash, name, after);
            head.has_ttl |= after.is_some();
        }
        1
    }

    pub(in crate::kv) fn hash_remove(&mut self, key: &[u8], fields: List<'_>) -> Applied<usize> {
        let (place, Some(mut head)) = self.head(key, fields.iter())? else { return Ok(0) };
        let gone = fields.iter().filter(|field| self.remove_field(head.hash, field)).count();
        head.fields -= gone as u64;
        if gone > 0 {
            self.changed(place, key, head);
        }
        Ok(gone)
    }
}
