//! The in-memory suffix of the log.

use alloc::collections::VecDeque;

use super::chunk::{Chunk, OVERHEAD, Shared, payload};
use super::entries::Entries;
use crate::entry::Entry;
use crate::ids::Index;
use crate::prefetch::Prefetcher;

/// The largest capacity, in entries, of an evicted chunk that is kept for reuse.
const SPARE_ENTRIES_MAX: usize = 256;

/// A contiguous suffix of the log, in chunks that are shared with messages, persist batches and the
/// state machine. A whole chunk is passed on without a copy; part of one is copied.
#[derive(Clone, Debug)]
#[repr(C)]
pub(crate) struct Tail {
    /// The first index held.
    first: Index,
    older: VecDeque<Shared<Chunk>>,
    /// The chunk after `older`, stored separately because most requests are for exactly this one.
    newest: Option<Shared<Chunk>>,
    /// The unshared entries after `newest`. If it has none, it is an evicted chunk kept for reuse.
    open: Option<Shared<Chunk>>,
    bytes: usize,
}

impl Tail {
    /// An empty tail of a log whose next entry is `first`.
    pub(crate) fn new(first: Index) -> Self {
        Self { first, older: VecDeque::new(), newest: None, open: None, bytes: 0 }
    }

    /// The first index in memory, or the log's next index if the tail is empty.
    pub(crate) const fn first(&self) -> Index {
        self.first
    }

    /// The bytes in memory, including per-entry overhead.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends an entry. Chunks are limited to `bytes_max` payload bytes, like messages, so that
    /// they can be sent without a copy.
    #[inline(always)]
    pub(crate) fn push(&mut self, entry: Entry, bytes_max: usize) {
        let bytes = entry.data.len();
        self.bytes += bytes + OVERHEAD;
        match self.open.as_mut().and_then(Shared::get_mut) {
            Some(open) if open.entries.is_empty() || open.payload + bytes <= bytes_max => {
                open.push(entry);
            }
            _ => self.begin(entry),
        }
    }

    /// Seals the open chunk and allocates a new one.
    #[inline(never)]
    fn begin(&mut self, entry: Entry) {
        self.seal();
        self.open = Some(Chunk::single(entry));
    }

    /// Appends a batch of entries without copying it.
    #[inline(always)]
    pub(crate) fn push_all(&mut self, chunk: Shared<Chunk>) {
        if let Some(open) = self.open.take().filter(|open| !open.entries.is_empty()) {
            self.hold(open);
        }
        self.bytes += chunk.bytes();
        self.hold(chunk);
    }

    /// Closes the open chunk, so that it can be shared.
    #[inline(always)]
    pub(crate) fn seal(&mut self) {
        if let Some(chunk) = self.open.take_if(|open| !open.entries.is_empty()) {
            self.hold(chunk);
        }
    }

    #[inline(always)]
    fn hold(&mut self, chunk: Shared<Chunk>) {
        if let Some(before) = self.newest.replace(chunk) {
            self.older.push_back(before);
        }
    }

    /// Returns the last chunk of the log, if it is in memory.
    #[inline(always)]
    pub(crate) fn newest(&mut self) -> Option<&Shared<Chunk>> {
        self.seal();
        self.newest.as_ref()
    }

    /// The entries `from..=to` that are in memory.
    pub(crate) fn iter(&self, from: Index, to: Index) -> impl Iterator<Item = &Entry> {
        let skipped = self.older.partition_point(|chunk| chunk.last.index < from);
        let chunks = self.older.range(skipped..).chain(&self.newest).chain(&self.open);
        chunks
            .take_while(move |chunk| !chunk.entries.is_empty() && chunk.first.index <= to)
            .flat_map(move |chunk| chunk.within(from, to))
    }

    pub(crate) fn truncate(&mut self, from: Index) {
        self.seal();
        while let Some(last) = self.newest.take_if(|chunk| chunk.last.index >= from) {
            self.bytes -= last.bytes();
            self.newest = self.older.pop_back();
            if let Some(rest) = Chunk::of(last.within(self.first, from.prev()).to_vec()) {
                self.push_all(rest);
            }
        }
        self.first = self.first.min(from);
    }

    /// Drops chunks up to `until` from the front while more than `bytes_max` are held.
    #[inline(always)]
    pub(crate) fn evict(&mut self, until: Index, bytes_max: usize) {
        while self.first <= until && self.bytes > bytes_max {
            let Some(chunk) = self.pop_front(until) else { return };
            self.recycle(chunk);
        }
    }

    /// Frees the chunks up to `until`. A follower has no use for their memory.
    #[inline(always)]
    pub(crate) fn discard(&mut self, until: Index) {
        while self.first <= until && self.pop_front(until).is_some() {}
    }

    /// Removes the first chunk, if it ends by `until`.
    #[inline(always)]
    fn pop_front(&mut self, until: Index) -> Option<Shared<Chunk>> {
        let chunk = match self.older.front() {
            Some(chunk) if chunk.last.index > until => return None,
            Some(_) => self.older.pop_front()?,
            None => self.take_last(until)?,
        };
        self.bytes -= chunk.bytes();
        self.first = Index(chunk.last.index.0 + 1);
        Some(chunk)
    }

    /// The first chunk when there are no older ones, if it ends by `until`.
    #[inline(always)]
    fn take_last(&mut self, until: Index) -> Option<Shared<Chunk>> {
        let first = if self.newest.is_some() { &mut self.newest } else { &mut self.open };
        first.take_if(|chunk| chunk.last.index <= until && !chunk.entries.is_empty())
    }

