//! Stores the pages of collections.
//!
//! The value in a collection's key record is: the header that hashes have too (24 bytes), the type
//! (1), the seed (4, little-endian), and page 0. Every other page is stored as a hash field named
//! by its number (8, little-endian). The header counts those pages as its fields.

use super::Kind;
use crate::kv::fields::Fields;
use crate::kv::record::{Head, Record};
use crate::kv::{Partition, hash};
use crate::plant::CollectionPlant;

/// The bytes between the header and page 0.
pub(in crate::kv) const PREFIX_BYTES: usize = 5;
const ROOT_OFFSET: usize = Head::BYTES + PREFIX_BYTES;
/// [`PagesMut::allocate`] returns no lower number.
const FIXED_PAGES: u64 = 8;

/// Read access to numbered pages.
pub(crate) trait Pages<'a>: Copy {
    /// Returns a page. An absent page is empty.
    fn page(self, number: u64) -> &'a [u8];
}

/// Write access to numbered pages. A type may use pages 0 to 7 without allocating them.
pub(crate) trait PagesMut {
    type View<'a>: Pages<'a>
    where
        Self: 'a;

    fn view(&self) -> Self::View<'_>;

    /// Creates or resizes a page, and returns it. The prefix is kept, and new bytes are zero.
    fn edit(&mut self, number: u64, len: usize) -> &mut [u8];

    /// Returns an unused page number.
    fn allocate(&mut self) -> u64;

    fn free(&mut self, number: u64);
}

/// A stored collection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Collection<'a> {
    fields: &'a Fields,
    id: u64,
    kind: Kind,
    /// The prefix and page 0.
    inline: &'a [u8],
}

impl Collection<'_> {
    pub(crate) fn kind(self) -> Kind {
        self.kind
    }

    /// Keys the hashes of members. Clients cannot predict it, and a copy keeps it.
    pub(crate) fn seed(self) -> u64 {
        self.inline[1..].first_chunk().map_or(0, |seed| u32::from_le_bytes(*seed).into())
    }
}

impl<'a> Pages<'a> for Collection<'a> {
    #[inline]
    fn page(self, number: u64) -> &'a [u8] {
        match number {
            0 => &self.inline[PREFIX_BYTES..],
            _ => self.fields.page_of(self.id, number).map_or(&[], Record::value),
        }
    }
}

impl Partition {
    pub(in crate::kv) fn new_collection(&mut self) -> Head {
        Head { hash: self.fields.collection_number(), fields: 0, version: 0, has_ttl: false }
    }

    /// The collection in a key's record, unless that holds a string or a hash.
    #[inline]
    pub(in crate::kv) fn collection<'a>(&'a self, record: &'a Record) -> Option<Collection<'a>> {
        let (kind, id) = (record.kind()?, record.head()?.hash);
        Some(Collection { fields: &self.fields, id, kind, inline: &record.value()[Head::BYTES..] })
    }
}

/// A stored collection, open for changes.
#[derive(Debug)]
pub(crate) struct CollectionMut<'a> {
    partition: &'a mut Partition,
    place: u64,
    key: &'a [u8],
    /// The header, once this has changed the collection.
    head: Option<Head>,
}

impl<'a> CollectionMut<'a> {
    /// The key must hold a collection.
    pub(super) fn new(partition: &'a mut Partition, place: u64, key: &'a [u8]) -> Self {
        Self { partition, place, key, head: None }
    }

    /// The key must not exist.
    pub(super) fn create(
        partition: &'a mut Partition,
        place: u64,
        key: &'a [u8],
        kind: Kind,
    ) -> Self {
        let head = partition.new_collection();
        let [a, b, c, d, ..] = hash(!partition.descriptor.seed, key).to_le_bytes();
        partition.add(place, Record::collection(key, head, &[kind as u8, a, b, c, d], None));
        Self::new(partition, place, key)
    }

    pub(crate) fn seed(&self) -> u64 {
        self.view().seed()
    }

    fn record_mut(&mut self) -> &mut Record {
        let record = self.partition.table.find_mut(self.place, self.key);
        record.unwrap_or_else(|| unreachable!("an open collection has a key"))
    }

    /// Returns the header. The first call marks the key as changed, for WATCH and handoffs.
    fn touch(&mut self) -> Head {
        if let Some(head) = self.head {
            return head;
        }
        let (place, key) = (self.place, self.key);
        self.partition.track(|tracker| tracker.key_changed(place, key));
        let record = self.record_mut();
        let mut head = record.head().unwrap_or_else(|| unreachable!("a collection has a header"));
        head.version += 1;
        record.set_head(head);
        *self.head.insert(head)
    }

    fn set_head(&mut self, head: Head) {
        self.head = Some(head);
        self.record_mut().set_head(head);
    }

    fn edit_root(&mut self, len: usize) -> &mut [u8] {
        let Partition { table, record_bytes, .. } = &mut *self.partition;
        let record = table.find_mut(self.place, self.key);
        let record = record.unwrap_or_else(|| unreachable!("an open collection has a key"));
        *record_bytes = *record_bytes - record.value().len() + ROOT_OFFSET + len;
        &mut record.resize_value(ROOT_OFFSET + len)[ROOT_OFFSET..]
    }
}

impl PagesMut for CollectionMut<'_> {
    type View<'a>
        = Collection<'a>
    where
        Self: 'a;

    #[inline]
    fn view(&self) -> Collection<'_> {
        let record = self.partition.table.find(self.place, self.key);
        let collection = record.and_then(|record| self.partition.collection(record));
        collection.unwrap_or_else(|| unreachable!("an open collection has a key"))
    }

    fn edit(&mut self, number: u64, len: usize) -> &mut [u8] {
        let head = self.touch();
        if number == 0 {
            return self.edit_root(len);
        }
        if !CollectionPlant::PageNotTracked.is_enabled() {
            self.partition.track(|tracker| tracker.field_written(head.hash, &number.to_le_bytes()));
        }
        if self.partition.fields.page_of(head.hash, number).is_none() {
            self.partition.fields.set(head.hash, &number.to_le_bytes(), b"", None);
            self.set_head(Head { fields: head.fields + 1, ..head });
        }
        self.partition.fields.resize_page(head.hash, number, len)
    }

    fn allocate(&mut self) -> u64 {
        // The version never decreases, so it also serves as the page counter.
        let head = self.touch();
        self.set_head(Head { version: head.version + 1, ..head });
        FIXED_PAGES + head.version
    }

    fn free(&mut self, number: u64) {
        let head = self.touch();
        if number == 0 {
            self.edit_root(0);
        } else if self.partition.remove_field(head.hash, &number.to_le_bytes()) {
            self.set_head(Head { fields: head.fields - 1, ..head });
        }
    }
}
