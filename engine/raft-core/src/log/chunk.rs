//! Entries that came together, and what is known of all of them without looking at any.

#[cfg(not(feature = "send"))]
pub(crate) use alloc::rc::Rc as Shared;
#[cfg(feature = "send")]
pub(crate) use alloc::sync::Arc as Shared;
use alloc::vec::Vec;

use crate::entry::{Entry, EntryKind};
use crate::ids::{Index, LogId};

/// What an entry costs in memory beside its payload.
pub(super) const OVERHEAD: usize = size_of::<Entry>();

/// What was proposed between two polls, or came in one message. One that is shared is never empty.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chunk {
    pub(crate) entries: Vec<Entry>,
    pub(crate) first: LogId,
    pub(crate) last: LogId,
    /// In bytes.
    pub(crate) payload: usize,
    pub(crate) has_conf: bool,
    /// Some entry does not follow the one before: the list is not a piece of any log.
    pub(crate) broken: bool,
}

impl Chunk {
    /// `None` without entries.
    pub(super) fn of(entries: Vec<Entry>) -> Option<Shared<Self>> {
        let follows = |pair: &[Entry]| {
            let (before, after) = (pair[0].id, pair[1].id);
            after.index == before.index.next() && after.term >= before.term
        };
        Some(Shared::new(Self {
            first: entries.first()?.id,
            last: entries.last()?.id,
            payload: payload(&entries),
            has_conf: entries.iter().any(|e| e.kind == EntryKind::ConfChange),
            broken: !entries.windows(2).all(follows),
            entries,
        }))
    }

    /// Adds the next entry of a log, which follows the last one.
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

    /// Becomes empty and keeps its memory.
    #[inline]
    pub(super) fn clear(&mut self) {
        self.payload = 0;
        self.has_conf = false;
        self.entries.clear();
    }

    /// What it takes in memory.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.payload + self.entries.len() * OVERHEAD
    }

    /// Those of its entries that lie in `from..=to`.
    pub(super) fn within(&self, from: Index, to: Index) -> &[Entry] {
        let place = |index: Index| index.0.saturating_sub(self.first.index.0) as usize;
        self.entries.get(place(from)..place(to.min(self.last.index).next())).unwrap_or_default()
    }
}

/// In bytes.
pub(super) fn payload(entries: &[Entry]) -> usize {
    entries.iter().map(|e| e.data.len()).sum()
}
