//! A batch of entries with a precomputed summary.

#[cfg(not(feature = "send"))]
pub(crate) use alloc::rc::Rc as Shared;
#[cfg(feature = "send")]
pub(crate) use alloc::sync::Arc as Shared;
use alloc::vec::Vec;
use core::ops::Deref;
use core::{mem, slice};

use crate::entry::{Entry, EntryKind};
use crate::ids::{Index, LogId};
use crate::prefetch::Prefetcher;

/// The memory of an entry, excluding its payload.
pub(super) const OVERHEAD: usize = size_of::<Entry>();

/// The entries of a chunk. With many active groups most chunks have one, which is stored inline.
#[derive(Clone, Debug)]
pub(crate) enum EntryList {
    One(Entry),
    Many(Vec<Entry>),
}

impl Default for EntryList {
    fn default() -> Self {
        Self::Many(Vec::new())
    }
}

impl Deref for EntryList {
    type Target = [Entry];

    #[inline(always)]
    fn deref(&self) -> &[Entry] {
        match self {
            Self::One(entry) => slice::from_ref(entry),
            Self::Many(entries) => entries,
        }
    }
}

impl EntryList {
    #[inline(always)]
    fn push(&mut self, entry: Entry) {
        match self {
            Self::Many(entries) if entries.capacity() > 0 => entries.push(entry),
            Self::Many(_) => *self = Self::One(entry),
            Self::One(_) => self.spill(entry),
        }
    }

    /// Moves the inline entry to the heap, followed by `second`.
    #[cold]
    fn spill(&mut self, second: Entry) {
        if let Self::One(first) = mem::take(self) {
            *self = Self::Many(alloc::vec![first, second]);
        }
    }

    /// Removes all entries and keeps any heap memory.
    #[inline]
    fn clear(&mut self) {
        match self {
            Self::One(_) => *self = Self::default(),
            Self::Many(entries) => entries.clear(),
        }
    }

    /// The number of entries that its heap memory can hold.
    #[inline]
    pub(super) fn capacity(&self) -> usize {
        match self {
            Self::One(_) => 0,
            Self::Many(entries) => entries.capacity(),
        }
    }

    #[inline(always)]
    pub(super) fn prefetch(&self, cache: Prefetcher) {
        match self {
            Self::Many(entries) if entries.capacity() > 0 => cache.load_end(entries),
            _ => {}
        }
    }
}

/// The entries proposed between two polls or received in one message. Never empty once shared.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chunk {
    pub(crate) entries: EntryList,
    pub(crate) first: LogId,
    pub(crate) last: LogId,
    /// Total payload bytes.
    pub(crate) payload: usize,
    pub(crate) has_conf: bool,
    /// The indexes are not consecutive or a term decreases, so no log can contain these entries.
    pub(crate) is_discontiguous: bool,
}

impl Chunk {
    /// Returns `None` if `entries` is empty.
    #[inline(always)]
    pub(super) fn of(entries: Vec<Entry>) -> Option<Shared<Self>> {
        let (head, rest) = entries.split_first()?;
        let (first, mut last, mut payload) = (head.id, head.id, head.data.len());
        let (mut has_conf, mut is_discontiguous) = (head.kind == EntryKind::ConfChange, false);
        for Entry { id, kind, data } in rest {
            payload += data.len();
            has_conf |= *kind == EntryKind::ConfChange;
            is_discontiguous |= id.index != last.index.next() || id.term < last.term;
            last = *id;
        }
        let entries = EntryList::Many(entries);
        Some(Shared::new(Self { entries, first, last, payload, has_conf, is_discontiguous }))
    }

    /// A chunk of one entry, in a single allocation.
    #[inline(always)]
    pub(super) fn single(entry: Entry) -> Shared<Self> {
        Shared::new(Self {
            first: entry.id,
            last: entry.id,
            payload: entry.data.len(),
            has_conf: entry.kind == EntryKind::ConfChange,
            is_discontiguous: false,
            entries: EntryList::One(entry),
        })
    }

    /// Appends an entry, which must follow the last one.
    #[inline(always)]
    pub(super) fn push(&mut self, entry: Entry) {
        if self.entries.is_empty() {
            self.first = entry.id;
        }
        self.last = entry.id;
        self.has_conf |= entry.kind == EntryKind::ConfChange;
        self.payload += entry.data.len();
        self.entries.push(entry);
    }

    /// Removes all entries and keeps the allocation.
    #[inline]
    pub(super) fn clear(&mut self) {
        self.payload = 0;
        self.has_conf = false;
        self.entries.clear();
    }

    /// The memory of the entries, including their payload.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.payload + self.entries.len() * OVERHEAD
    }

    /// Returns the entries in `from..=to`.
    pub(super) fn within(&self, from: Index, to: Index) -> &[Entry] {
        let place = |index: Index| index.0.saturating_sub(self.first.index.0) as usize;
        self.entries.get(place(from)..place(to.min(self.last.index).next())).unwrap_or_default()
    }
}

/// Returns the total payload bytes.
pub(super) fn payload(entries: &[Entry]) -> usize {
    entries.iter().map(|e| e.data.len()).sum()
}
