//! Insertion and removal, with the splits and merges that follow them.
//!
//! The resulting pages are replicated state: a change to these rules needs a new command version.

use std::ops::Range;

use smallvec::SmallVec;

use super::super::pages::{Pages, PagesMut};
use super::node::{self, Child, Node, PAGE_BYTES, TRAILER_BYTES};
use super::search::{self, Position};

/// A smaller page is merged with a sibling if both fit in one page.
pub(super) const UNDERFULL_BYTES: usize = PAGE_BYTES / 4;

/// Whether the branches of a tree have separators.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Positional,
    Sorted,
}

/// A [`Position`] that does not borrow its page, with the facts that save reading it again.
#[derive(Clone, Copy)]
struct Step {
    page: u64,
    size: usize,
    cells: usize,
    index: usize,
    /// The offset of the cell at `index`.
    start: usize,
    /// In a branch, the number of entries below that cell.
    count: u64,
}

impl From<Position<'_>> for Step {
    #[inline]
    fn from(Position { page, node, index }: Position<'_>) -> Self {
        let count = if node.is_leaf() { 0 } else { node.child(index).count };
        Self { page, size: node.size(), cells: node.len(), index, start: node.start(index), count }
    }
}

/// The way from the root to a position in a page. A change consumes it.
pub(super) struct Path {
    /// The branches above `at`, root first.
    above: SmallVec<Step, 4>,
    at: Step,
}

