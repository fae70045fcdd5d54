//! Page 0 of sets and sorted sets. Its first byte names the encoding.
//!
//! A *packed* collection is only this page: the byte [`PACKED`], the number of members in one
//! byte, and the entries. An *indexed* collection has only the byte [`INDEXED`] here. A collection
//! never returns to a smaller encoding. The thresholds are Redis's defaults.

use std::ops::Range;

use crate::kv::partition::types::{CollectionMut, Pages, PagesMut};

pub(crate) const PACKED: u8 = 0;
pub(crate) const INDEXED: u8 = 1;

/// The most members of a packed collection.
pub(crate) const MEMBERS_MAX: u64 = 128;
/// The longest member of a packed collection.
pub(crate) const MEMBER_BYTES_MAX: usize = 64;

pub(crate) const HEADER_BYTES: usize = 2;

/// Returns the number of members of a packed page. A new collection's page is empty.
pub(crate) fn len(page: &[u8]) -> u64 {
    page.get(1).map_or(0, |&count| count.into())
}

/// Returns the entries of a packed page.
pub(crate) fn entries(page: &[u8]) -> &[u8] {
    page.get(HEADER_BYTES..).unwrap_or_default()
}

/// Returns whether a packed collection of `len` members can take `member` too.
pub(crate) fn has_room(len: u64, member: &[u8]) -> bool {
    len < MEMBERS_MAX && member.len() <= MEMBER_BYTES_MAX
}

/// Inserts an entry at this offset of the entries.
pub(crate) fn insert(pages: &mut CollectionMut<'_>, offset: usize, entry: &[u8]) {
    if pages.view().page(0).is_empty() {
        reset(pages, &[PACKED, 0]);
    }
    insert_bytes(pages, HEADER_BYTES + offset, entry)[1] += 1;
}

/// Removes the `count` entries at these offsets of the entries.
pub(crate) fn remove(pages: &mut CollectionMut<'_>, offsets: Range<usize>, count: u64) {
    remove_bytes(pages, HEADER_BYTES + offsets.start..HEADER_BYTES + offsets.end)[1] -= count as u8;
}

/// Replaces the whole page.
pub(crate) fn reset(pages: &mut CollectionMut<'_>, bytes: &[u8]) {
    pages.edit(0, bytes.len()).copy_from_slice(bytes);
}

/// Inserts bytes into the page, and returns the page.
pub(super) fn insert_bytes<'p>(
    pages: &'p mut CollectionMut<'_>,
    at: usize,
    bytes: &[u8],
) -> &'p mut [u8] {
    let old_len = pages.view().page(0).len();
    let page = pages.edit(0, old_len + bytes.len());
    page.copy_within(at..old_len, at + bytes.len());
    page[at..at + bytes.len()].copy_from_slice(bytes);
    page
}

/// Removes bytes from the page, and returns the page.
pub(super) fn remove_bytes<'p>(pages: &'p mut CollectionMut<'_>, at: Range<usize>) -> &'p mut [u8] {
    let old_len = pages.view().page(0).len();
    if at.end < old_len {
        pages.edit(0, old_len).copy_within(at.end.., at.start);
    }
    pages.edit(0, old_len - at.len())
}
