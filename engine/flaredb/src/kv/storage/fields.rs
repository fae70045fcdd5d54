//! Storage for the fields of all hashes in a partition, and for the pages of its collections.
//!
//! A hash's key holds a header with a unique hash ID. Each field is a record in one shared table,
//! keyed by that ID and the field name. Deleting or renaming a hash therefore takes constant time,
//! and snapshots copy fields in chunks, like keys. The fields of a deleted hash are freed a few per
//! applied entry.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, RangeBounds};

use smallvec::SmallVec;

use super::defragment::{IndexPosition, TablePosition};
use super::index_backlog::IndexBacklog;
use super::page_trace::PageTrace;
use super::table::{LOOK_AHEAD, Location, Table};
use super::ttl_index::{TtlIndex, TtlPosition};
use crate::kv::format::record::Record;

/// Bytes of a hash's number before a field's name.
pub(in crate::kv) const NUMBER_BYTES: usize = 8;
/// The approximate memory use of one field in the TTL index.
pub(in crate::kv) const DEADLINE_BYTES: usize = 70;
/// Fields of hashes that are gone freed with each entry.
const FREED_PER_ENTRY: usize = 256;
/// The number of fields freed for each new one. One entry may add many, and a hash that is replaced
/// again and again must not pile up.
const FREED_PER_FIELD: usize = 2;
/// Set in the IDs of collections. A batch of entries would free a whole large collection at the
/// rate of hash fields, so pages have their own rate.
const COLLECTION_BIT: u64 = 1 << 63;

/// The fields of all hashes of a group.
#[derive(Debug)]
pub(in crate::kv) struct Fields {
    /// Records whose keys are the number of a hash and the name of a field.
    pub(in crate::kv) table: Table,
    /// Hash and place of every field: finds all of one hash, in the order of a scan.
    index: BTreeSet<(u64, u64)>,
    /// The index of the fields that have a TTL.
    pub(in crate::kv) ttl_index: TtlIndex,
    /// Hashes that are gone and still have fields here.
    gone: BTreeSet<u64>,
    /// The number of the next hash.
    next: u64,
    /// Bytes of all records.
    bytes: usize,
    /// Set while the lookups of pages are recorded.
    pub(in crate::kv) trace: Option<Box<PageTrace>>,
}

/// Where a pass of defragmentation continues in [`Fields`].
#[derive(Debug, Default)]
pub(in crate::kv) struct FieldsPosition {
    table: TablePosition,
    index: IndexPosition<(u64, u64)>,
    ttl_index: TtlPosition,
}

fn name(hash: u64, field: &[u8]) -> SmallVec<u8, 64> {
    let mut name = SmallVec::<u8, 64>::from(&hash.to_le_bytes());
    name.extend_from_slice_copy(field);
    name
}

/// Like [`name`], for the page of a collection.
fn page_name(id: u64, number: u64) -> [u8; 16] {
    (u128::from(number) << 64 | u128::from(id)).to_le_bytes()
}

/// The hash whose field a record is; none if it is no field.
fn hash_of(record: &Record) -> Option<u64> {
    record.key().first_chunk::<NUMBER_BYTES>().map(|number| u64::from_le_bytes(*number))
}

/// The name of the field that a record is.
pub(in crate::kv) fn field(record: &Record) -> &[u8] {
    record.key().get(NUMBER_BYTES..).unwrap_or_default()
}

impl Fields {
    pub(in crate::kv) fn new(seed: u64) -> Self {
        Self {
            table: Table::new(seed),
            index: BTreeSet::new(),
            ttl_index: TtlIndex::default(),
            gone: BTreeSet::new(),
            next: 1,
            bytes: 0,
            trace: None,
        }
    }

    /// Moves the next fields or index entries to new allocations. Returns false at the end.
    pub(in crate::kv) fn defragment(&mut self, position: &mut FieldsPosition) -> bool {
        position.table.step(&mut self.table)
            || position.index.step(&mut self.index)
            || self.ttl_index.defragment(&mut position.ttl_index)
    }

    /// A number for a new hash.
    pub(in crate::kv) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// An ID for a new collection.
    pub(in crate::kv) fn collection_number(&mut self) -> u64 {
        self.number() | COLLECTION_BIT
    }