impl Path {
    #[inline]
    pub(super) fn to_rank<'a>(pages: impl Pages<'a>, root: u64, rank: u64) -> Self {
        let mut above = SmallVec::new();
        let at = search::by_rank(pages, root, rank, |branch| above.push(branch.into())).into();
        Self { above, at }
    }

    /// Also returns whether the entry at the end of the path equals `key`.
    #[inline]
    pub(super) fn to_key<'a>(pages: impl Pages<'a>, root: u64, key: &[u8]) -> (Self, bool) {
        let mut above = SmallVec::new();
        let leaf = search::by_key(pages, root, key, |branch| above.push(branch.into()));
        (Self { above, at: leaf.into() }, leaf.entry() == Some(key))
    }

    fn root(&self) -> u64 {
        self.above.first().unwrap_or(&self.at).page
    }

    fn rank<'a>(&self, pages: impl Pages<'a>) -> u64 {
        let before = |step: &Step| Node::new(pages.page(step.page)).counts(0..step.index);
        self.above.iter().flat_map(before).sum::<u64>() + self.at.index as u64
    }

    fn add_to_counts(&self, pages: &mut impl PagesMut, change: i64) {
        for step in &self.above {
            node::add_to_count(pages.edit(step.page, step.size), step.start, change);
        }
    }

    /// Inserts an entry before the position.
    #[inline]
    pub(super) fn insert(self, pages: &mut impl PagesMut, entry: &[u8], order: Order) {
        self.add_to_counts(pages, 1);
        let Step { page, size, cells, index, .. } = self.at;
        if size + node::space(&[entry]) <= PAGE_BYTES {
            match cells {
                0 => node::write(pages, page, 0, &[entry]),
                _ => node::insert(pages, page, size, index, &[entry]),
            }
        } else if !self.above.is_empty() && (index == 0 || index == cells) {
            self.add_leaf(pages, entry, order);
        } else {
            self.split(pages, 0, &[entry], order);
        }
    }

    /// Puts an entry in a new leaf beside a full one. Appends and prepends thus leave full pages,
    /// and a large neighbour is not copied.
    fn add_leaf(mut self, pages: &mut impl PagesMut, entry: &[u8], order: Order) {
        let (root, rank, full) = (self.root(), self.rank(pages.view()), self.at);
        let Some(parent) = self.above.pop() else { return };
        let page = pages.allocate();
        node::write(pages, page, 0, &[entry]);

        let view = pages.view();
        let leaf = Node::new(view.page(full.page));
        let old = Node::new(view.page(parent.page)).child(parent.index);
        let (old, new) = (Child { count: parent.count, ..old }, Child { count: 1, page, ..old });
        let (left, right, separator) = match full.index {
            0 => (new, old, order.separator(entry, leaf.cell(0))),
            _ => (old, new, order.separator(leaf.cell(full.cells - 1), entry)),
        };
        let cells = [left.encode(), Child { separator, ..right }.encode()];
        self.at = parent;
        self.replace_cell(pages, &[&cells[0], &cells[1]], order);
        // Otherwise repeated insertions at this position would each get a page.
        Self::to_rank(pages.view(), root, rank).merge(pages);
    }

    /// Replaces the entry at the position in a positional tree, if there is one.
    pub(super) fn replace(self, pages: &mut impl PagesMut, entry: &[u8]) {
        if self.at.index < self.at.cells {
            let (root, rank) = (self.root(), self.rank(pages.view()));
            self.replace_cell(pages, &[entry], Order::Positional);
            Self::to_rank(pages.view(), root, rank).merge(pages);
        }
    }

    /// Replaces the bytes of the entry at the position.
    pub(super) fn overwrite(self, pages: &mut impl PagesMut, entry: &[u8]) {
        let Step { page, size, start, .. } = self.at;
        pages.edit(page, size)[start..start + entry.len()].copy_from_slice(entry);
    }

    /// Replaces the cell at the position. The counts above it must be up to date.
    fn replace_cell(self, pages: &mut impl PagesMut, cells: &[&[u8]], order: Order) {
        let Step { page, size, index, .. } = self.at;
        let old = node::space(&[Node::new(pages.view().page(page)).cell(index)]);
        if size - old + node::space(cells) > PAGE_BYTES {
            return self.split(pages, 1, cells, order);
        }
        let size = node::remove(pages, page, size, index..index + 1);
        node::insert(pages, page, size, index, cells);
    }

    /// Replaces `removed` cells at the position with `added`, and spreads the page's cells over as
    /// many pages as they need. The root keeps its number and becomes their parent.
    fn split(mut self, pages: &mut impl PagesMut, removed: usize, added: &[&[u8]], order: Order) {
        let Step { page, index, .. } = self.at;
        let copy = pages.view().page(page).to_vec();
        let old = Node::new(&copy);
        let mut cells: Vec<&[u8]> = Vec::with_capacity(old.len() + added.len());
        cells.extend(old.cells(0..index));
        cells.extend(added);
        cells.extend(old.cells(index + removed..old.len()));
        let mut parts = Vec::new();
        divide(&cells, 0..cells.len(), &mut parts);

        let parent = self.above.pop();
        let mut children = Vec::with_capacity(parts.len());
        for part in parts {
            let first = part.start;
            let number = if first == 0 && parent.is_some() { page } else { pages.allocate() };
            node::write(pages, number, old.height(), &cells[part]);
            let view = pages.view();
            let new = Node::new(view.page(number));
            let separator = match (first, parent) {
                (0, None) => &[],
                (0, Some(parent)) => {
                    Node::new(view.page(parent.page)).child(parent.index).separator
                }
                _ if new.is_leaf() => order.separator(cells[first - 1], cells[first]),
                _ => new.child(0).separator,
            };
            children.push(Child { count: new.total(), page: number, separator }.encode());
        }
        let children: Vec<&[u8]> = children.iter().map(Vec::as_slice).collect();
        match parent {
            Some(parent) => Self { at: parent, ..self }.replace_cell(pages, &children, order),
            None => node::write(pages, page, old.height() + 1, &children),
        }
    }

    /// Removes between one and `limit` entries from the position on, and returns their number.
    /// They are a run of cells of the highest page possible. The position must hold an entry.
    pub(super) fn remove(mut self, pages: &mut impl PagesMut, limit: u64) -> u64 {
        let depth = self.above.len();
        while let Some(&parent) = self.above.last() {
            if self.at.index > 0 || parent.count > limit {
                break;
            }
            self.at = parent;
            self.above.pop();
        }
        let Step { page, size, cells, index, .. } = self.at;
        let (mut end, mut removed) = (index, 0);
        if self.above.len() == depth {
            removed = limit.min((cells - index) as u64);
            end += removed as usize;
        } else {
            let node = Node::new(pages.view().page(page));
            while end < cells && removed + node.child(end).count <= limit {
                removed += node.child(end).count;
                end += 1;
            }
            free_children(pages, page, index..end);
        }
        if end - index == cells {
            debug_assert!(self.above.is_empty(), "only the root loses all its cells");
            pages.free(page);
            return removed;
        }
        self.add_to_counts(pages, -(removed as i64));
        self.at.size = node::remove(pages, page, size, index..end);
        self.merge(pages);
        removed
    }

    /// Merges the page while it is underfull, then its ancestors, and shortens the tree.
    fn merge(mut self, pages: &mut impl PagesMut) {
        let root = self.root();
        while let Some(mut parent) = self.above.pop() {
            let before = parent.cells;
            while self.at.size < UNDERFULL_BYTES {
                let left = parent.index.checked_sub(1);
                let mut pairs = left.into_iter().chain([parent.index]);
                let merged = pairs.find_map(|left| merge_children(pages, &mut parent, left));
                let Some(size) = merged else { break };
                self.at.size = size;
            }
            if parent.cells == before && before > 1 {
                return;
            }
            self.at = parent;
        }
        collapse_root(pages, root);
    }
}

