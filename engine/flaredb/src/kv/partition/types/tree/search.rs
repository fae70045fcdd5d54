//! Descents from the root to a leaf, by rank or by key, and iteration.

use std::ops::Range;

use super::super::pages::Pages;
use super::node::{Node, PAGE_BYTES, SEPARATOR_BYTES};

/// A position in a page. In a leaf it may be one past the last cell.
#[derive(Clone, Copy)]
pub(super) struct Position<'a> {
    pub(super) page: u64,
    pub(super) node: Node<'a>,
    pub(super) index: usize,
}

impl<'a> Position<'a> {
    /// The entry at this position of a leaf.
    pub(super) fn entry(self) -> Option<&'a [u8]> {
        (self.index < self.node.len()).then(|| self.node.cell(self.index))
    }
}

/// Finds the entry with this rank, or the end of the last leaf. Calls `visit` for each branch.
#[inline]
pub(super) fn by_rank<'a>(
    pages: impl Pages<'a>,
    mut page: u64,
    mut rank: u64,
    mut visit: impl FnMut(Position<'a>),
) -> Position<'a> {
    // The root's total is not stored, so the root is always scanned from the front.
    let mut total = u64::MAX;
    loop {
        let node = Node::new(pages.page(page));
        if node.is_leaf() {
            return Position { page, node, index: rank.min(node.len() as u64) as usize };
        }
        let (index, before) = child_with_rank(node, rank, total);
        visit(Position { page, node, index });
        let child = node.child(index);
        (page, total, rank) = (child.page, child.count, (rank - before).min(child.count));
    }
}

/// Returns the index of a child and the number of entries before it. Scans from the nearer end.
#[inline]
fn child_with_rank(node: Node<'_>, rank: u64, total: u64) -> (usize, u64) {
    let last = node.len() - 1;
    if total == u64::MAX || rank < total / 2 {
        let mut before = 0;
        for (index, count) in node.counts(0..last).enumerate() {
            if rank < before + count {
                return (index, before);
            }
            before += count;
        }
        return (last, before);
    }
    let mut before = total;
    for (skipped, count) in node.counts(1..last + 1).rev().enumerate() {
        before -= count;
        if rank >= before {
            return (last - skipped, before);
        }
    }
    (0, 0)
}

/// Finds where `key` is or belongs in a sorted tree. Calls `visit` for each branch.
#[inline]
pub(super) fn by_key<'a>(
    pages: impl Pages<'a>,
    mut page: u64,
    key: &[u8],
    mut visit: impl FnMut(Position<'a>),
) -> Position<'a> {
    loop {
        let node = Node::new(preload(pages.page(page)));
        if node.is_leaf() {
            let index = partition_point(0..node.len(), |index| is_less(node.cell(index), key));
            return Position { page, node, index };
        }
        let starts_at_or_before_key = |index| {
            let child = node.child(index);
            if child.separator.len() == SEPARATOR_BYTES && key.starts_with(child.separator) {
                return first_entry(pages, child.page) <= key;
            }
            !is_less(key, child.separator)
        };
        let index = partition_point(1..node.len(), starts_at_or_before_key) - 1;
        visit(Position { page, node, index });
        page = node.child(index).page;
    }
}

/// Reads every cache line of a page at once. A binary search would miss them one after another.
#[inline]
fn preload(page: &[u8]) -> &[u8] {
    let lines = page[..page.len().min(PAGE_BYTES)].chunks(64);
    std::hint::black_box(lines.fold(0, |sum, line| sum ^ line[0]));
    page
}

/// Returns `a < b`, without a call to `memcmp` if the first eight bytes decide.
#[inline]
fn is_less(a: &[u8], b: &[u8]) -> bool {
    match (a.first_chunk(), b.first_chunk()) {
        (Some(x), Some(y)) if x != y => u64::from_be_bytes(*x) < u64::from_be_bytes(*y),
        (Some(_), Some(_)) => a < b,
        _ => a.iter().lt(b),
    }
}

#[cold]
fn first_entry<'a>(pages: impl Pages<'a>, page: u64) -> &'a [u8] {
    by_rank(pages, page, 0, |_| ()).node.cell(0)
}

/// The first index for which `is_before` is false.
#[inline]
fn partition_point(mut indexes: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    while indexes.start < indexes.end {
        let middle = (indexes.start + indexes.end) / 2;
        if is_before(middle) {
            indexes.start = middle + 1;
        } else {
            indexes.end = middle;
        }
    }
    indexes.start
}

/// The entries with a range of ranks. Each end descends from the root once per leaf.
#[derive(Clone)]
pub(crate) struct Entries<'a, P> {
    pages: P,
    root: u64,
    ranks: Range<u64>,
    /// The current leaf of each end, and its cells that this end has not passed.
    front: (Node<'a>, Range<usize>),
    back: (Node<'a>, Range<usize>),
}

impl<'a, P: Pages<'a>> Entries<'a, P> {
    /// All `ranks` must exist.
    pub(super) fn new(pages: P, root: u64, ranks: Range<u64>) -> Self {
        Self { pages, root, ranks, front: Default::default(), back: Default::default() }
    }
}

impl<'a, P: Pages<'a>> Iterator for Entries<'a, P> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let rank = self.ranks.next()?;
        if self.front.1.is_empty() {
            let leaf = by_rank(self.pages, self.root, rank, |_| ());
            self.front = (leaf.node, leaf.index..leaf.node.len());
        }
        self.front.1.next().map(|index| self.front.0.cell(index))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl<'a, P: Pages<'a>> DoubleEndedIterator for Entries<'a, P> {
    #[inline]
    fn next_back(&mut self) -> Option<&'a [u8]> {
        let rank = self.ranks.next_back()?;
        if self.back.1.is_empty() {
            let leaf = by_rank(self.pages, self.root, rank, |_| ());
            self.back = (leaf.node, 0..leaf.index + 1);
        }
        self.back.1.next_back().map(|index| self.back.0.cell(index))
    }
}
