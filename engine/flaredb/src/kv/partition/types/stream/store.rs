//! The page layout of a stream. It is replicated state and a disk format.
//!
//! ```text
//! page 0   last ID (ms, sequence), highest deleted ID (ms, sequence), entries added:
//!          five little-endian 64-bit integers
//! page 1   root of the sorted tree of entries
//! page 2   schemas: strings, each holding the field names of an entry as strings
//!
//! entry    ID, schema number (one byte, from 1), values as strings
//!          or ID, 0, field names and values alternating as strings
//! ID       ms and sequence, each as a byte count and that many big-endian bytes without leading
//!          zeros, so that entries sort by ID
//! string   varint length, bytes
//! ```
//!
//! Pages 3 to 7 hold the [consumer groups](super::groups).
//!
//! Schemas save repeating the field names in every entry. The first distinct lists of names get
//! one, until the page is full. The page is cleared when the stream becomes empty.

use std::ops::Range;

use smallvec::SmallVec;

use crate::kv::format::codec::{Reader, put_bytes};
use crate::kv::partition::types::tree::Tree;
use crate::kv::partition::types::{Pages, PagesMut};
use crate::rdb::{StreamId, StreamMetadata};

const METADATA_PAGE: u64 = 0;
const ENTRIES: Tree = Tree::at(1);
const SCHEMA_PAGE: u64 = 2;

/// Limits of the schema page, which every XADD searches.
pub(crate) const SCHEMAS_MAX: usize = 32;
pub(crate) const SCHEMA_BYTES_MAX: usize = 4096;
/// The schema number of an entry that holds its own field names.
const NO_SCHEMA: u8 = 0;

/// The bytes of an entry in a reply besides its fields, and those of each name or value, at most.
const REPLY_BYTES: (usize, usize) = (64, 16);

/// A key or a small entry of a tree.
pub(super) type Encoded = SmallVec<u8, 64>;

/// A stored entry.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    bytes: &'a [u8],
    schemas: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(super) fn id(self) -> StreamId {
        split_id(self.bytes).0
    }

    /// Returns the size of the entry in bytes.
    pub(super) fn size(self) -> usize {
        self.bytes.len()
    }

    /// Returns an upper bound of its size in a reply. Deliveries depend on it, so it cannot change.
    pub(super) fn reply_bytes(self) -> usize {
        let field = |(name, value): (&[u8], &[u8])| name.len() + value.len() + 2 * REPLY_BYTES.1;
        REPLY_BYTES.0 + self.fields().map(field).sum::<usize>()
    }

    pub(super) fn fields(self) -> StreamFields<'a> {
        let rest = split_id(self.bytes).1;
        let schema = usize::from(rest[0]).checked_sub(1);
        let names = schema.and_then(|index| strings(self.schemas).nth(index)).map(Reader);
        StreamFields { names, own: Reader(&rest[1..]) }
    }
}

/// An iterator over the field names and values of a stream entry.
#[derive(Clone, Debug)]
pub struct StreamFields<'a> {
    /// The schema, if the entry has one.
    names: Option<Reader<'a>>,
    own: Reader<'a>,
}

impl<'a> Iterator for StreamFields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let name = self.names.as_mut().unwrap_or(&mut self.own).bytes()?;
        Some((name, self.own.bytes()?))
    }
}

fn strings(bytes: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    let mut reader = Reader(bytes);
    std::iter::from_fn(move || reader.bytes())
}

fn put_number(out: &mut Encoded, number: u64) {
    let digits = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
    out.push(digits.len() as u8);
    out.extend_from_slice_copy(digits);
}

pub(super) fn encode_number(number: u64) -> Encoded {
    let mut out = Encoded::new();
    put_number(&mut out, number);
    out
}

pub(super) fn encode_id(id: StreamId) -> Encoded {
    let mut out = encode_number(id.ms());
    put_number(&mut out, id.sequence());
    out
}

/// Decodes the numbers at the start of these bytes.
pub(super) struct Numbers<'a>(pub(super) &'a [u8]);

impl Iterator for Numbers<'_> {
    type Item = u64;

    #[inline]
    fn next(&mut self) -> Option<u64> {
        let (count, rest) = self.0.split_first()?;
        let digits;
        (digits, self.0) = rest.split_at(usize::from(*count));
        Some(digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit)))
    }
}

impl Numbers<'_> {
    /// Returns a number that the layout requires.
    pub(super) fn number(&mut self) -> u64 {
        self.next().unwrap_or_else(|| unreachable!("a stored entry is complete"))
    }

    pub(super) fn id(&mut self) -> StreamId {
        StreamId::new(self.number(), self.number())
    }
}

fn split_id(entry: &[u8]) -> (StreamId, &[u8]) {
    let mut numbers = Numbers(entry);
    (numbers.id(), numbers.0)
}

pub(super) fn metadata<'a>(pages: impl Pages<'a>) -> StreamMetadata {
    let mut reader = Reader(pages.page(METADATA_PAGE));
    let [last_ms, last, deleted_ms, deleted, added] = [(); 5].map(|()| reader.u64().unwrap_or(0));
    StreamMetadata {
        last_id: StreamId::new(last_ms, last),
        max_deleted_id: StreamId::new(deleted_ms, deleted),
        entries_added: added,
    }
}

