//! Stores the pages of collections.
//!
//! The value in a collection's key record is: the header that hashes have too (24 bytes), the type
//! (1), the seed (4, little-endian), and page 0. Every other page is stored as a hash field named
//! by its number (8, little-endian). The header counts those pages as its fields.

use super::Kind;
use crate::kv::format::hash;
use crate::kv::format::record::{Head, PREFIX_BYTES, Record};
use crate::kv::partition::Partition;
use crate::kv::storage::fields::Fields;
use crate::kv::storage::table::Location;
use crate::plant::CollectionPlant;

const ROOT_OFFSET: usize = Head::BYTES + PREFIX_BYTES;
/// [`PagesMut::allocate`] returns no lower number.
pub(in crate::kv) const FIXED_PAGES: u64 = 8;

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
            _ => {
                let page = self.fields.locate_page(self.id, number);
                page.map_or(&[], |page| self.fields.table.get(page).value())
            }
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
    /// The location of the key's record. No key is added or removed while the partition is borrowed
    /// here.
    location: Location,
    kind: Kind,
    head: Head,
    is_changed: bool,
}

impl<'a> CollectionMut<'a> {
    /// The record at `location` must be that of `key`, and hold a collection of this type.
    #[inline]
    pub(super) fn new(
        partition: &'a mut Partition,
        (place, location): (u64, Location),
        key: &'a [u8],
        kind: Kind,
    ) -> Self {
        let head = partition.table.get(location).head();
        let head = head.unwrap_or_else(|| unreachable!("a collection has a header"));
        Self { partition, place, key, location, kind, head, is_changed: false }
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
        let location = partition.table.locate(place, key);
        Self::new(
            partition,
            (place, location.unwrap_or_else(|| unreachable!("just added"))),
            key,
            kind,
        )
    }

    pub(crate) fn seed(&self) -> u64 {
        self.view().seed()
    }

    /// Returns the header. The first call marks the key as changed, for WATCH and handoffs.
    #[inline]
    fn touch(&mut self) -> Head {
        if !std::mem::replace(&mut self.is_changed, true) {
            let (place, key) = (self.place, self.key);
            self.partition.note_write(place, key);
            self.set_head(Head { version: self.head.version + 1, ..self.head });
        }
        self.head
    }

    fn set_head(&mut self, head: Head) {
        self.head = head;
        self.partition.table.get_mut(self.location).set_head(head);
    }

    #[cold]
    fn add_page(&mut self, number: u64) -> Location {
        let (id, fields) = (self.head.hash, self.head.fields + 1);
        self.partition.fields.set(id, &number.to_le_bytes(), b"", None);
        self.set_head(Head { fields, ..self.head });
        self.partition.fields.locate_page(id, number).unwrap_or_else(|| unreachable!("just added"))
    }

    fn edit_root(&mut self, len: usize) -> &mut [u8] {
        let Partition { table, record_bytes, .. } = &mut *self.partition;
        let record = table.get_mut(self.location);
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
        let inline = &self.partition.table.get(self.location).value()[Head::BYTES..];
        Collection { fields: &self.partition.fields, id: self.head.hash, kind: self.kind, inline }
    }

    fn edit(&mut self, number: u64, len: usize) -> &mut [u8] {
        let head = self.touch();
        if number == 0 {
            return self.edit_root(len);
        }
        if !CollectionPlant::PageNotTracked.is_enabled() {
            self.partition.track(|tracker| tracker.field_written(head.hash, &number.to_le_bytes()));
        }
        let page = self.partition.fields.locate_page(head.hash, number);
        let page = page.unwrap_or_else(|| self.add_page(number));
        self.partition.fields.resize_page(page, len)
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
