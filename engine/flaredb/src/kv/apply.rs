//! Applies writes to the state machine.

use engine::Prefetcher;

use super::answer::{bulk_or_nil, error, integer, nil, status};
use super::entry::{ExpireIf, Life, Presence, SetAnswer, Write};
use super::handoff::Tracker;
use super::record::Record;
use super::request::Mutation;
use super::sessions::Numbered;
use super::types::Operation;
use super::{List, Partition, WRONG_TYPE};

/// Places in the indexes of cleared tables freed with each entry.
const INDEX_FREED_PER_ENTRY: usize = 256;

pub(crate) const LONG_STRING: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
pub(super) const UNKNOWN_ENTRY: &str = "ERR the log entry is of a kind this version does not know";

/// So many writes are looked up together before they are applied.
pub(super) const LOOK_AHEAD: usize = 32;

/// What a write finds at its key.
#[derive(Clone, Copy)]
pub(super) struct Found {
    pub(super) deadline: Option<u64>,
    pub(super) has_head: bool,
}

/// When what was found dies, if anything was found and it ever does.
pub(super) fn deadline_of(found: Option<Found>) -> Option<u64> {
    found.and_then(|found| found.deadline)
}

pub(super) fn has_head(found: Option<Found>) -> bool {
    found.is_some_and(|found| found.has_head)
}

/// The key of the most common writes.
#[inline]
pub(super) fn key_to_prefetch(command: &[u8]) -> Option<&[u8]> {
    Write::peek_key(command).or_else(|| Operation::of_entry(command)?.1.only_key())
}