    /// A field.
    pub(in crate::kv) fn get(&self, hash: u64, field: &[u8]) -> Option<&Record> {
        let name = name(hash, field);
        self.table.find(self.table.place(&name), &name)
    }

    /// Finds a page of a collection in `table`.
    #[inline]
    pub(in crate::kv) fn locate_page(&self, id: u64, number: u64) -> Option<Location> {
        let name = page_name(id, number);
        let page = self.table.locate(self.table.place(&name), &name);
        if let Some(trace) = &self.trace {
            trace.note(id, number, page.is_some());
        }
        page
    }

    /// Resizes an existing page and returns it.
    #[inline]
    pub(in crate::kv) fn resize_page(&mut self, page: Location, len: usize) -> &mut [u8] {
        let record = self.table.get_mut(page);
        self.bytes = self.bytes - record.value().len() + len;
        record.resize_value(len)
    }

    /// Loads the slots of the first [`LOOK_AHEAD`] of these fields into the CPU cache.
    pub(in crate::kv) fn prefetch<'a>(&self, hash: u64, fields: impl Iterator<Item = &'a [u8]>) {
        let places = fields.take(LOOK_AHEAD).map(|field| self.table.place(&name(hash, field)));
        self.table.fetch(&SmallVec::<u64, LOOK_AHEAD>::from_iter(places));
    }

    /// Loads the records that [`Fields::page`] will visit into the CPU cache.
    pub(in crate::kv) fn prefetch_page(&self, hash: u64, from: u64, count: usize) {
        let entries = self.index.range((hash, from)..=(hash, u64::MAX)).take(count);
        let places = Vec::from_iter(entries.map(|(_, place)| *place));
        places.chunks(LOOK_AHEAD).for_each(|places| self.table.fetch(places));
    }

    /// Sets a field; whether it is a new one.
    #[inline]
    pub(in crate::kv) fn set(
        &mut self,
        hash: u64,
        field: &[u8],
        value: &[u8],
        deadline: Option<u64>,
    ) -> bool {
        self.set_with_backlog(hash, field, value, deadline, None)
    }

    /// Like [`Fields::set`]. With a backlog, the hash must not be used until
    /// [`Fields::index_some`] has emptied it.
    pub(in crate::kv) fn set_with_backlog(
        &mut self,
        hash: u64,
        field: &[u8],
        value: &[u8],
        deadline: Option<u64>,
        backlog: Option<&mut IndexBacklog>,
    ) -> bool {
        let name = name(hash, field);
        let place = self.table.place(&name);
        let Some(record) = self.table.find_mut(place, &name) else {
            self.add(hash, place, Record::new(&name, value, b"", deadline), backlog);
            self.free(FREED_PER_FIELD);
            return true;
        };
        let (size, before) = (record.packed().len(), record.deadline());
        if !record.overwrite(value, deadline) {
            *record = Record::new(&name, value, b"", deadline);
        }
        self.bytes = self.bytes - size + record.packed().len();
        self.move_deadline(hash, place, before, deadline);
        false
    }

    /// Moves up to `count_max` fields from the backlog to the index. Returns their number.
    pub(in crate::kv) fn index_some(
        &mut self,
        hash: u64,
        backlog: &mut IndexBacklog,
        count_max: usize,
    ) -> usize {
        for count in 0..count_max {
            let Some(place) = backlog.pop() else { return count };
            self.index.insert((hash, place));
        }
        count_max
    }

    /// Sets or removes the deadline of a field, if the field exists.
    pub(in crate::kv) fn set_deadline(&mut self, hash: u64, field: &[u8], deadline: Option<u64>) {
        let name = name(hash, field);
        let place = self.table.place(&name);
        let Some(record) = self.table.find_mut(place, &name) else { return };
        let (size, before) = (record.packed().len(), record.deadline());
        record.set_deadline(deadline);
        self.bytes = self.bytes - size + record.packed().len();
        self.move_deadline(hash, place, before, deadline);
    }

    #[inline]
    fn move_deadline(&mut self, hash: u64, place: u64, before: Option<u64>, after: Option<u64>) {
        if before != after {
            self.unindex_deadline(hash, place, before);
            after.iter().for_each(|at| self.ttl_index.add(hash, *at, place));
        }
    }

    /// Removes a field's deadline, if it had one, from the TTL index. Another field at the same
    /// place may still have that deadline.
    fn unindex_deadline(&mut self, hash: u64, place: u64, deadline: Option<u64>) {
        let Some(at) = deadline else { return };
        self.ttl_index.count_down(hash);
        let same = |record: &Record| record.deadline() == deadline;
        if !self.at(hash, place).any(same) {
            self.ttl_index.remove_of(hash, at, place);
        }
        if !self.table.at(place).any(same) {
            self.ttl_index.remove(at, place);
        }
    }

    fn add(&mut self, hash: u64, place: u64, record: Record, backlog: Option<&mut IndexBacklog>) {
        record.deadline().iter().for_each(|at| self.ttl_index.add(hash, *at, place));
        self.bytes += record.packed().len();
        match backlog {
            Some(backlog) => backlog.push(place),
            None => _ = self.index.insert((hash, place)),
        }
        self.table.insert(place, record);
    }

    /// Removes a field; whether it was there.
    pub(in crate::kv) fn remove(&mut self, hash: u64, field: &[u8]) -> bool {
        let name = name(hash, field);
        self.take(hash, self.table.place(&name), &name)
    }

    fn take(&mut self, hash: u64, place: u64, name: &[u8]) -> bool {
        let Some(record) = self.table.remove(place, name) else {
            return false;
        };
        self.bytes -= record.packed().len();
        self.unindex_deadline(hash, place, record.deadline());
        // Another field of the hash may have the same place.
        if !self.table.at(place).any(|other| hash_of(other) == Some(hash)) {
            self.index.remove(&(hash, place));
        }
        true
    }

    /// Removes the field with the earliest deadline, if that is before `clock`. Returns its hash
    /// and the key of its record.
    pub(in crate::kv) fn remove_expired(&mut self, clock: u64) -> Option<(u64, Vec<u8>)> {
        let (deadline, place) = self.ttl_index.first().filter(|(deadline, _)| *deadline < clock)?;
        let dead = self.table.at(place).find(|record| record.deadline() == Some(deadline))?;
        let (hash, name) = (hash_of(dead)?, dead.key().to_vec());
        self.take(hash, place, &name);
        Some((hash, name))
    }

    /// The fields of a hash, in the order of a scan.
    pub(in crate::kv) fn of(&self, hash: u64) -> impl Iterator<Item = &Record> {
        self.index
            .range((hash, 0)..=(hash, u64::MAX))
            .flat_map(move |(_, place)| self.at(hash, *place))
    }

    fn at(&self, hash: u64, place: u64) -> impl Iterator<Item = &Record> {
        self.table.at(place).filter(move |record| hash_of(record) == Some(hash))
    }

    /// The record with this key: a hash ID and a field name. `None` if its hash was deleted.
    pub(in crate::kv) fn by_name(&self, name: &[u8]) -> Option<&Record> {
        let record = self.table.find(self.table.place(name), name)?;
        hash_of(record).filter(|hash| !self.gone.contains(hash)).map(|_| record)
    }

    /// Removes the record with this key, if there is one.
    pub(in crate::kv) fn remove_by_name(&mut self, name: &[u8]) {
        if let Some(hash) = name.first_chunk() {
            self.take(u64::from_le_bytes(*hash), self.table.place(name), name);
        }
    }

    /// Like [`Table::walk`], over the fields of one hash. Visits none of a deleted hash.
    pub(in crate::kv) fn walk<'a>(
        &'a self,
        hash: u64,
        from: u64,
        mut visit: impl FnMut(&'a Record) -> ControlFlow<()>,
    ) -> Option<u64> {
        if self.gone.contains(&hash) {
            return None;
        }
        let (mut colliding, mut enough) = (Vec::new(), false);
        for (_, place) in self.index.range((hash, from)..=(hash, u64::MAX)) {
            if enough {
                return Some(*place);
            }
            colliding.extend(self.at(hash, *place));
            colliding.sort_unstable_by_key(|record| record.key());
            colliding.drain(..).for_each(|record| enough |= visit(record).is_break());
        }
        None
    }

    /// Removes up to `count` fields of any hash. Returns whether some remain.
    pub(in crate::kv) fn discard(&mut self, count: usize) -> bool {
        for _ in 0..count {
            let first = self.index.first().and_then(|(hash, place)| self.at(*hash, *place).next());
            let Some(name) = first.map(|record| record.key().to_vec()) else { break };
            self.remove_by_name(&name);
        }
        !self.index.is_empty()
    }

    /// Whether fields of deleted hashes may remain.
    pub(in crate::kv) fn has_garbage(&self) -> bool {
        !self.gone.is_empty()
    }

    /// The ID that the next new hash gets.
    pub(in crate::kv) fn next_number(&self) -> u64 {
        self.next
    }

    pub(in crate::kv) fn set_next_number(&mut self, next: u64) {
        self.next = next;
    }

    /// Visits about `count` fields of a hash from a place on, or fewer if `visit` says that it has
    /// enough, and never only some of those at one place. Gives the place to go on from, or none at
    /// the end.
    pub(in crate::kv) fn page<'a>(
        &'a self,
        hash: u64,
        from: u64,
        count: usize,
        mut visit: impl FnMut(&'a Record) -> ControlFlow<()>,
    ) -> Option<u64> {
        let (mut visited, mut enough) = (0, false);
        for (_, place) in self.index.range((hash, from)..=(hash, u64::MAX)) {
            if visited >= count || enough {
                return Some(*place);
            }
            for record in self.at(hash, *place) {
                enough |= visit(record).is_break();
                visited += 1;
            }
        }
        None
    }

    /// A hash is gone: its fields are freed by and by.
    pub(in crate::kv) fn abandon(&mut self, hash: u64) {
        self.gone.insert(hash);
        self.ttl_index.forget_key(hash);
    }

    /// Frees some fields of hashes that are gone.
    #[inline(always)]
    pub(in crate::kv) fn free_some(&mut self) {
        if !self.gone.is_empty() {
            self.free_of(..COLLECTION_BIT, FREED_PER_ENTRY);
        }
    }

    /// Frees up to `pages` pages of deleted collections.
    #[inline(always)]
    pub(in crate::kv) fn free_pages(&mut self, pages: usize) {
        if !self.gone.is_empty() {
            self.free_of(COLLECTION_BIT.., pages);
        }
    }

    /// Frees up to `records` fields and pages of deleted keys.
    pub(in crate::kv) fn free(&mut self, records: usize) {
        self.free_of(.., records);
    }

    fn free_of(&mut self, ids: impl RangeBounds<u64> + Clone, records: usize) {
        for _ in 0..records {
            let Some(&hash) = self.gone.range(ids.clone()).next() else {
                return;
            };
            let first = self.of(hash).next().map(|record| record.key().to_vec());
            match first {
                Some(name) => {
                    self.take(hash, self.table.place(&name), &name);
                }
                None => {
                    self.gone.remove(&hash);
                }
            }
        }
    }

    /// Takes the index of all fields, for the caller to free at leisure; their table was taken.
    pub(in crate::kv) fn take_index(&mut self) -> BTreeSet<(u64, u64)> {
        self.gone.clear();
        self.bytes = 0;
        std::mem::take(&mut self.index)
    }

    /// Bytes of all records.
    pub(in crate::kv) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory use of all fields, in bytes.
    pub(in crate::kv) fn memory(&self, slot_bytes: usize) -> usize {
        let expiring = self.ttl_index.len() * DEADLINE_BYTES;
        self.bytes + self.table.overhead_bytes() + self.table.len() * slot_bytes + expiring
    }

    /// The state that a snapshot needs besides the records: the number of the next hash, then the
    /// numbers of the deleted hashes.
    pub(in crate::kv) fn numbers(&self) -> Vec<u64> {
        std::iter::once(self.next).chain(self.gone.iter().copied()).collect()
    }

    /// Restores the state that [`Fields::numbers`] returned.
    pub(in crate::kv) fn resume(&mut self, mut numbers: impl Iterator<Item = u64>) {
        self.next = numbers.next().unwrap_or(1);
        self.gone = numbers.collect();
    }

    /// Takes a record out of a snapshot; whether it is a field that was not there.
    pub(in crate::kv) fn restore(&mut self, record: Record) -> bool {
        let place = self.table.place(record.key());
        let new = self.table.find(place, record.key()).is_none();
        match hash_of(&record) {
            Some(hash) if new => self.add(hash, place, record, None),
            _ => return false,
        }
        true
    }
}
