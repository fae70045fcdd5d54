//! Changes to the pages of a collection that are made on copies, and stored later.

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};

use hashbrown::HashTable;

use super::{Args, Collection, CollectionMut, FIXED_PAGES, Pages, PagesMut};

/// A command that removes many elements, and replies with their number. Its steps must change the
/// same pages and count the same work as the command itself.
pub(super) trait Removal: Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    fn prepare_step(&mut self, pages: &mut Draft<'_>, args: &Args<'_>) -> Step;
}

/// The outcome of one step of a [`Removal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Continue,
    Removed(u64),
    /// The command fails or deletes its key, so it runs in the usual way.
    Abandon,
}

/// A call with side effects on the partition, which must therefore be repeated there.
#[derive(Clone, Copy, Debug)]
enum Call {
    Allocate,
    Add(u64),
    Free(u64),
}

/// The changes of a [`Draft`].
#[derive(Debug)]
pub(super) struct Changes {
    /// A freed page is empty.
    pages: HashTable<(u64, Vec<u8>)>,
    calls: Vec<Call>,
    next_page: u64,
}

impl Changes {
    /// `version` is that of the collection. Its first change adds one.
    pub(super) fn new(version: u64) -> Self {
        Self { pages: HashTable::new(), calls: Vec::new(), next_page: FIXED_PAGES + version + 1 }
    }

    /// The collection must be unchanged since the draft began.
    pub(super) fn store(&self, pages: &mut CollectionMut<'_>) {
        for &call in &self.calls {
            match call {
                Call::Allocate => _ = pages.allocate(),
                Call::Add(number) => _ = pages.edit(number, 0),
                Call::Free(number) => pages.free(number),
            }
        }
        for (number, page) in self.pages.iter().filter(|(_, page)| !page.is_empty()) {
            pages.edit(*number, page.len()).copy_from_slice(page);
        }
    }
}

/// A collection with copy-on-write pages.
pub(super) struct Draft<'a> {
    original: Collection<'a>,
    changes: &'a mut Changes,
}

impl<'a> Draft<'a> {
    pub(super) fn new(original: Collection<'a>, changes: &'a mut Changes) -> Self {
        Self { original, changes }
    }

    pub(super) fn original(&self) -> Collection<'a> {
        self.original
    }
}

impl<'a> Pages<'a> for &'a Draft<'_> {
    #[inline]
    fn page(self, number: u64) -> &'a [u8] {
        let copy = self.changes.pages.find(hash(number), |(it, _)| *it == number);
        copy.map_or_else(|| self.original.page(number), |(_, page)| page)
    }
}

impl PagesMut for Draft<'_> {
    type View<'a>
        = &'a Self
    where
        Self: 'a;

    fn view(&self) -> &Self {
        self
    }

    fn edit(&mut self, number: u64, len: usize) -> &mut [u8] {
        debug_assert!(len > 0, "an empty page counts as freed");
        let Changes { pages, calls, .. } = &mut *self.changes;
        let entry = pages.entry(hash(number), |(it, _)| *it == number, |(it, _)| hash(*it));
        let (_, page) =
            entry.or_insert_with(|| (number, self.original.page(number).to_vec())).into_mut();
        if page.is_empty() {
            calls.push(Call::Add(number));
        }
        page.resize(len, 0);
        page
    }

    fn allocate(&mut self) -> u64 {
        self.changes.calls.push(Call::Allocate);
        self.changes.next_page += 1;
        self.changes.next_page - 1
    }

    fn free(&mut self, number: u64) {
        let Changes { pages, calls, .. } = &mut *self.changes;
        let entry = pages.entry(hash(number), |(it, _)| *it == number, |(it, _)| hash(*it));
        entry.insert((number, Vec::new()));
        calls.push(Call::Free(number));
    }
}

/// Page numbers come from a counter, so a multiplication spreads them well.
fn hash(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
