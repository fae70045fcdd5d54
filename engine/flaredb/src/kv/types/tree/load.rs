//! Bulk loading: builds a sorted tree from its leaves up, and fills each page.
//!
//! The resulting pages are replicated state: a change to these rules needs a new command version.

use super::super::pages::{Pages, PagesMut};
use super::node::{self, Child, Node, PAGE_BYTES, TRAILER_BYTES};

/// Writes ascending, distinct entries to the empty tree at `root`.
pub(super) fn load(
    pages: &mut impl PagesMut,
    root: u64,
    entries: impl Iterator<Item = impl AsRef<[u8]>>,
) {
    let (mut children, mut height) = (write_level(pages, root, 0, entries), 0);
    while !children.is_empty() {
        height += 1;
        children = write_level(pages, root, height, children.into_iter());
    }
}

/// Spreads cells over pages of this height, and returns the branch cells that point to those. If
/// all cells fit in one page, that is the root and none are returned.
fn write_level(
    pages: &mut impl PagesMut,
    root: u64,
    height: u8,
    cells: impl Iterator<Item = impl AsRef<[u8]>>,
) -> Vec<Vec<u8>> {
    let (mut cells, mut held) = (cells.peekable(), Vec::new());
    let (mut children, mut separator) = (Vec::new(), Vec::new());
    while let Some(first) = cells.next() {
        let mut size = TRAILER_BYTES + node::space(&[first.as_ref()]);
        held.clear();
        held.push(first);
        while let Some(cell) = cells.next_if(|it| size + node::space(&[it.as_ref()]) <= PAGE_BYTES)
        {
            size += node::space(&[cell.as_ref()]);
            held.push(cell);
        }
        let (own, next) = (Vec::from_iter(held.iter().map(AsRef::as_ref)), cells.peek());
        if children.is_empty() && next.is_none() && size <= PAGE_BYTES {
            node::write(pages, root, height, &own);
            break;
        }
        let page = pages.allocate();
        node::write(pages, page, height, &own);
        let written = Node::new(pages.view().page(page));
        let first = if written.is_leaf() { &separator } else { written.child(0).separator };
        children.push(Child { count: written.total(), page, separator: first }.encode());
        if let Some(next) = next.filter(|_| written.is_leaf()) {
            separator = node::separator(own[own.len() - 1], next.as_ref()).to_vec();
        }
    }
    children
}
