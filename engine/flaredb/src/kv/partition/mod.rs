//! A partition: the keys of a set of slots, with their own hash seed, clock and sessions.
//!
//! A handoff gives some or all slots of a partition to another group as a new partition. Partitions
//! are never joined, because their hash IDs, scan orders, clocks and sessions would conflict.

pub(super) mod apply;
pub(crate) mod checked;
pub(super) mod checks;
pub(crate) mod databases;
pub(super) mod entry_version;
pub(super) mod events;
pub(super) mod excerpt;
pub(super) mod expiry;
pub(super) mod export;
pub(super) mod field_order;
mod fingerprints;
pub(super) mod garbage;
pub(super) mod hashes;
pub(super) mod image;
pub(super) mod increment;
pub(super) mod keys;
pub(super) mod object_info;
pub(super) mod random;
pub(super) mod read;
pub(super) mod rename;
pub(crate) mod request;
pub(super) mod search;
pub(super) mod sessions;
pub(super) mod snapshot;
pub(super) mod speculation;
pub(super) mod tracker;
pub(super) mod transaction;
pub(crate) mod types;
pub(super) mod verdict;
pub(super) mod watches;
pub(crate) mod work;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::apply::Lookup;
use self::databases::DatabaseSizes;
use self::events::Events;
use self::field_order::AddedFields;
use self::fingerprints::Fingerprints;
use self::garbage::Garbage;
use self::sessions::{Sessions, sum_of};
use self::snapshot::{RestoreState, SnapshotWriter};
use self::tracker::Tracker;
use self::types::Preparation;
use self::watches::Watches;
use crate::kv::format::hash;
use crate::kv::format::record::{Head, Record};
use crate::kv::storage::fields::Fields;
use crate::kv::storage::gauges::KvGauges;
use crate::kv::storage::pins::Pins;
use crate::kv::storage::table::{Location, Table};
use crate::kv::storage::time::GroupClock;
use crate::plant::Plant;
use crate::slots::{SlotRange, SlotSet, slot_of};

pub(super) const WRONG_TYPE: &str =
    "WRONGTYPE Operation against a key holding the wrong kind of value";

/// Maximum number of expired keys removed per entry.
pub(super) const EXPIRED_PER_ENTRY: usize = 16;

/// Maximum number of expired keys removed by an entry that only advances the clock.
pub(super) const EXPIRED_PER_ADVANCE: usize = 1024;

/// The average overhead of a record in the table, in addition to its own bytes.
pub(super) const SLOT_BYTES: usize = 32;

/// The identity of a partition and its role in handoffs. A part of the snapshot format.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Descriptor {
    /// Unique within the group.
    pub(super) id: u64,
    pub(super) seed: u64,
    /// Contains the slot of every record.
    pub(super) range: SlotRange,
    /// The slots that it serves. Empty while it is being received.
    pub(super) slots: SlotSet,
    pub(super) epoch: u32,
    /// Released slots whose records are kept until the new owner serves them.
    pub(super) retained: SlotSet,
    /// The place at which the removal of other groups' records continues.
    pub(super) sweep: Option<u64>,
    /// Set while slots are being copied to another group.
    pub(super) tracker: Option<Box<Tracker>>,
}

impl Descriptor {
    pub(super) fn new(id: u64, seed: u64, range: SlotRange, slots: SlotSet, epoch: u32) -> Self {
        let retained = SlotSet::default();
        Self { id, seed, range, slots, epoch, retained, sweep: None, tracker: None }
    }
}

/// The keys of a set of slots.
#[derive(Debug)]
pub(super) struct Partition {
    pub(super) descriptor: Descriptor,
    pub(super) table: Table,
    /// The fields of the hashes among the keys.
    pub(super) fields: Fields,
    pub(super) sessions: Sessions,
    pub(super) watches: Watches,
    pub(super) fingerprints: Fingerprints,
    pub(super) deadlines: BTreeSet<(u64, u64)>,
    pub(super) clock: GroupClock,
    pub(super) pins: Pins,
    /// The number of keys in each slot of the descriptor's range.
    pub(super) slot_sizes: Vec<u32>,
    pub(super) database_sizes: DatabaseSizes,
    /// The number of keys in slots that it no longer serves.
    pub(super) unowned: usize,
    pub(super) record_bytes: usize,
    /// Hash fields that the current entry has copied.
    pub(super) copied: u64,
    /// The limit of the current excerpt query. It is lower in the transactions of earlier releases.
    pub(super) excerpt_bytes_max: usize,
    pub(super) added_fields: AddedFields,
    /// Set while keyspace events are recorded. They are not replicated.
    pub(super) events: Option<Box<Events>>,
    /// The [`work`] that commands have reported. Only differences are replicated.
    pub(super) work: engine::Counter,
    pub(super) preparation: Option<Box<Preparation>>,
    pub(super) expired: u64,
    /// It has held a collection. Its snapshots then say so in a marker.
    pub(super) had_collections: bool,
    /// It has changes that must be rolled back or kept.
    is_speculating: bool,
    pub(super) garbage: Garbage,
    pub(super) snapshot_writer: Option<SnapshotWriter>,
    pub(super) restoring: RestoreState,
    pub(super) gauges: Arc<KvGauges>,
}

