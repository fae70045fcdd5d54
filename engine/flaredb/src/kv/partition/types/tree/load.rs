//! Bulk loading: builds a sorted tree from its leaves up, and fills each page.
//!
//! The resulting pages are replicated state: a change to these rules needs a new command version.

use super::super::pages::{Pages, PagesMut};
use super::node::{self, Child, Node, PAGE_BYTES, TRAILER_BYTES};

/// Spreads ascending, distinct cells over the pages of one level of an empty tree.
#[derive(Debug)]
pub(crate) struct Loader<C> {
    root: u64,
    height: u8,
    /// The cells of the next page, its size and its separator.
    cells: Vec<C>,
    size: usize,
    separator: Vec<u8>,
    /// The branch cells that point to the written pages.
    children: Vec<Vec<u8>>,
}

impl<C: AsRef<[u8]>> Loader<C> {
    pub(super) fn new(root: u64, height: u8) -> Self {
        let (cells, separator, children) = Default::default();
        Self { root, height, cells, size: TRAILER_BYTES, separator, children }
    }

    pub(crate) fn push(&mut self, pages: &mut impl PagesMut, cell: C) {
        let space = node::space(&[cell.as_ref()]);
        if !self.cells.is_empty() && self.size + space > PAGE_BYTES {
            self.write_child(pages, Some(cell.as_ref()));
        }
        self.size += space;
        self.cells.push(cell);
    }

    /// Writes the last page and the levels above.
    pub(crate) fn finish(mut self, pages: &mut impl PagesMut) {
        if self.cells.is_empty() {
            return;
        }
        if self.children.is_empty() && self.size <= PAGE_BYTES {
            return self.write(pages, self.root);
        }
        self.write_child(pages, None);
        let mut parents = Loader::new(self.root, self.height + 1);
        self.children.into_iter().for_each(|child| parents.push(pages, child));
        parents.finish(pages);
    }

    fn write(&self, pages: &mut impl PagesMut, page: u64) {
        let cells = Vec::from_iter(self.cells.iter().map(AsRef::as_ref));
        node::write(pages, page, self.height, &cells);
    }

    fn write_child(&mut self, pages: &mut impl PagesMut, next: Option<&[u8]>) {
        let page = pages.allocate();
        self.write(pages, page);
        let written = Node::new(pages.view().page(page));
        let first = if written.is_leaf() { &self.separator } else { written.child(0).separator };
        self.children.push(Child { count: written.total(), page, separator: first }.encode());
        if let Some(next) = next.filter(|_| written.is_leaf()) {
            self.separator = node::separator(written.cell(written.len() - 1), next).to_vec();
        }
        self.cells.clear();
        self.size = TRAILER_BYTES;
    }
}
