//! A counted B+tree of byte strings, stored in the pages of a collection.
//!
//! A tree is either *positional*, with entries in the order that the caller gives them, or
//! *sorted* by their bytes, without duplicates. Branches count the entries below each child, so
//! both kinds find an entry by its rank in logarithmic time. The root has a fixed page number and
//! never exceeds the page size; an absent root is an empty tree. [`node`] describes the format.

mod change;
mod load;
pub(super) mod node;
mod search;
#[cfg(test)]
mod tests;

use std::iter::Rev;
use std::ops::Range;

use self::change::{Order, Path};
pub(crate) use self::load::Loader;
use self::node::Node;
use self::search::Entries;
use super::pages::{Pages, PagesMut};

/// The page number of a tree's root.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tree {
    root: u64,
}

impl Tree {
    /// The tree whose root is this fixed page.
    pub(crate) const fn at(root: u64) -> Self {
        Self { root }
    }

    /// The number of entries.
    pub(crate) fn len<'a>(self, pages: impl Pages<'a>) -> u64 {
        Node::new(pages.page(self.root)).total()
    }

    /// The total length of the entries with these ranks. It reads only the sizes of their leaves.
    pub(crate) fn bytes<'a>(self, pages: impl Pages<'a>, ranks: Range<u64>) -> usize {
        let node = Node::new(pages.page(self.root));
        if node.is_leaf() {
            return node.start(ranks.end as usize) - node.start(ranks.start as usize);
        }
        let (mut first, mut bytes) = (0, 0);
        for child in (0..node.len()).map(|index| node.child(index)) {
            let [start, end] =
                [ranks.start, ranks.end].map(|rank| rank.saturating_sub(first).min(child.count));
            if start < end {
                bytes += Self::at(child.page).bytes(pages, start..end);
            }
            first += child.count;
        }
        bytes
    }

    /// Whether all entries are in the root.
    pub(crate) fn is_single_page<'a>(self, pages: impl Pages<'a>) -> bool {
        Node::new(pages.page(self.root)).is_leaf()
    }

    /// The entry that has `rank` entries before it.
    pub(crate) fn get<'a>(self, pages: impl Pages<'a>, rank: u64) -> Option<&'a [u8]> {
        search::by_rank(pages, self.root, rank, |_| ()).entry()
    }

    /// The entries with these ranks. Ranks past the end are ignored.
    pub(crate) fn range<'a, P: Pages<'a>>(self, pages: P, ranks: Range<u64>) -> Entries<'a, P> {
        Entries::new(pages, self.root, ranks.start..ranks.end.min(self.len(pages)))
    }

    /// Like [`Tree::range`], last entry first.
    pub(crate) fn range_rev<'a, P: Pages<'a>>(
        self,
        pages: P,
        ranks: Range<u64>,
    ) -> Rev<Entries<'a, P>> {
        self.range(pages, ranks).rev()
    }

    /// Removes the entries with these ranks. Ranks past the end are ignored. Leaves that lie
    /// within the range are freed without being read.
    pub(crate) fn remove_range(self, pages: &mut impl PagesMut, ranks: Range<u64>) {
        let mut left = ranks.end.min(self.len(pages.view())).saturating_sub(ranks.start);
        while left > 0 {
            left -= Path::to_rank(pages.view(), self.root, ranks.start).remove(pages, left);
        }
    }

    /// Inserts an entry at this rank of a positional tree. A rank past the end appends it.
    pub(crate) fn insert_at(self, pages: &mut impl PagesMut, rank: u64, entry: &[u8]) {
        Path::to_rank(pages.view(), self.root, rank).insert(pages, entry, Order::Positional);
    }

    /// Replaces the entry with this rank in a positional tree, if there is one.
    pub(crate) fn replace_at(self, pages: &mut impl PagesMut, rank: u64, entry: &[u8]) {
        Path::to_rank(pages.view(), self.root, rank).replace(pages, entry);
    }

    /// The number of entries less than `key` in a sorted tree, and the entry after them.
    pub(crate) fn lower_bound<'a>(
        self,
        pages: impl Pages<'a>,
        key: &[u8],
    ) -> (u64, Option<&'a [u8]>) {
        let mut before = 0;
        let leaf = search::by_key(pages, self.root, key, |branch| {
            before += branch.node.counts(0..branch.index).sum::<u64>();
        });
        let rank = before + leaf.index as u64;
        (rank, leaf.entry().or_else(|| self.get(pages, rank)))
    }

    /// The first entry of a sorted tree that is not less than `key`. This is faster than
    /// [`Tree::lower_bound`], because it does not add up the counts.
    pub(crate) fn seek<'a>(self, pages: impl Pages<'a>, key: &[u8]) -> Option<&'a [u8]> {
        let mut next = None;
        let leaf = search::by_key(pages, self.root, key, |branch| {
            if branch.index + 1 < branch.node.len() {
                next = Some(branch);
            }
        });
        leaf.entry().or_else(|| {
            let branch = next?;
            Self::at(branch.node.child(branch.index + 1).page).get(pages, 0)
        })
    }

    /// Adds an entry to a sorted tree. Returns false, and changes no page, if it is there already.
    pub(crate) fn insert(self, pages: &mut impl PagesMut, entry: &[u8]) -> bool {
        let (path, found) = Path::to_key(pages.view(), self.root, entry);
        if !found {
            path.insert(pages, entry, Order::Sorted);
        }
        !found
    }

    /// Replaces an entry of a sorted tree with one of the same length. Both must start with a key
    /// that no other entry starts with, so that no separator depends on the bytes that differ.
    pub(crate) fn overwrite(self, pages: &mut impl PagesMut, old: &[u8], new: &[u8]) {
        let (path, found) = Path::to_key(pages.view(), self.root, old);
        assert!(found && old.len() == new.len(), "the new entry must fit in place of the old one");
        path.overwrite(pages, new);
    }

    /// Fills an empty sorted tree with ascending, distinct entries. This is several times faster
    /// than inserting them, and gives a different page layout.
    pub(crate) fn load(
        self,
        pages: &mut impl PagesMut,
        entries: impl Iterator<Item = impl AsRef<[u8]>>,
    ) {
        debug_assert_eq!(self.len(pages.view()), 0);
        let mut loader = self.loader();
        entries.for_each(|entry| loader.push(pages, entry));
        loader.finish(pages);
    }

    /// Starts a [load](Tree::load) that takes its entries one by one.
    pub(crate) fn loader<C: AsRef<[u8]>>(self) -> Loader<C> {
        Loader::new(self.root, 0)
    }

    /// Removes an entry from a sorted tree. Returns whether it was there.
    pub(crate) fn remove(self, pages: &mut impl PagesMut, entry: &[u8]) -> bool {
        let (path, found) = Path::to_key(pages.view(), self.root, entry);
        if found {
            path.remove(pages, 1);
        }
        found
    }
}