impl Partition {
    pub(super) fn new(descriptor: Descriptor, gauges: Arc<KvGauges>) -> Self {
        Self {
            table: Table::new(descriptor.seed),
            fields: Fields::new(descriptor.seed),
            sessions: Sessions::default(),
            watches: Watches::default(),
            fingerprints: Fingerprints::default(),
            deadlines: BTreeSet::new(),
            clock: GroupClock::default(),
            pins: Pins::default(),
            slot_sizes: vec![0; descriptor.range.len()],
            database_sizes: DatabaseSizes::default(),
            unowned: 0,
            record_bytes: 0,
            copied: 0,
            excerpt_bytes_max: excerpt::EXCERPT_BYTES_MAX,
            added_fields: AddedFields::default(),
            events: None,
            work: engine::Counter::default(),
            preparation: None,
            expired: 0,
            had_collections: false,
            is_speculating: false,
            garbage: Garbage::default(),
            snapshot_writer: None,
            restoring: RestoreState::default(),
            gauges,
            descriptor,
        }
    }

    pub(super) fn is_serving(&self) -> bool {
        !self.descriptor.slots.is_empty()
    }

    /// Changes the slots that it serves.
    pub(super) fn set_slots(&mut self, slots: SlotSet) {
        self.descriptor.slots = slots;
        self.count_unowned();
    }

    pub(super) fn count_unowned(&mut self) {
        let Descriptor { range, slots, .. } = &self.descriptor;
        let others = SlotSet::from(*range).difference(slots);
        self.unowned = if self.is_serving() { self.keys_in(&others) } else { 0 };
    }

    /// Whether clients may see a record of a serving partition.
    pub(super) fn owns(&self, record: &Record) -> bool {
        self.unowned == 0 || self.descriptor.slots.contains(slot_of(record.key()))
    }

    /// The number of keys in a slot, including expired ones.
    pub(super) fn slot_size(&self, slot: u16) -> u32 {
        let index = slot.checked_sub(self.descriptor.range.first);
        index.and_then(|index| self.slot_sizes.get(usize::from(index))).copied().unwrap_or(0)
    }

    pub(super) fn keys_in(&self, slots: &SlotSet) -> usize {
        slots.iter().map(|slot| self.slot_size(slot) as usize).sum()
    }

    /// The number of keys that it serves, including expired ones.
    pub(super) fn keys(&self) -> usize {
        if self.is_serving() { self.table.len() - self.unowned } else { 0 }
    }

    /// Estimates its memory use in bytes.
    pub(super) fn memory(&self) -> usize {
        self.table_memory() + self.sessions.memory() + self.watches.memory()
    }

    /// The part of [`Partition::memory`] for keys and values.
    pub(super) fn table_memory(&self) -> usize {
        let table = self.table.overhead_bytes() + self.table.len() * SLOT_BYTES;
        self.record_bytes + table + self.fields.memory(SLOT_BYTES)
    }

    /// Panics if a count that is kept up to date by each change differs from a recount.
    fn assert_counts(&self) {
        let bytes: usize = self.table.iter().map(|record| record.packed().len()).sum();
        assert_eq!(self.record_bytes, bytes, "bytes of records");
        let keys: usize = self.slot_sizes.iter().map(|size| *size as usize).sum();
        let slots = self.table.iter().map(|record| slot_of(record.key()));
        let SlotRange { first, last } = self.descriptor.range;
        let slots = Vec::from_iter(slots.filter(|slot| (first..=last).contains(slot)));
        assert_eq!(keys, slots.len(), "keys by slot");
        let unowned = slots.iter().filter(|slot| !self.descriptor.slots.contains(**slot)).count();
        assert!(!self.is_serving() || self.unowned == unowned, "keys in slots that it lost");
        self.assert_database_sizes();
    }