    /// Keeps an unshared chunk for reuse.
    #[inline(always)]
    fn recycle(&mut self, mut chunk: Shared<Chunk>) {
        // `strong_count` is cheaper than `get_mut`.
        if Shared::strong_count(&chunk) > 1 || self.open.is_some() {
            return;
        }
        if let Some(inner) = Shared::get_mut(&mut chunk)
            && inner.entries.capacity() <= SPARE_ENTRIES_MAX
        {
            inner.clear();
            self.open = Some(chunk);
        }
    }

    #[inline(always)]
    pub(crate) fn prefetch_chunks(&self, cache: Prefetcher) {
        if let Some(chunk) = self.newest.as_ref().or(self.open.as_ref()) {
            cache.load(&**chunk);
        }
        if self.older.capacity() > 0 {
            cache.load_end(self.older.as_slices().0);
        }
    }

    #[inline(always)]
    pub(crate) fn prefetch_entries(&self, cache: Prefetcher) {
        if let Some(chunk) = self.newest.as_ref().or(self.open.as_ref()) {
            chunk.entries.prefetch(cache);
        }
        if let Some(chunk) = self.older.front() {
            cache.load(&**chunk);
        }
    }

    /// Frees the spare chunk and unused capacity.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.open.take_if(|open| open.entries.is_empty());
        self.older.shrink_to_fit();
    }

    /// Returns the chunk that holds exactly `from..=to`, if it is one of the last two sealed ones.
    /// This is the common case.
    #[inline(always)]
    fn exact_chunk(&self, from: Index, to: Index) -> Option<&Shared<Chunk>> {
        let is_exact = |chunk: &&Shared<Chunk>| chunk.first.index == from && chunk.last.index == to;
        self.newest.as_ref().filter(is_exact).or_else(|| self.older.back().filter(is_exact))
    }

    /// The chunks that hold any of `from..=to`, each with those entries.
    fn pieces(
        &mut self,
        from: Index,
        to: Index,
    ) -> impl Iterator<Item = (&Shared<Chunk>, &[Entry])> + Clone {
        if self.open.as_ref().is_some_and(|open| open.first.index <= to) {
            self.seal();
        }
        let place = self.older.partition_point(|chunk| chunk.last.index < from);
        let chunks = self.older.range(place..).chain(&self.newest);
        chunks.map(move |c| (c, c.within(from, to))).take_while(|(_, piece)| !piece.is_empty())
    }

    /// Returns a prefix of `from..=to`, which must be in memory: at most `bytes_max` payload bytes,
    /// but at least one entry. Small chunks are merged, which costs a copy.
    pub(crate) fn read(&mut self, from: Index, to: Index, bytes_max: usize) -> Entries {
        let pieces = self.pieces(from, to);
        match pieces.clone().next() {
            Some((chunk, piece)) if chunk.last.index >= to || chunk.payload >= bytes_max / 2 => {
                part(chunk, &piece[..fitting(piece, bytes_max).max(1)])
            }
            _ => {
                let entries = pieces.flat_map(|(_, piece)| piece);
                let count = fitting(entries.clone(), bytes_max).max(1);
                entries.take(count).cloned().collect()
            }
        }
    }

    /// Passes entries of `from..=to`, which must be in memory, to `out`: as many as fit in
    /// `bytes_max` payload bytes, but at least one. Returns the index of the last.
    #[inline(always)]
    pub(crate) fn share(
        &mut self,
        from: Index,
        to: Index,
        bytes_max: usize,
        mut out: impl FnMut(Entries),
    ) -> Index {
        match self.exact_chunk(from, to) {
            Some(chunk) if chunk.payload <= bytes_max => {
                out(Entries::sharing(chunk));
                to
            }
            _ => self.share_pieces(from, to, bytes_max, out),
        }
    }

    #[inline(never)]
    fn share_pieces(
        &mut self,
        from: Index,
        to: Index,
        mut room: usize,
        mut out: impl FnMut(Entries),
    ) -> Index {
        let mut last = from.prev();
        for (chunk, piece) in self.pieces(from, to) {
            let fits = if chunk.payload <= room { piece.len() } else { fitting(piece, room) };
            let taken = &piece[..fits.max(usize::from(last < from))];
            let Some(entry) = taken.last() else { break };
            let taken = part(chunk, taken);
            (last, room) = (entry.id.index, room.saturating_sub(taken.payload_bytes()));
            out(taken);
            if fits < piece.len() {
                break;
            }
        }
        last
    }

    /// The payload of the entries `from..=to` that are held.
    #[inline(always)]
    pub(crate) fn payload(&mut self, from: Index, to: Index) -> usize {
        match self.exact_chunk(from, to) {
            Some(chunk) => chunk.payload,
            None => self.sum_payload(from, to),
        }
    }

    #[inline(never)]
    fn sum_payload(&mut self, from: Index, to: Index) -> usize {
        self.pieces(from, to).map(|(_, piece)| payload(piece)).sum()
    }
}

/// Returns `piece` as [`Entries`]: shared if it is the whole chunk, otherwise copied.
fn part(chunk: &Shared<Chunk>, piece: &[Entry]) -> Entries {
    if piece.len() == chunk.entries.len() { Entries::sharing(chunk) } else { piece.to_vec().into() }
}

/// How many entries fit into `bytes_max` of payload.
fn fitting<'a>(entries: impl IntoIterator<Item = &'a Entry>, bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = entries.into_iter().take_while(|e| {
        bytes += e.data.len();
        bytes <= bytes_max
    });
    fits.count()
}

#[cfg(test)]
mod tests;