impl Order {
    fn separator<'a>(self, left: &[u8], right: &'a [u8]) -> &'a [u8] {
        match self {
            Self::Positional => &[],
            Self::Sorted => node::separator(left, right),
        }
    }
}

/// Halves a range of cells by size until each part fits in a page or is a single cell.
fn divide(cells: &[&[u8]], range: Range<usize>, parts: &mut Vec<Range<usize>>) {
    let total = node::space(&cells[range.clone()]);
    if range.len() == 1 || total + TRAILER_BYTES <= PAGE_BYTES {
        return parts.push(range);
    }
    let (mut middle, mut left) = (range.start + 1, node::space(&[cells[range.start]]));
    while middle + 1 < range.end {
        let next = node::space(&[cells[middle]]);
        if 2 * left + next > total {
            break;
        }
        (middle, left) = (middle + 1, left + next);
    }
    divide(cells, range.start..middle, parts);
    divide(cells, middle..range.end, parts);
}

/// Moves the cells of the child after `index` into the child at `index`, if they fit. Then points
/// `parent` at the merged page and returns that page's size.
fn merge_children(pages: &mut impl PagesMut, parent: &mut Step, index: usize) -> Option<usize> {
    if index + 1 >= parent.cells {
        return None;
    }
    let view = pages.view();
    let branch = Node::new(view.page(parent.page));
    let (left, right) = (branch.child(index), branch.child(index + 1));
    let (target, source) = (Node::new(view.page(left.page)), view.page(right.page));
    // The first separator of a branch may be outdated; the parent's takes its place.
    let first = match target.is_leaf() {
        true => None,
        false => Some(Node::new(source).child(0)),
    };
    let size = target.size() + source.len() - TRAILER_BYTES
        + first.map_or(0, |_| right.separator.len())
        - first.map_or(0, |first| first.separator.len());
    if size > PAGE_BYTES {
        return None;
    }
    let first = first.map(|first| Child { separator: right.separator, ..first }.encode());
    let copy = source.to_vec();
    let source = Node::new(&copy);
    let mut cells: Vec<&[u8]> = source.cells(0..source.len()).collect();
    if let Some(first) = &first {
        cells[0] = first;
    }
    let (start, moved, freed) = (branch.start(index), right.count, right.page);
    let (page, old_size, end) = (left.page, target.size(), target.len());

    node::insert(pages, page, old_size, end, &cells);
    pages.free(freed);
    node::add_to_count(pages.edit(parent.page, parent.size), start, moved as i64);
    parent.size = node::remove(pages, parent.page, parent.size, index + 1..index + 2);
    (parent.index, parent.cells) = (index, parent.cells - 1);
    Some(size)
}

/// Replaces a root that has one child with that child, unless the child is a large entry.
fn collapse_root(pages: &mut impl PagesMut, root: u64) {
    loop {
        let view = pages.view();
        let node = Node::new(view.page(root));
        if node.is_leaf() || node.len() > 1 {
            return;
        }
        let child = node.child(0).page;
        let page = view.page(child);
        if page.len() > PAGE_BYTES {
            return;
        }
        let copy = page.to_vec();
        pages.edit(root, copy.len()).copy_from_slice(&copy);
        pages.free(child);
    }
}

/// Frees these children of a branch and the pages below them, without reading the leaves.
fn free_children(pages: &mut impl PagesMut, page: u64, indexes: Range<usize>) {
    let node = Node::new(pages.view().page(page));
    let children: SmallVec<u64, 4> = indexes.map(|index| node.child(index).page).collect();
    let has_leaves = node.height() == 1;
    for child in children {
        if !has_leaves {
            let cells = Node::new(pages.view().page(child)).len();
            free_children(pages, child, 0..cells);
        }
        pages.free(child);
    }
}