    pub(super) fn digest(&self) -> u64 {
        if cfg!(debug_assertions) && !engine::internal::plant_switch::is_any_enabled() {
            self.assert_counts();
        }
        // A sum, because tables with the same records may store them in different orders.
        let all = self.table.iter().chain(self.fields.table.iter());
        let records = all.fold(0u64, |sum, record| sum.wrapping_add(hash(0, record.packed())));
        let others = self.sessions.sum().wrapping_add(sum_of(&self.times()));
        let others = others.wrapping_add(self.fingerprints.is_summed().into());
        let watches = self.watches.encode().map_or(0, |bytes| sum_of(&bytes));
        snapshot::digest(self.clock.now, records.wrapping_add(others).wrapping_add(watches))
    }

    /// The record of a key that has not expired at `time`.
    pub(super) fn record_at(&self, key: &[u8], time: u64) -> Option<&Record> {
        self.table.find(self.table.place(key), key).filter(|record| self.is_live(record, time))
    }

    /// Reports a change to the handoff of this partition, if there is one.
    #[inline]
    pub(super) fn track(&mut self, report: impl FnOnce(&mut Tracker)) {
        if let Some(tracker) = &mut self.descriptor.tracker {
            report(tracker);
        }
    }

    /// Reports to the handoff and the watches that a key is written.
    #[inline]
    pub(super) fn note_write(&mut self, place: u64, key: &[u8]) {
        self.track(|tracker| tracker.key_changed(place, key));
        self.watches.note_write(place);
    }

    /// Sets a hash field. Returns whether it is new.
    pub(super) fn put_field(
        &mut self,
        hash: u64,
        field: &[u8],
        value: &[u8],
        deadline: Option<u64>,
    ) -> bool {
        self.track(|tracker| tracker.field_written(hash, field));
        let is_new = self.fields.set(hash, field, value, deadline);
        if is_new {
            self.added_fields.note(field);
        }
        is_new
    }

    /// Removes a hash field. Returns whether it existed.
    pub(super) fn remove_field(&mut self, hash: u64, field: &[u8]) -> bool {
        self.track(|tracker| tracker.field_written(hash, field));
        self.fields.remove(hash, field)
    }

    /// Schedules the fields of a deleted hash, or the pages of a collection, to be freed.
    fn abandon(&mut self, key: &[u8], head: Head, is_collection: bool) {
        if is_collection && head.fields == 0 {
            return;
        }
        let hash = head.hash;
        self.track(|tracker| tracker.hash_deleted(key, hash));
        self.fields.abandon(hash);
    }

