//! The layout of one page of a tree. Integers are little-endian.
//!
//! ```text
//! page   = cells, the start of each cell (u16), the number of cells (u16), height (u8)
//! leaf   : height 0; a cell is an entry
//! branch : a cell is the number of entries below a child (u64), its page (u64), a separator
//! ```
//!
//! Cells are contiguous and in order, so a page has no free space. It takes at most
//! [`PAGE_BYTES`], except for a leaf with one entry, which starts at 0.
//!
//! The entries below a child are not less than its separator, and those below earlier children are
//! less. A separator of [`SEPARATOR_BYTES`] may be truncated: entries that start with it can be on
//! either side. The first separator of a branch is ignored. Those of a positional tree are empty.

use std::ops::Range;

use super::super::pages::PagesMut;

/// The size above which a page is split.
pub(crate) const PAGE_BYTES: usize = 2048;
/// The maximum length of a separator, so that a branch has room for at least 14 children.
pub(super) const SEPARATOR_BYTES: usize = 128;
/// The size of a page without cells.
pub(crate) const TRAILER_BYTES: usize = 3;
pub(crate) const START_BYTES: usize = 2;
pub(crate) const CHILD_BYTES: usize = 16;

/// A parsed page.
#[derive(Clone, Copy, Default)]
pub(super) struct Node<'a> {
    cells: &'a [u8],
    starts: &'a [u8],
    height: u8,
}

/// A cell of a branch.
#[derive(Clone, Copy)]
pub(super) struct Child<'a> {
    pub(super) count: u64,
    pub(super) page: u64,
    pub(super) separator: &'a [u8],
}

impl Child<'_> {
    pub(super) fn encode(self) -> Vec<u8> {
        [&self.count.to_le_bytes()[..], &self.page.to_le_bytes(), self.separator].concat()
    }
}

#[inline]
fn read_u64(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(number)
}

impl<'a> Node<'a> {
    /// Parses a page. An absent page is a leaf without entries.
    #[inline]
    pub(super) fn new(page: &'a [u8]) -> Self {
        let Some((body, &[low, high, height])) = page.split_last_chunk() else {
            return Self::default();
        };
        let len = usize::from(u16::from_le_bytes([low, high]));
        let (cells, starts) = body.split_at(body.len() - len * START_BYTES);
        Self { cells, starts, height }
    }

    pub(super) fn height(self) -> u8 {
        self.height
    }

    pub(super) fn is_leaf(self) -> bool {
        self.height == 0
    }

    /// The number of cells.
    pub(super) fn len(self) -> usize {
        self.starts.len() / START_BYTES
    }

    /// The size of the page.
    pub(super) fn size(self) -> usize {
        self.cells.len() + self.starts.len() + TRAILER_BYTES
    }

    /// The offset of a cell in the page, or the end of the last cell for `len()`.
    #[inline]
    pub(super) fn start(self, index: usize) -> usize {
        match self.starts.get(index * START_BYTES..(index + 1) * START_BYTES) {
            Some(&[low, high]) => usize::from(u16::from_le_bytes([low, high])),
            _ => self.cells.len(),
        }
    }

    #[inline]
    pub(super) fn cell(self, index: usize) -> &'a [u8] {
        &self.cells[self.start(index)..self.start(index + 1)]
    }

    pub(super) fn cells(self, indexes: Range<usize>) -> impl Iterator<Item = &'a [u8]> {
        indexes.map(move |index| self.cell(index))
    }

    #[inline]
    pub(super) fn child(self, index: usize) -> Child<'a> {
        let cell = self.cell(index);
        Child { count: read_u64(cell, 0), page: read_u64(cell, 8), separator: &cell[CHILD_BYTES..] }
    }

    /// The number of entries below each of these children of a branch.
    #[inline]
    pub(super) fn counts(self, indexes: Range<usize>) -> impl DoubleEndedIterator<Item = u64> {
        let (starts, _) = self.starts.as_chunks::<START_BYTES>();
        starts[indexes]
            .iter()
            .map(move |&at| read_u64(self.cells, usize::from(u16::from_le_bytes(at))))
    }

    /// The number of entries in or below this page.
    pub(super) fn total(self) -> u64 {
        if self.is_leaf() { self.len() as u64 } else { self.counts(0..self.len()).sum() }
    }
}

