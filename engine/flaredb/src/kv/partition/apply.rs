//! Applies writes to the state machine.

use std::iter::once;
use std::ops::Range;

use engine::Prefetcher;

use super::garbage::INDEX_FREED_PER_STEP;
use super::rename::CopyLimit;
use super::request::Mutation;
use super::sessions::Numbered;
use super::types::Operation;
use super::{Partition, WRONG_TYPE};
use crate::kv::format::List;
use crate::kv::format::answer::{bulk, bulk_or_nil, error, integer, nil, status};
use crate::kv::format::entry::{ExpireIf, Life, Presence, SetAnswer, Write};
use crate::kv::format::record::Record;
use crate::kv::storage::journal::Undo;
use crate::kv::storage::table::LOOK_AHEAD;
use crate::kv::storage::table::Location;

pub(crate) const LONG_STRING: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
pub(in crate::kv) const UNKNOWN_ENTRY: &str =
    "ERR the log entry is of a kind this version does not know";

/// The result of a write's key lookup. It is valid until the table gains or loses a record.
#[derive(Clone, Copy)]
pub(in crate::kv) struct Lookup<'a> {
    pub(in crate::kv) key: &'a [u8],
    pub(in crate::kv) place: u64,
    pub(super) location: Option<Location>,
    pub(in crate::kv) deadline: Option<u64>,
    has_head: bool,
}

impl Lookup<'_> {
    pub(in crate::kv) fn exists(self) -> bool {
        self.location.is_some()
    }

    /// Fails if the key holds anything but a string.
    pub(in crate::kv) fn string(self) -> Applied<Self> {
        if self.has_head { Err(WRONG_TYPE) } else { Ok(self) }
    }
}

/// The result of a write, or the error to reply with.
pub(super) type Applied<T = ()> = Result<T, &'static str>;

/// The key of the most common writes.
#[inline]
pub(in crate::kv) fn key_to_prefetch(command: &[u8]) -> Option<&[u8]> {
    Write::peek_key(command).or_else(|| {
        let command = Write::peek_inner(command);
        Write::peek_key(command).or_else(|| Operation::of_entry(command)?.1.only_key())
    })
}

impl Partition {
    /// Runs one step of [`engine::StateMachine::prefetch_apply`]. This value is already loaded.
    pub(in crate::kv) fn prefetch_apply(
        &self,
        command: &[u8],
        step: usize,
        cache: Prefetcher,
    ) -> bool {
        if step == 0 {
            cache.load(self.descriptor.slots.ranges());
            self.table.prefetch_directory(cache);
            return true;
        }
        let Some(place) = key_to_prefetch(command).map(|key| self.table.place(key)) else {
            return false;
        };
        if step == 1 {
            self.table.prefetch_slot(place, cache);
        } else if let Some(record) = self.table.at(place).next() {
            record.prefetch(cache);
        }
        step == 1
    }