    /// Puts a string in place of whatever the key had, even if that has expired.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8], deadline: Option<u64>) {
        let place = self.table.place(key);
        self.put_in(place, self.table.locate(place, key), key, value, deadline);
    }

    /// Like [`Partition::put`], for a key that was looked up.
    pub(super) fn put_at(&mut self, found: Lookup<'_>, value: &[u8], deadline: Option<u64>) {
        self.put_in(found.place, found.location, found.key, value, deadline);
    }

    fn put_in(
        &mut self,
        place: u64,
        location: Option<Location>,
        key: &[u8],
        value: &[u8],
        deadline: Option<u64>,
    ) {
        self.note_write(place, key);
        let Some(location) = location else {
            return self.add(place, Record::new(key, value, b"", deadline));
        };
        let record = self.table.get_mut(location);
        let (head, before) = (record.head(), record.deadline());
        let is_collection = head.is_some() && record.kind().is_some();
        let size = record.packed().len();
        if !record.overwrite(value, deadline) {
            *record = Record::new(key, value, b"", deadline);
            self.fingerprints.note_stored(record);
        }
        self.record_bytes = self.record_bytes - size + record.packed().len();
        if let Some(head) = head {
            self.abandon(key, head, is_collection);
        }
        self.index_deadline((place, key), before, deadline);
    }

    /// Adds a record whose key is not in the table.
    pub(super) fn add(&mut self, place: u64, record: Record) {
        self.note_write(place, record.key());
        self.count_in_slot(record.key(), true);
        if let Some(deadline) = record.deadline() {
            self.deadlines.insert((deadline, place));
            self.count_expiry(record.key(), true);
        }
        if let Some(head) = record.head().filter(|head| head.has_ttl) {
            self.fields.ttl_index.note_key(head.hash, place);
        }
        self.had_collections |= record.kind().is_some();
        self.record_bytes += record.packed().len();
        self.fingerprints.note_stored(&record);
        self.table.insert(place, record);
    }

    /// Removes a key with all it has.
    pub(super) fn take(&mut self, place: u64, key: &[u8]) -> Option<Record> {
        let record = self.detach(place, key)?;
        if let Some(head) = record.head() {
            self.abandon(key, head, record.kind().is_some());
        }
        Some(record)
    }

    /// Removes a key that has expired, or a hash whose fields all have.
    pub(super) fn take_expired(&mut self, place: u64, key: &[u8]) {
        match self.take(place, key).is_some_and(|record| record.lives_at(self.clock.now)) {
            true => self.note_expired_fields(key, true),
            false => self.note_expired(key),
        }
        self.expired += 1;
    }

    /// Takes a key out; if it is a hash its fields stay.
    pub(super) fn detach(&mut self, place: u64, key: &[u8]) -> Option<Record> {
        let record = self.table.remove(place, key)?;
        if !Plant::DeletionNotTracked.is_enabled() {
            self.note_write(place, key);
        }
        if let Some(head) = record.head().filter(|head| head.has_ttl) {
            self.fields.ttl_index.forget_place(head.hash, place);
        }
        self.record_bytes -= record.packed().len();
        self.index_deadline((place, key), record.deadline(), None);
        self.count_in_slot(key, false);
        Some(record)
    }

    /// Notes that a record's deadline, if it had one, gave way to another, if it has one now.
    #[inline]
    pub(super) fn index_deadline(
        &mut self,
        (place, key): (u64, &[u8]),
        before: Option<u64>,
        after: Option<u64>,
    ) {
        if before != after {
            self.move_deadline((place, key), before, after);
        }
    }

    fn move_deadline(
        &mut self,
        (place, key): (u64, &[u8]),
        before: Option<u64>,
        after: Option<u64>,
    ) {
        if before.is_some() != after.is_some() {
            self.count_expiry(key, after.is_some());
        }
        if let Some(deadline) = before {
            // A key at the same place may have the same deadline: then the index entry stands for
            // it still.
            if !self.table.at(place).any(|r| r.deadline() == before) {
                self.deadlines.remove(&(deadline, place));
            }
        }
        if let Some(deadline) = after {
            self.deadlines.insert((deadline, place));
        }
    }

    fn count_in_slot(&mut self, key: &[u8], up: bool) {
        let slot = slot_of(key);
        if !up && self.unowned > 0 && !self.descriptor.slots.contains(slot) {
            self.unowned -= 1;
        }
        let index = slot.checked_sub(self.descriptor.range.first).map(usize::from);
        if let Some(size) = index.and_then(|index| self.slot_sizes.get_mut(index)) {
            *size = if up { size.saturating_add(1) } else { size.saturating_sub(1) };
        }
        self.count_in_database(key, index, up);
    }

    /// Removes up to `limit` expired keys, in order of expiry.
    #[inline(always)]
    pub(super) fn remove_expired(&mut self, limit: usize) {
        for _ in 0..limit {
            let Some(&(deadline, place)) = self.deadlines.first() else {
                return;
            };
            if deadline >= self.pins.limit(self.clock.now) {
                return;
            }
            let key = self.table.at(place).find(|r| r.deadline() == Some(deadline));
            match key.map(|record| record.key().to_vec()) {
                Some(key) => self.take_expired(place, &key),
                None => {
                    self.deadlines.remove(&(deadline, place));
                }
            }
        }
    }

    /// Removes up to `limit` expired hash fields.
    #[inline]
    pub(super) fn remove_expired_fields(&mut self, limit: usize) {
        if !self.fields.ttl_index.is_empty() {
            self.remove_expired_fields_now(limit);
        }
    }

    #[inline(never)]
    fn remove_expired_fields_now(&mut self, limit: usize) {
        for _ in 0..limit {
            let now = self.pins.limit(self.clock.now);
            let Some((hash, name)) = self.fields.remove_expired(now) else { return };
            let Some(place) = self.fields.ttl_index.key_of(hash) else { continue };
            let owns = |record: &&Record| record.head().is_some_and(|head| head.hash == hash);
            let owner = self.table.at(place).find(owns).map(|r| (r.key().to_vec(), r.head()));
            if let Some((key, Some(head))) = owner {
                self.track(|tracker| tracker.field_expired(&key, &name));
                self.put_head(place, &key, Head { fields: head.fields - 1, ..head });
                self.note_expired_fields(&key, head.fields == 1);
            }
        }
    }
}