/// The bytes that these cells add to a page.
pub(super) fn space(cells: &[&[u8]]) -> usize {
    cells.iter().map(|cell| cell.len() + START_BYTES).sum()
}

/// The shortest separator between two adjacent entries, truncated to [`SEPARATOR_BYTES`].
pub(super) fn separator<'a>(left: &[u8], right: &'a [u8]) -> &'a [u8] {
    let pairs = left.iter().zip(right).take(SEPARATOR_BYTES - 1);
    &right[..=pairs.take_while(|(left, right)| left == right).count()]
}

/// Adds to the count of the branch cell that starts at `start`.
pub(super) fn add_to_count(page: &mut [u8], start: usize, change: i64) {
    let count = read_u64(page, start).wrapping_add_signed(change);
    page[start..start + 8].copy_from_slice(&count.to_le_bytes());
}

/// Replaces or creates a page.
pub(super) fn write(pages: &mut impl PagesMut, number: u64, height: u8, cells: &[&[u8]]) {
    let page = pages.edit(number, space(cells) + TRAILER_BYTES);
    let starts = page.len() - TRAILER_BYTES - cells.len() * START_BYTES;
    put_cells(page, 0, starts, cells);
    put_trailer(page, cells.len(), height);
}

/// Inserts cells before `index` in an existing page of `size` bytes.
pub(super) fn insert(
    pages: &mut impl PagesMut,
    number: u64,
    size: usize,
    index: usize,
    cells: &[&[u8]],
) {
    let added = space(cells);
    let bytes = added - cells.len() * START_BYTES;
    let page = pages.edit(number, size + added);
    let node = Node::new(&page[..size]);
    let (len, height, start) = (node.len(), node.height, node.start(index));
    let slot = node.cells.len() + index * START_BYTES;
    let end = size - TRAILER_BYTES;
    page.copy_within(slot..end, slot + added);
    page.copy_within(start..slot, start + bytes);
    shift(&mut page[slot + added..end + added], bytes as u16);
    put_cells(page, start, slot + bytes, cells);
    put_trailer(page, len + cells.len(), height);
}

/// Removes cells from a page of `size` bytes, and returns its new size.
pub(super) fn remove(
    pages: &mut impl PagesMut,
    number: u64,
    size: usize,
    indexes: Range<usize>,
) -> usize {
    let page = pages.edit(number, size);
    let node = Node::new(page);
    let (len, height) = (node.len(), node.height);
    let (start, next) = (node.start(indexes.start), node.start(indexes.end));
    let slot = node.cells.len() + indexes.start * START_BYTES;
    let later = slot + indexes.len() * START_BYTES..size - TRAILER_BYTES;
    let bytes = next - start;
    shift(&mut page[later.clone()], (bytes as u16).wrapping_neg());
    page.copy_within(next..slot, start);
    page.copy_within(later, slot - bytes);
    let size = size - bytes - indexes.len() * START_BYTES;
    put_trailer(pages.edit(number, size), len - indexes.len(), height);
    size
}

fn shift(starts: &mut [u8], by: u16) {
    for start in starts.as_chunks_mut::<START_BYTES>().0 {
        *start = u16::from_le_bytes(*start).wrapping_add(by).to_le_bytes();
    }
}

/// Copies cells to `start` and their offsets to `slot`.
fn put_cells(page: &mut [u8], mut start: usize, mut slot: usize, cells: &[&[u8]]) {
    for cell in cells {
        debug_assert!(start < PAGE_BYTES);
        page[start..start + cell.len()].copy_from_slice(cell);
        page[slot..slot + START_BYTES].copy_from_slice(&(start as u16).to_le_bytes());
        start += cell.len();
        slot += START_BYTES;
    }
}

fn put_trailer(page: &mut [u8], len: usize, height: u8) {
    let [low, high] = (len as u16).to_le_bytes();
    let at = page.len() - TRAILER_BYTES;
    page[at..].copy_from_slice(&[low, high, height]);
}
