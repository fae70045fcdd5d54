//! Entries that several owners share: the log, messages, the disk and the state machine.

use alloc::vec::Vec;
use core::fmt;
use core::ops::Deref;

use super::chunk::{Chunk, Shared};
use crate::entry::Entry;
use crate::ids::Index;

/// Consecutive entries that are cheap to clone, because clones share their memory. Built from a
/// `Vec<Entry>`; dereferences to `[Entry]`.
#[derive(Clone, Default)]
pub struct Entries(Option<Shared<Chunk>>);

impl Entries {
    /// Creates a list of one entry, with one allocation fewer than converting a `Vec`.
    #[inline]
    #[must_use]
    pub fn single(entry: Entry) -> Self {
        Self(Some(Chunk::single(entry)))
    }

    /// Returns whether there are no entries.
    #[inline]
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the total payload bytes.
    #[inline]
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        self.chunk().map_or(0, |chunk| chunk.payload)
    }

    #[inline]
    pub(crate) fn sharing(chunk: &Shared<Chunk>) -> Self {
        Self(Some(Shared::clone(chunk)))
    }

    /// Returns the underlying chunk, or `None` if there are no entries.
    #[inline]
    pub(crate) fn chunk(&self) -> Option<&Chunk> {
        self.0.as_deref()
    }

    #[inline]
    pub(super) fn into_chunk(self) -> Option<Shared<Chunk>> {
        self.0
    }

    /// Whether there is a [`crate::EntryKind::ConfChange`] among them.
    #[inline]
    pub(crate) fn has_conf(&self) -> bool {
        self.chunk().is_some_and(|chunk| chunk.has_conf)
    }
}

impl Deref for Entries {
    type Target = [Entry];

    #[inline(always)]
    fn deref(&self) -> &[Entry] {
        self.chunk().map_or(&[], |chunk| &chunk.entries)
    }
}

impl From<Vec<Entry>> for Entries {
    fn from(entries: Vec<Entry>) -> Self {
        Self(Chunk::of(entries))
    }
}

impl FromIterator<Entry> for Entries {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Self {
        entries.into_iter().collect::<Vec<_>>().into()
    }
}

impl<'a> IntoIterator for &'a Entries {
    type Item = &'a Entry;
    type IntoIter = core::slice::Iter<'a, Entry>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Entries {}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// Consecutive entries in shared parts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntryParts(Vec<Entries>);

impl EntryParts {
    /// Returns the parts. None of them is empty.
    #[must_use]
    pub fn parts(&self) -> &[Entries] {
        &self.0
    }

    /// Iterates over the entries of all parts.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Entry> + Clone {
        self.into_iter()
    }

    /// The first entry.
    #[must_use]
    pub fn first(&self) -> Option<&Entry> {
        self.0.first()?.first()
    }

    /// The last entry.
    #[must_use]
    pub fn last(&self) -> Option<&Entry> {
        self.0.last()?.last()
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        match (self.first(), self.last()) {
            (Some(first), Some(last)) => (last.id.index.0 - first.id.index.0) as usize + 1,
            _ => 0,
        }
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Clones the entries into a `Vec`. The payloads stay shared.
    #[must_use]
    pub fn to_vec(&self) -> Vec<Entry> {
        self.iter().cloned().collect()
    }

    /// Removes and returns the parts, keeping the list's allocation.
    pub fn drain(&mut self) -> impl Iterator<Item = Entries> {
        self.0.drain(..)
    }

    /// Removes all parts, keeping the list's allocation.
    #[inline(always)]
    pub fn clear(&mut self) {
        // There is nearly always at most one part, for which this is cheaper than `Vec::clear`.
        while self.0.pop().is_some() {}
    }

    #[inline]
    pub(crate) fn last_index(&self) -> Option<Index> {
        Some(self.0.last()?.chunk()?.last.index)
    }

    #[inline(always)]
    pub(crate) fn push(&mut self, part: Entries) {
        if !part.is_empty() {
            self.0.push(part);
        }
    }
}

impl<'a> IntoIterator for &'a EntryParts {
    type Item = &'a Entry;
    type IntoIter = core::iter::Flatten<core::slice::Iter<'a, Entries>>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter().flatten()
    }
}