pub(super) fn set_metadata(pages: &mut impl PagesMut, metadata: StreamMetadata) {
    let StreamMetadata { last_id: last, max_deleted_id: deleted, entries_added } = metadata;
    let words = [last.ms(), last.sequence(), deleted.ms(), deleted.sequence(), entries_added];
    let bytes = words.map(u64::to_le_bytes);
    pages.edit(METADATA_PAGE, size_of_val(&bytes)).copy_from_slice(bytes.as_flattened());
}

pub(super) fn len<'a>(pages: impl Pages<'a>) -> u64 {
    ENTRIES.len(pages)
}

/// Returns the number of entries with an ID below `id`.
pub(super) fn rank<'a>(pages: impl Pages<'a>, id: StreamId) -> u64 {
    ENTRIES.lower_bound(pages, &encode_id(id)).0
}

/// Returns the number of entries with an ID up to and including `id`.
pub(super) fn rank_after<'a>(pages: impl Pages<'a>, id: StreamId) -> u64 {
    id.next().map_or_else(|| len(pages), |next| rank(pages, next))
}

pub(super) fn get<'a>(pages: impl Pages<'a>, rank: u64) -> Option<Entry<'a>> {
    Some(Entry { bytes: ENTRIES.get(pages, rank)?, schemas: pages.page(SCHEMA_PAGE) })
}

pub(super) fn find<'a>(pages: impl Pages<'a>, id: StreamId) -> Option<Entry<'a>> {
    let key = encode_id(id);
    let bytes = ENTRIES.seek(pages, &key).filter(|entry| entry.starts_with(&key))?;
    Some(Entry { bytes, schemas: pages.page(SCHEMA_PAGE) })
}

pub(super) fn last<'a>(pages: impl Pages<'a>) -> Option<Entry<'a>> {
    get(pages, len(pages).checked_sub(1)?)
}

pub(super) fn range<'a>(
    pages: impl Pages<'a>,
    ranks: Range<u64>,
) -> impl Iterator<Item = Entry<'a>> {
    let schemas = pages.page(SCHEMA_PAGE);
    ENTRIES.range(pages, ranks).map(move |bytes| Entry { bytes, schemas })
}

pub(super) fn range_rev<'a>(
    pages: impl Pages<'a>,
    ranks: Range<u64>,
) -> impl Iterator<Item = Entry<'a>> {
    let schemas = pages.page(SCHEMA_PAGE);
    ENTRIES.range_rev(pages, ranks).map(move |bytes| Entry { bytes, schemas })
}

/// Adds an entry whose ID is above the last ID. `fields` alternates names and values.
pub(super) fn append(pages: &mut impl PagesMut, id: StreamId, fields: &[&[u8]]) {
    let schema = schema_for(pages, fields.iter().step_by(2).copied());
    let mut entry = Vec::with_capacity(20 + fields.iter().map(|s| s.len() + 2).sum::<usize>());
    entry.extend_from_slice(&encode_id(id));
    entry.push(schema);
    for [field, value] in fields.as_chunks().0 {
        if schema == NO_SCHEMA {
            put_bytes(&mut entry, field);
        }
        put_bytes(&mut entry, value);
    }
    ENTRIES.insert(pages, &entry);
    let old = metadata(pages.view());
    set_metadata(
        pages,
        StreamMetadata { last_id: id, entries_added: old.entries_added + 1, ..old },
    );
}

/// Finds or adds the schema of these names. Returns [`NO_SCHEMA`] if there is no room for it.
fn schema_for<'n>(pages: &mut impl PagesMut, names: impl Iterator<Item = &'n [u8]> + Clone) -> u8 {
    let (count, start) = {
        let page = pages.view().page(SCHEMA_PAGE);
        if let Some(index) = strings(page).position(|schema| strings(schema).eq(names.clone())) {
            return index as u8 + 1;
        }
        (strings(page).count(), page.len())
    };
    let size = names.clone().map(|name| name.len() + 1).sum::<usize>();
    if count == SCHEMAS_MAX || start + size > SCHEMA_BYTES_MAX {
        return NO_SCHEMA;
    }
    let (mut schema, mut added) = (Vec::new(), Vec::new());
    names.for_each(|name| put_bytes(&mut schema, name));
    put_bytes(&mut added, &schema);
    pages.edit(SCHEMA_PAGE, start + added.len())[start..].copy_from_slice(&added);
    count as u8 + 1
}

/// Removes one entry as XDEL does. Returns whether it existed.
pub(super) fn delete(pages: &mut impl PagesMut, id: StreamId) -> bool {
    let (rank, old) = (rank(pages.view(), id), metadata(pages.view()));
    let exists = get(pages.view(), rank).is_some_and(|entry| entry.id() == id);
    if exists {
        remove(pages, rank..rank + 1);
        set_metadata(pages, StreamMetadata { max_deleted_id: old.max_deleted_id.max(id), ..old });
    }
    exists
}

pub(super) fn remove(pages: &mut impl PagesMut, ranks: Range<u64>) {
    if ranks.is_empty() {
        return;
    }
    ENTRIES.remove_range(pages, ranks);
    if len(pages.view()) == 0 {
        pages.free(SCHEMA_PAGE);
    }
}