    /// Prefetches the records of the first few keys. A record is rarely in the CPU cache, and
    /// reaching its value takes three dependent loads. The loads for different keys can overlap.
    pub(in crate::kv) fn fetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let (mut places, mut count) = ([0; LOOK_AHEAD], 0);
        for (place, key) in places.iter_mut().zip(keys) {
            *place = self.table.place(key);
            count += 1;
        }
        if count > 1 {
            self.table.fetch(&places[..count]);
        }
    }

    /// Applies one entry, after removing up to `expired` expired keys and fields.
    pub(in crate::kv) fn apply(
        &mut self,
        stamp: u64,
        mutation: Mutation<'_>,
        expired: usize,
        reply: &mut Vec<u8>,
    ) {
        self.clock.advance(stamp);
        self.collect_garbage(expired);
        self.sessions.forget_idle(self.clock.now, stamp);
        self.watches.expire(self.clock.now, expired);
        let records = |kv: &Self| kv.table.len() + kv.fields.table.len();
        let (before, fields) = (records(self), self.fields.table.len());
        self.copied = 0;
        self.mutate(mutation, reply);
        // One entry may add many records. Free cleared data and expired fields at the same rate.
        let added = records(self).saturating_sub(before);
        (0..added / INDEX_FREED_PER_STEP).for_each(|_| self.garbage.free_step());
        self.remove_expired_fields(self.fields.table.len().saturating_sub(fields));
    }

    /// Removes a bounded number of expired keys and fields, and frees some deleted data.
    #[inline(always)]
    pub(in crate::kv) fn collect_garbage(&mut self, dead: usize) {
        self.remove_expired(dead);
        self.remove_expired_fields(dead);
        self.fields.free_pages(dead / 4);
        self.free_garbage();
    }

    /// Applies one mutation at the group clock.
    #[inline]
    pub(super) fn mutate(&mut self, mutation: Mutation<'_>, reply: &mut Vec<u8>) {
        match mutation {
            Mutation::Write(write) if self.events.is_none() => {
                self.write(write, reply).unwrap_or_else(|text| error(reply, text));
            }
            _ => self.mutate_any(mutation, reply),
        }
    }

    #[inline(never)]
    fn mutate_any(&mut self, mutation: Mutation<'_>, reply: &mut Vec<u8>) {
        match self.events {
            None => self.mutate_unobserved(mutation, reply),
            Some(_) => {
                self.observe(mutation, reply, &|it, out| it.mutate_unobserved(mutation, out))
            }
        }
    }

    #[inline(always)]
    fn mutate_unobserved(&mut self, mutation: Mutation<'_>, reply: &mut Vec<u8>) {
        match mutation {
            Mutation::Write(write) => self.write(write, reply).unwrap_or_else(|e| error(reply, e)),
            Mutation::Checked(write, work_max) => self.write_checked(write, work_max, reply),
            Mutation::Ordered(write) => {
                self.with_field_order(mutation.keys().first().unwrap_or_default(), |partition| {
                    partition.write(write, reply).unwrap_or_else(|text| error(reply, text));
                });
            }
            Mutation::LargeCopy(write) => self.copy(write, &CopyLimit::LARGE, reply),
            Mutation::Collection(operation) => operation.apply(self, reply),
        }
    }

    fn write(&mut self, write: Write<'_>, reply: &mut Vec<u8>) -> Applied {
        match write {
            Write::AdvanceClock => status(reply, "OK"),
            Write::Set { key, value, life, presence, answer } => {
                self.set(key, value, life, presence, answer, reply)?;
            }
            Write::Delete(keys) => {
                let gone = keys.iter().filter(|key| self.delete(key)).count();
                integer(reply, gone as i64);
            }
            Write::DeleteIf { key, value, equal } => self.delete_if(key, value, equal, reply)?,
            Write::Take(key) => {
                let place = self.lookup(key).string()?.place;
                bulk_or_nil(reply, self.take(place, key).as_ref().map(Record::value));
            }
            Write::Add { key, delta } => integer(reply, self.add_to(key, delta)?),
            Write::AddFloat { key, delta } => bulk(reply, self.add_float(key, delta)?.as_bytes()),
            Write::Append { key, tail, bytes_max } => {
                integer(reply, self.append(key, tail, bytes_max)? as i64)
            }
            Write::SetRange { key, offset, part, bytes_max } => {
                integer(reply, self.set_range(key, offset, part, bytes_max)? as i64);
            }
            Write::SetMany { pairs, only_if_none } => self.set_many(pairs, only_if_none, reply),
            Write::Expire { key, life, when } => {
                integer(reply, self.expire(key, life, when).into())
            }
            Write::GetExpire { key, life } => self.get_expire(key, life, reply)?,
            Write::Persist(key) => integer(reply, self.persist(key).into()),
            Write::Clear => {
                self.clear();
                status(reply, "OK");
            }
            Write::Rename { key, to, only_if_absent } => {
                self.rename(key, to, only_if_absent, reply)?;
            }
            Write::Copy { .. } => self.copy(write, &CopyLimit::PLAIN, reply),
            Write::HashSet { key, pairs, how } => self.hash_set(key, pairs, how, reply)?,
            Write::HashRemove { key, fields } => {
                integer(reply, self.hash_remove(key, fields)? as i64)
            }
            Write::HashExpire { key, fields, life, when, answer } => {
                self.hash_expire(key, fields, life, when, answer, reply)?;
            }
            Write::HashSetFor { key, pairs, life, present } => {
                integer(reply, self.hash_set_for(key, pairs, life, present)?.into());
            }
            Write::HashAdd { key, field, delta } => {
                integer(reply, self.hash_add(key, field, delta)?)
            }
            Write::HashAddFloat { key, field, delta } => {
                bulk(reply, self.hash_add_float(key, field, delta)?.as_bytes());
            }
            Write::Transaction { watched, steps } => self.transaction(watched, steps, reply),
            Write::Once { session, write, first, entry } => {
                self.once(Numbered { session, write, first, is_checked: false }, entry, reply);
            }
            Write::Forget(session) => {
                self.forget(session);
                status(reply, "OK");
            }
        }
        Ok(())
    }

    /// Finds a key, and removes it if it has expired.
    #[inline(always)]
    pub(in crate::kv) fn lookup<'a>(&mut self, key: &'a [u8]) -> Lookup<'a> {
        let place = self.table.place(key);
        if let Some(location) = self.table.locate(place, key) {
            let record = self.table.get(location);
            if self.is_live(record, self.clock.now) {
                let (deadline, has_head) = (record.deadline(), record.has_head());
                return Lookup { key, place, location: Some(location), deadline, has_head };
            }
            self.take_expired(place, key);
        }
        Lookup { key, place, location: None, deadline: None, has_head: false }
    }

    pub(in crate::kv) fn record(&self, found: Lookup<'_>) -> Option<&Record> {
        Some(self.table.get(found.location?))
    }

    pub(in crate::kv) fn value(&self, found: Lookup<'_>) -> Option<&[u8]> {
        self.record(found).map(Record::value)
    }

    /// Returns whether the key existed.
    pub(in crate::kv) fn delete(&mut self, key: &[u8]) -> bool {
        let found = self.lookup(key);
        found.exists() && self.take(found.place, key).is_some()
    }

    fn delete_if(&mut self, key: &[u8], value: &[u8], equal: bool, reply: &mut Vec<u8>) -> Applied {
        let found = self.lookup(key).string()?;
        let matches = self.value(found).is_some_and(|present| (present == value) == equal);
        if matches {
            self.take(found.place, key);
        }
        integer(reply, i64::from(matches));
        Ok(())
    }

    /// Converts `life` into a deadline, as of the current time.
    pub(in crate::kv) fn deadline(&self, life: Life, before: Option<u64>) -> Option<u64> {
        match life {
            Life::Forever => None,
            Life::Keep => before,
            Life::In(ms) => Some(self.clock.now.saturating_add_signed(ms)),
            Life::At(ms) => Some(self.clock.time_of(u64::try_from(ms).unwrap_or(0))),
        }
    }

    fn set(
        &mut self,
        key: &[u8],
        value: &[u8],
        life: Life,
        presence: Presence<'_>,
        answer: SetAnswer,
        reply: &mut Vec<u8>,
    ) -> Applied {
        let found = self.lookup(key);
        if answer == SetAnswer::Old {
            bulk_or_nil(reply, self.value(found.string()?));
        }
        let may = match presence {
            Presence::Any => true,
            Presence::Absent => !found.exists(),
            Presence::Present => found.exists(),
            Presence::Equal(expected) => self.value(found.string()?) == Some(expected),
        };
        if may {
            self.put_at(found, value, self.deadline(life, found.deadline));
        }
        match answer {
            SetAnswer::Old => {}
            SetAnswer::Flag => integer(reply, i64::from(may)),
            SetAnswer::Status if may => status(reply, "OK"),
            SetAnswer::Status => nil(reply),
        }
        Ok(())
    }

    fn append(&mut self, key: &[u8], tail: &[u8], bytes_max: u64) -> Applied<usize> {
        let found = self.lookup(key).string()?;
        let old = self.value(found).unwrap_or_default();
        if (old.len() + tail.len()) as u64 > bytes_max {
            return Err(LONG_STRING);
        }
        Ok(self.write_at(found, old.len(), tail))
    }

    fn set_range(
        &mut self,
        key: &[u8],
        offset: u64,
        part: &[u8],
        bytes_max: u64,
    ) -> Applied<usize> {
        let found = self.lookup(key).string()?;
        let old = self.value(found).unwrap_or_default();
        if part.is_empty() {
            return Ok(old.len());
        }
        let end = offset.saturating_add(part.len() as u64);
        let (Ok(start), true) = (usize::try_from(offset), end <= bytes_max) else {
            return Err(LONG_STRING);
        };
        Ok(self.write_at(found, start, part))
    }

    /// Writes into a string, which is created or extended as needed. Returns its length.
    fn write_at(&mut self, found: Lookup<'_>, offset: usize, part: &[u8]) -> usize {
        let end = offset + part.len();
        let Some(len) = self.value(found).map(|old| old.len().max(end)) else {
            self.add(found.place, Record::new(found.key, &vec![0; offset], part, None));
            return end;
        };
        self.edit_string(found, len, once(offset..end), |bytes| {
            bytes[offset..end].copy_from_slice(part);
        });
        len
    }

    /// Resizes and edits an existing string. `edit` may change only `ranges`.
    pub(super) fn edit_string(
        &mut self,
        found: Lookup<'_>,
        len: usize,
        ranges: impl Iterator<Item = Range<usize>> + Clone,
        edit: impl FnOnce(&mut [u8]),
    ) {
        self.note_write(found.place, found.key);
        let location = found.location.unwrap_or_else(|| unreachable!("exists"));
        let record =
            self.table.get_to_edit(location, |old| Undo::of_edit(old.value(), len, ranges.clone()));
        debug_assert!(!record.has_head(), "the caller has checked the type");
        self.record_bytes = self.record_bytes - record.value().len() + len;
        record.edit_string(len, ranges, edit);
        self.fingerprints.note_stored(record);
    }

    /// Reverts the last edit of a long string, even if it has expired since.
    pub(super) fn undo_edit(&mut self, key: &[u8], undo: Undo) {
        let place = self.table.place(key);
        let location = self.table.locate(place, key);
        let deadline = location.and_then(|it| self.table.get(it).deadline());
        let found = Lookup { key, place, location, deadline, has_head: false };
        match undo {
            Undo::Deadline(deadline) => self.replace_deadline(found, deadline),
            Undo::Bytes { len, parts } => {
                let ranges = parts.iter().map(|(offset, old)| *offset..offset + old.len());
                self.edit_string(found, len, ranges, |bytes| {
                    for (offset, old) in &parts {
                        bytes[*offset..offset + old.len()].copy_from_slice(old);
                    }
                });
            }
        }
    }

    fn set_many(&mut self, pairs: List<'_>, only_if_none: bool, reply: &mut Vec<u8>) {
        if only_if_none {
            let mut keys = pairs.iter().step_by(2);
            if keys.any(|key| self.lookup(key).exists()) {
                return integer(reply, 0);
            }
        }
        for (key, value) in pairs.pairs() {
            self.put(key, value, None);
        }
        if only_if_none {
            integer(reply, 1);
        } else {
            status(reply, "OK");
        }
    }

    /// Returns whether the deadline was set.
    fn expire(&mut self, key: &[u8], life: Life, when: ExpireIf) -> bool {
        let found = self.lookup(key);
        let after = self.deadline(life, found.deadline);
        let may = found.exists() && when.allows(found.deadline, after);
        if may {
            self.set_deadline(found, after);
        }
        may
    }

    fn get_expire(&mut self, key: &[u8], life: Life, reply: &mut Vec<u8>) -> Applied {
        let found = self.lookup(key).string()?;
        bulk_or_nil(reply, self.value(found));
        let after = self.deadline(life, found.deadline);
        if found.exists() && after != found.deadline {
            self.set_deadline(found, after);
        }
        Ok(())
    }

    /// Returns whether the key had a deadline.
    fn persist(&mut self, key: &[u8]) -> bool {
        let found = self.lookup(key);
        found.deadline.inspect(|_| self.set_deadline(found, None)).is_some()
    }

    /// Gives a live key another deadline; one that is not ahead of the clock removes the key.
    fn set_deadline(&mut self, found: Lookup<'_>, deadline: Option<u64>) {
        if deadline.is_some_and(|d| d <= self.clock.now) {
            self.take(found.place, found.key);
        } else {
            self.replace_deadline(found, deadline);
        }
    }

    fn replace_deadline(&mut self, found: Lookup<'_>, deadline: Option<u64>) {
        if let Some(location) = found.location {
            self.note_write(found.place, found.key);
            let record = self.table.get_to_edit(location, |_| Some(Undo::Deadline(found.deadline)));
            let size = record.packed().len();
            record.set_deadline(deadline);
            self.record_bytes = self.record_bytes - size + record.packed().len();
            self.index_deadline((found.place, found.key), found.deadline, deadline);
        }
    }
}
