//! The keys that an [`Operation`](super::Operation) sees.

use std::ops::Range;

use super::{Collection, CollectionMut, Error, Kind, Result};
use crate::kv::format::entry::Life;
use crate::kv::format::record::Record;
use crate::kv::partition::Partition;
use crate::kv::storage::table::Location;

/// Read access to a partition at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Db<'a> {
    partition: &'a Partition,
    time: u64,
}

impl<'a> Db<'a> {
    pub(in crate::kv) fn new(partition: &'a Partition, time: u64) -> Self {
        Self { partition, time }
    }

    /// The collection at a key. Fails if the key has another type.
    pub(crate) fn get(&self, key: &[u8], kind: Kind) -> Result<Option<Collection<'a>>> {
        match self.get_any(key)? {
            Some(found) if found.kind() != kind => Err(Error::WRONG_TYPE),
            found => Ok(found),
        }
    }

    /// The type of the collection at a key. Fails if the key is a string or a hash.
    pub(crate) fn kind(&self, key: &[u8]) -> Result<Option<Kind>> {
        Ok(self.get_any(key)?.map(Collection::kind))
    }

    /// The string at a key. Fails if the key has another type.
    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<&'a [u8]>> {
        match self.partition.record_at(key, self.time) {
            Some(record) if record.has_head() => Err(Error::WRONG_TYPE),
            found => Ok(found.map(Record::value)),
        }
    }

    pub(crate) fn exists(&self, key: &[u8]) -> bool {
        self.partition.record_at(key, self.time).is_some()
    }

    /// The collection at a key. Fails if the key is a string or a hash.
    pub(super) fn get_any(&self, key: &[u8]) -> Result<Option<Collection<'a>>> {
        let record = self.partition.record_at(key, self.time);
        record.map(|record| self.partition.collection(record).ok_or(Error::WRONG_TYPE)).transpose()
    }

    /// The group clock in Unix milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.partition.clock.date_of(self.time)
    }
}

/// Write access to a partition at its clock.
#[derive(Debug)]
pub(crate) struct DbMut<'a>(&'a mut Partition);

impl<'a> DbMut<'a> {
    pub(in crate::kv) fn new(partition: &'a mut Partition) -> Self {
        Self(partition)
    }

    pub(crate) fn view(&self) -> Db<'_> {
        Db::new(self.0, self.0.clock.now)
    }

    /// The group clock in Unix milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.view().now_ms()
    }

    /// The collection at a key. Fails if the key has another type.
    pub(crate) fn open<'s>(
        &'s mut self,
        key: &'s [u8],
        kind: Kind,
    ) -> Result<Option<CollectionMut<'s>>> {
        let place = self.0.table.place(key);
        let location = self.locate(place, key, kind)?;
        Ok(location.map(|location| CollectionMut::new(self.0, (place, location), key, kind)))
    }

    /// Like [`DbMut::open`], but creates an empty collection if the key does not exist.
    pub(crate) fn open_or_create<'s>(
        &'s mut self,
        key: &'s [u8],
        kind: Kind,
    ) -> Result<CollectionMut<'s>> {
        let place = self.0.table.place(key);
        Ok(match self.locate(place, key, kind)? {
            Some(location) => CollectionMut::new(self.0, (place, location), key, kind),
            None => CollectionMut::create(self.0, place, key, kind),
        })
    }

    /// Replaces the key's value and expiry with an empty collection.
    pub(crate) fn replace<'s>(&'s mut self, key: &'s [u8], kind: Kind) -> CollectionMut<'s> {
        self.delete(key);
        let place = self.0.table.place(key);
        CollectionMut::create(self.0, place, key, kind)
    }

    /// Creates or resizes the string at a key, and edits it. The prefix and the expiry are kept,
    /// and new bytes are zero. The key must not have another type. `edit` gets the whole string,
    /// and may change only `ranges`.
    pub(crate) fn edit_string(
        &mut self,
        key: &[u8],
        len: usize,
        ranges: impl Iterator<Item = Range<usize>> + Clone,
        edit: impl FnOnce(&mut [u8]),
    ) {
        let mut found = self.0.lookup(key);
        if !found.exists() {
            self.0.put_at(found, b"", None);
            found = self.0.lookup(key);
        }
        self.0.note_string_edit();
        self.0.edit_string(found, len, ranges, edit);
    }

    /// Replaces the key's value with a string.
    pub(crate) fn set_string(&mut self, key: &[u8], value: &[u8], life: Life) {
        let found = self.0.lookup(key);
        self.0.put_at(found, value, self.0.deadline(life, found.deadline));
        self.0.note_string_edit();
    }

    /// Deletes a key of any type. Returns whether it existed.
    pub(crate) fn delete(&mut self, key: &[u8]) -> bool {
        self.0.delete(key)
    }

    /// Finds a key's record, and removes it if it has expired.
    #[inline]
    fn locate(&mut self, place: u64, key: &[u8], kind: Kind) -> Result<Option<Location>> {
        let Some(location) = self.0.table.locate(place, key) else { return Ok(None) };
        let record = self.0.table.get(location);
        if record.kind() == Some(kind) && record.lives_at(self.0.clock.now) {
            return Ok(Some(location));
        }
        if self.0.lookup(key).exists() { Err(Error::WRONG_TYPE) } else { Ok(None) }
    }
}