impl Partition {
    /// Runs one step of [`engine::StateMachine::prefetch_apply`]. This value is already loaded.
    pub(super) fn prefetch_apply(&self, command: &[u8], step: usize, cache: Prefetcher) -> bool {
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

    /// Has the processor fetch the records of the first of these keys. A record is nearly always in
    /// memory alone, and three fetches follow from one another until its value is there; those of
    /// different keys can be under way at the same time.
    pub(super) fn fetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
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
    pub(super) fn apply(
        &mut self,
        stamp: u64,
        mutation: Mutation<'_>,
        expired: usize,
        reply: &mut Vec<u8>,
    ) {
        self.clock.advance(stamp);
        self.collect_garbage(expired);
        self.sessions.forget_idle(self.clock.now, stamp);
        let records = |kv: &Self| kv.table.len() + kv.fields.table.len();
        let (before, fields) = (records(self), self.fields.table.len());
        self.copied = 0;
        self.mutate(mutation, reply);
        // One entry may bring many: what was cleared goes as fast, and so do fields that died.
        let added = records(self).saturating_sub(before);
        (0..added / INDEX_FREED_PER_ENTRY).for_each(|_| self.free_cleared());
        self.remove_expired_fields(self.fields.table.len().saturating_sub(fields));
    }

    /// Removes a bounded number of expired keys and fields, and frees some deleted data.
    pub(super) fn collect_garbage(&mut self, dead: usize) {
        self.remove_expired(dead);
        self.remove_expired_fields(dead);
        self.fields.free_pages(dead / 4);
        self.free_garbage();
    }

    /// Applies one mutation at the group clock.
    #[inline]
    pub(super) fn mutate(&mut self, mutation: Mutation<'_>, reply: &mut Vec<u8>) {
        match mutation {
            Mutation::Write(write) => self.write(write, reply),
            Mutation::Checked(write) => self.write_checked(write, reply),
            Mutation::Collection(operation) => operation.apply(self, reply),
        }
    }

    fn write(&mut self, write: Write<'_>, reply: &mut Vec<u8>) {
        match write {
            Write::AdvanceClock => status(reply, "OK"),
            Write::Set { key, value, life, presence, answer } => {
                self.set(key, value, life, presence, answer, reply);
            }
            Write::Delete(keys) => {
                let gone = keys.iter().filter(|key| self.remove_live(key).is_some()).count();
                integer(reply, gone as i64);
            }
            Write::DeleteIf { key, value, equal } => self.delete_if(key, value, equal, reply),
            Write::Take(key) => self.get_delete(key, reply),
            Write::Add { key, delta } => self.add_to(key, delta, reply),
            Write::AddFloat { key, delta } => self.add_float(key, delta, reply),
            Write::Append { key, tail, bytes_max } => self.append(key, tail, bytes_max, reply),
            Write::SetRange { key, offset, part, bytes_max } => {
                self.set_range(key, offset, part, bytes_max, reply);
            }
            Write::SetMany { pairs, only_if_none } => self.set_many(pairs, only_if_none, reply),
            Write::Expire { key, life, when } => self.expire(key, life, when, reply),
            Write::GetExpire { key, life } => self.get_expire(key, life, reply),
            Write::Persist(key) => self.persist(key, reply),
            Write::Clear => {
                self.clear();
                status(reply, "OK");
            }
            Write::Rename { key, to, only_if_absent } => {
                self.rename(key, to, only_if_absent, reply);
            }
            Write::Copy { key, to, replace } => self.copy(key, to, replace, reply),
            Write::HashSet { key, pairs, how } => self.hash_set(key, pairs, how, reply),
            Write::HashRemove { key, fields } => self.hash_remove(key, fields, reply),
            Write::HashExpire { key, fields, life, when, answer } => {
                self.hash_expire(key, fields, life, when, answer, reply);
            }
            Write::HashSetFor { key, pairs, life, present } => {
                self.hash_set_for(key, pairs, life, present, reply);
            }
            Write::HashAdd { key, field, delta } => self.hash_add(key, field, delta, reply),
            Write::HashAddFloat { key, field, delta } => {
                self.hash_add_float(key, field, delta, reply);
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
    }

    /// Removes the key if it is dead; says what is there and alive.
    pub(super) fn live(&mut self, place: u64, key: &[u8]) -> Option<Found> {
        let record = self.table.find(place, key)?;
        let (deadline, has_head) = (record.deadline(), record.has_head());
        if !self.is_live(record, self.clock.now) {
            self.take(place, key);
            self.expired += 1;
            return None;
        }
        Some(Found { deadline, has_head })
    }

    pub(super) fn remove_live(&mut self, key: &[u8]) -> Option<Record> {
        let place = self.table.place(key);
        self.live(place, key)?;
        self.take(place, key)
    }

    fn delete_if(&mut self, key: &[u8], value: &[u8], equal: bool, reply: &mut Vec<u8>) {
        let place = self.table.place(key);
        let Some(found) = self.live(place, key) else {
            return integer(reply, 0);
        };
        if found.has_head {
            return error(reply, WRONG_TYPE);
        }
        let same = self.table.find(place, key).is_some_and(|record| record.value() == value);
        if same == equal {
            self.take(place, key);
        }
        integer(reply, i64::from(same == equal));
    }

    fn get_delete(&mut self, key: &[u8], reply: &mut Vec<u8>) {
        let place = self.table.place(key);
        if has_head(self.live(place, key)) {
            return error(reply, WRONG_TYPE);
        }
        let record = self.take(place, key);
        bulk_or_nil(reply, record.as_ref().map(Record::value));
    }

    /// The deadline that a life means now.
    pub(super) fn deadline(&self, life: Life, before: Option<u64>) -> Option<u64> {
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
    ) {
        let place = self.table.place(key);
        let found = self.live(place, key);
        let looks = answer == SetAnswer::Old || matches!(presence, Presence::Equal(_));
        if looks && has_head(found) {
            return error(reply, WRONG_TYPE);
        }
        if answer == SetAnswer::Old {
            let old = self.table.find(place, key);
            bulk_or_nil(reply, old.map(Record::value));
        }
        let may = match presence {
            Presence::Any => true,
            Presence::Absent => found.is_none(),
            Presence::Present => found.is_some(),
            Presence::Equal(expected) => {
                self.table.find(place, key).is_some_and(|record| record.value() == expected)
            }
        };
        if may {
            let deadline = self.deadline(life, deadline_of(found));
            self.put(place, key, value, deadline);
        }
        match answer {
            SetAnswer::Old => {}
            SetAnswer::Flag => integer(reply, i64::from(may)),
            SetAnswer::Status if may => status(reply, "OK"),
            SetAnswer::Status => nil(reply),
        }
    }

    fn append(&mut self, key: &[u8], tail: &[u8], bytes_max: u64, reply: &mut Vec<u8>) {
        let place = self.table.place(key);
        let found = self.live(place, key);
        if has_head(found) {
            return error(reply, WRONG_TYPE);
        }
        let deadline = deadline_of(found);
        let old = self.table.find(place, key).map_or(&b""[..], Record::value);
        let length = old.len() + tail.len();
        if length as u64 > bytes_max {
            return error(reply, LONG_STRING);
        }
        let record = Record::new(key, old, tail, deadline);
        self.replace(place, key, record);
        integer(reply, length as i64);
    }

    fn set_range(
        &mut self,
        key: &[u8],
        offset: u64,
        part: &[u8],
        bytes_max: u64,
        reply: &mut Vec<u8>,
    ) {
        let place = self.table.place(key);
        let found = self.live(place, key);
        if has_head(found) {
            return error(reply, WRONG_TYPE);
        }
        let deadline = deadline_of(found);
        let old = self.table.find(place, key).map_or(&b""[..], Record::value);
        if part.is_empty() {
            return integer(reply, old.len() as i64);
        }
        let end = offset.saturating_add(part.len() as u64);
        let (Ok(start), true) = (usize::try_from(offset), end <= bytes_max) else {
            return error(reply, LONG_STRING);
        };
        let mut value = old.to_vec();
        if value.len() < start + part.len() {
            value.resize(start + part.len(), 0);
        }
        value[start..start + part.len()].copy_from_slice(part);
        self.put(place, key, &value, deadline);
        integer(reply, value.len() as i64);
    }

    fn set_many(&mut self, pairs: List<'_>, only_if_none: bool, reply: &mut Vec<u8>) {
        if only_if_none {
            let mut keys = pairs.iter().step_by(2);
            if keys.any(|key| self.live(self.table.place(key), key).is_some()) {
                return integer(reply, 0);
            }
        }
        for (key, value) in pairs.pairs() {
            self.put(self.table.place(key), key, value, None);
        }
        if only_if_none {
            integer(reply, 1);
        } else {
            status(reply, "OK");
        }
    }

    fn expire(&mut self, key: &[u8], life: Life, when: ExpireIf, reply: &mut Vec<u8>) {
        let place = self.table.place(key);
        let Some(Found { deadline: before, .. }) = self.live(place, key) else {
            return integer(reply, 0);
        };
        let after = self.deadline(life, before);
        if !when.allows(before, after) {
            return integer(reply, 0);
        }
        self.set_deadline(place, key, after);
        integer(reply, 1);
    }

    fn get_expire(&mut self, key: &[u8], life: Life, reply: &mut Vec<u8>) {
        let place = self.table.place(key);
        let Some(Found { deadline: before, has_head }) = self.live(place, key) else {
            return nil(reply);
        };
        if has_head {
            return error(reply, WRONG_TYPE);
        }
        bulk_or_nil(reply, self.table.find(place, key).map(Record::value));
        let after = self.deadline(life, before);
        if after != before {
            self.set_deadline(place, key, after);
        }
    }

    fn persist(&mut self, key: &[u8], reply: &mut Vec<u8>) {
        let place = self.table.place(key);
        let has_ttl = deadline_of(self.live(place, key)).is_some();
        if has_ttl {
            self.set_deadline(place, key, None);
        }
        integer(reply, i64::from(has_ttl));
    }

    /// Gives a live key another deadline; one that is not ahead of the clock removes the key.
    fn set_deadline(&mut self, place: u64, key: &[u8], deadline: Option<u64>) {
        if deadline.is_some_and(|d| d <= self.clock.now) {
            self.take(place, key);
            return;
        }
        if let Some(record) = self.table.find(place, key) {
            let record = record.moved(key, deadline);
            self.replace(place, key, record);
        }
    }

    /// Puts a record in place of the one its key has, if it has one.
    fn replace(&mut self, place: u64, key: &[u8], record: Record) {
        self.track(|tracker| tracker.key_changed(place, key));
        let Some(old) = self.table.find_mut(place, key) else {
            return self.add(place, record);
        };
        let (before, after) = (old.deadline(), record.deadline());
        self.record_bytes = self.record_bytes - old.packed().len() + record.packed().len();
        *old = record;
        self.index_deadline(place, before, after);
    }

    pub(super) fn clear(&mut self) {
        self.track(Tracker::cleared);
        self.garbage.extend(self.table.take());
        self.garbage.extend(self.fields.table.take());
        self.discard_indexes();
        self.slot_sizes.fill(0);
        (self.record_bytes, self.unowned) = (0, 0);
    }

    /// Lets go of what finds records, to be freed by and by.
    pub(super) fn discard_indexes(&mut self) {
        self.old_indexes.push(std::mem::take(&mut self.deadlines));
        self.old_indexes.push(self.fields.take_index());
        self.old_ttl_indexes.push(std::mem::take(&mut self.fields.ttl_index));
    }

    /// Frees some of what is wanted no more.
    pub(super) fn free_garbage(&mut self) {
        self.fields.free_some();
        self.free_cleared();
    }

    /// Frees some of what tables held that were cleared.
    fn free_cleared(&mut self) {
        self.garbage.pop();
        for _ in 0..INDEX_FREED_PER_ENTRY {
            if self.old_indexes.is_empty() && self.old_ttl_indexes.is_empty() {
                return;
            }
            if self.old_indexes.last_mut().is_some_and(|index| index.pop_first().is_none()) {
                self.old_indexes.pop();
            }
            if self.old_ttl_indexes.last_mut().is_some_and(|ttl_index| !ttl_index.free_one()) {
                self.old_ttl_indexes.pop();
            }
        }
    }
}
