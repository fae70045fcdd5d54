//! The key table: extendible hashing on the top bits of a key's hash, called its *place*.
//!
//! A directory of `2^depth` entries maps each prefix to a segment, a small open-addressed table
//! that splits in two when full. No operation moves more than one segment. Scans run in order of
//! place, which does not depend on the table's size.

use std::ops::ControlFlow;

use engine::Prefetcher;

use super::cursor::Cursor;
use super::journal::{Journal, Undo};
use super::segment::Segment;
use crate::kv::format::hash::{PLACE_BITS, SCAN_BUCKET_BITS, place};
use crate::kv::format::record::Record;

/// This many writes are looked up together before they are applied.
pub(in crate::kv) const LOOK_AHEAD: usize = 32;

/// The directory may have this many words per segment; beyond, a full segment grows instead of
/// splitting. Evenly spread keys need about two; only keys whose places collide get there.
const WORDS_PER_SEGMENT_MAX: usize = 64;

/// A page of a scan looks at no more segments than this beyond those that held keys.
const EMPTY_SEGMENTS_PER_PAGE: usize = 256;

/// A set of records by key, ordered by place.
#[derive(Debug)]
pub(crate) struct Table {
    seed: u64,
    depth: u32,
    directory: Vec<u32>,
    segments: Vec<Segment>,
    len: usize,
    /// The number of the newest snapshot; new records get its mark, see [`Cursor`].
    snapshot: u16,
    /// Tracks the part of the table's earlier state that the snapshot has yet to copy.
    cursor: Option<Box<Cursor>>,
    /// Set while the changes are speculative.
    journal: Option<Box<Journal>>,
}

/// Where a record is, until its table gains or loses one, or is defragmented.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Location {
    segment: usize,
    slot: usize,
}

impl Table {
    /// An empty table whose places are keyed by `seed`.
    pub(crate) fn new(seed: u64) -> Self {
        let segments = vec![Segment::new(0)];
        let (cursor, journal) = (None, None);
        Self { seed, depth: 0, directory: vec![0], segments, len: 0, snapshot: 0, cursor, journal }
    }

    /// How many records there are.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The place of a key.
    pub(crate) fn place(&self, key: &[u8]) -> u64 {
        place(self.seed, key)
    }

    /// The record of this key.
    pub(crate) fn find(&self, place: u64, key: &[u8]) -> Option<&Record> {
        self.segments[self.segment_of(place)].find(place, key)
    }

    /// Has the processor fetch the slots at these places, then the records in them.
    pub(crate) fn fetch(&self, places: &[u64]) {
        let home = |place: &u64| self.segments[self.segment_of(*place)].touch(*place);
        // The results must appear to be used, or the compiler removes the loads.
        std::hint::black_box(places.iter().fold(0, |sum, place| sum ^ home(place)));
        // All searches first: the processor guesses their ends wrong, and would drop the fetches.
        let mut records = [None; LOOK_AHEAD];
        for (record, place) in records.iter_mut().zip(places) {
            *record = self.at(*place).next();
        }
        std::hint::black_box(records.into_iter().flatten().fold(0, |sum, r| sum ^ r.touch()));
    }

    /// Starts loading the directory and the first segment's header. A large table has more, but
    /// then there are fewer tables.
    pub(crate) fn prefetch_directory(&self, cache: Prefetcher) {
        cache.load(&self.directory[0]);
        cache.load(&self.segments[0]);
    }

    /// Starts loading the slot in which the search for `place` begins.
    pub(crate) fn prefetch_slot(&self, place: u64, cache: Prefetcher) {
        self.segments[self.segment_of(place)].prefetch(place, cache);
    }

    /// The record of this key, to be changed without changing its key.
    pub(crate) fn find_mut(&mut self, place: u64, key: &[u8]) -> Option<&mut Record> {
        Some(self.get_mut(self.locate(place, key)?))
    }

    /// Finds a key once, for repeated access.
    #[inline]
    pub(crate) fn locate(&self, place: u64, key: &[u8]) -> Option<Location> {
        let segment = self.segment_of(place);
        Some(Location { segment, slot: self.segments[segment].locate(place, key)? })
    }

    #[inline]
    pub(crate) fn get(&self, Location { segment, slot }: Location) -> &Record {
        self.segments[segment].record(slot).unwrap_or_else(|| unreachable!("outdated location"))
    }

    /// Like [`Table::find_mut`], for a located record.
    #[inline]
    pub(crate) fn get_mut(&mut self, location: Location) -> &mut Record {
        self.before_change(location);
        let record = self.segments[location.segment].record_mut(location.slot);
        record.unwrap_or_else(|| unreachable!("outdated location"))
    }

    /// Like [`Table::get_mut`], for a change that the result of `undo` reverts.
    pub(crate) fn get_to_edit(
        &mut self,
        location: Location,
        undo: impl FnOnce(&Record) -> Option<Undo>,
    ) -> &mut Record {
        // Without the journal, this saves the record only for a snapshot.
        let journal = self.journal.take();
        self.before_change(location);
        self.journal = journal;
        let record = self.segments[location.segment].record_mut(location.slot);
        let record = record.unwrap_or_else(|| unreachable!("outdated location"));
        if let Some(journal) = &mut self.journal {
            journal.save_edit(record, undo);
        }
        record
    }

    /// Adds a record whose key is not in the table.
    pub(crate) fn insert(&mut self, place: u64, record: Record) {
        if let Some(journal) = &mut self.journal {
            journal.save(record.key(), None);
        }
        let mut segment = self.segment_of(place);
        while self.segments[segment].is_full() {
            if self.may_split(segment) {
                self.split(segment, place);
                segment = self.segment_of(place);
            } else {
                self.segments[segment].grow();
            }
        }
        self.segments[segment].insert(place, record, self.snapshot);
        self.moved(segment);
        self.len += 1;
    }

    /// Takes out the record of this key.
    pub(crate) fn remove(&mut self, place: u64, key: &[u8]) -> Option<Record> {
        let location @ Location { segment, slot } = self.locate(place, key)?;
        self.before_change(location);
        let removed = self.segments[segment].remove(slot)?;
        self.moved(segment);
        self.len -= 1;
        Some(removed)
    }

    /// The records at this very place: more than one only if keys collide.
    pub(crate) fn at(&self, place: u64) -> impl Iterator<Item = &Record> {
        self.segments[self.segment_of(place)].at(place)
    }

    /// Every record, in no order worth relying on.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.segments.iter().flat_map(Segment::iter).map(|(_, record)| record)
    }

    /// Visits about `count` records from place `from` on, in order of place, or fewer if `visit`
    /// breaks. Always finishes a scan bucket. Returns the place to continue from, or `None` at the
    /// end.
    pub(crate) fn page<'a>(
        &'a self,
        from: u64,
        count: usize,
        mut visit: impl FnMut(&'a Record) -> ControlFlow<()>,
    ) -> Option<u64> {
        let mut from = from;
        let (mut visited, mut enough) = (0, false);
        let mut sorted = Vec::new();
        let bucket = |place: u64| place >> (PLACE_BITS - SCAN_BUCKET_BITS);
        let mut last = None;
        for segments in 1.. {
            if from >> PLACE_BITS != 0 {
                return None;
            }
            let segment = &self.segments[self.segment_of(from)];
            sorted.clear();
            sorted.extend(segment.iter().filter(|(place, _)| *place >= from));
            sorted.sort_unstable_by_key(|(place, _)| *place);
            for (place, record) in &sorted {
                if (visited >= count || enough) && last != Some(bucket(*place)) {
                    return Some(*place);
                }
                enough |= visit(record).is_break();
                visited += 1;
                last = Some(bucket(*place));
            }
            let shift = PLACE_BITS - segment.depth;
            from = ((from >> shift) + 1) << shift;
            enough |= segments >= count.saturating_add(EMPTY_SEGMENTS_PER_PAGE);
            if (visited >= count || enough) && bucket(from) != bucket(from - 1) {
                break;
            }
        }
        (from >> PLACE_BITS == 0).then_some(from)
    }

    /// Visits the records from place `from` on, ordered by place and key, until `visit` breaks and
    /// the current place is finished. Returns the next record's place, or `None` at the end.
    ///
    /// Unlike [`Table::page`], the result depends only on the records, so `apply` may use it.
    pub(crate) fn walk<'a>(
        &'a self,
        mut from: u64,
        mut visit: impl FnMut(u64, &'a Record) -> ControlFlow<()>,
    ) -> Option<u64> {
        let (mut sorted, mut last) = (Vec::new(), None);
        while from >> PLACE_BITS == 0 {
            let segment = &self.segments[self.segment_of(from)];
            sorted.extend(segment.iter().filter(|(place, _)| *place >= from));
            sorted.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.key().cmp(b.1.key())));
            for (place, record) in sorted.drain(..) {
                if last.is_some_and(|last| last != place) {
                    return Some(place);
                }
                if visit(place, record).is_break() {
                    last = Some(place);
                }
            }
            let shift = PLACE_BITS - segment.depth;
            from = ((from >> shift) + 1) << shift;
        }
        None
    }

    /// Takes all segments, for the caller to free at leisure, and leaves the table empty.
    pub(crate) fn take(&mut self) -> Vec<Segment> {
        assert!(self.journal.is_none(), "clearing a table cannot be undone");
        let mut cursor = self.cursor.take();
        let empty = Self { snapshot: self.snapshot, ..Self::new(self.seed) };
        let segments = std::mem::replace(self, empty).segments;
        let free = match &mut cursor {
            Some(cursor) => cursor.detach(segments),
            None => segments,
        };
        self.cursor = cursor;
        free
    }

    /// Like [`Table::take`], but also abandons a snapshot in progress and takes the segments that
    /// it has yet to copy. Costs nothing when the table is empty.
    pub(crate) fn take_all(&mut self) -> Vec<Segment> {
        let mut free = self.cursor.take().map(|cursor| cursor.abandon()).unwrap_or_default();
        if self.len > 0 {
            free.append(&mut self.take());
        }
        free
    }

    /// The number of segments that [`Table::take`] has left to the snapshot in progress.
    pub(crate) fn detached_segments(&self) -> usize {
        self.cursor.as_ref().map_or(0, |cursor| cursor.detached_segments())
    }

    /// Begins to draw the table as it is now; see [`Table::draw`].
    pub(crate) fn begin_cursor(&mut self) {
        self.snapshot = self.snapshot.checked_add(1).unwrap_or_else(|| {
            // A number is used again: no record may have kept it, even if all snapshots failed.
            self.segments.iter_mut().for_each(Segment::forget_marks);
            1
        });
        self.cursor = Some(Box::new(Cursor::new(self.snapshot)));
    }

    /// Appends about `bytes` bytes of records to `out`. Returns whether more remain.
    pub(crate) fn copy_next(&mut self, bytes: usize, out: &mut Vec<u8>) -> bool {
        match &mut self.cursor {
            Some(cursor) => cursor.copy_next(&mut self.segments, bytes, out),
            None => false,
        }
    }

    /// Ends a completed snapshot, and returns the checksum of the copied records.
    pub(crate) fn end_cursor(&mut self) -> u64 {
        self.cursor.take().map_or(0, |cursor| cursor.sum())
    }

    /// Starts saving each record before its first change.
    pub(crate) fn begin_journal(&mut self) {
        self.journal = Some(Box::default());
    }

    /// Stops saving records, and returns those saved.
    pub(crate) fn end_journal(&mut self) -> Journal {
        *self.journal.take().unwrap_or_default()
    }

    /// Saves a record for the snapshot and the journal, if they need it.
    #[inline(always)]
    fn before_change(&mut self, location: Location) {
        if self.cursor.is_some() || self.journal.is_some() {
            self.save(location);
        }
    }

    #[inline(never)]
    fn save(&mut self, Location { segment, slot }: Location) {
        if let Some(cursor) = &mut self.cursor {
            cursor.before_change(&mut self.segments[segment], slot);
        }
        if let Some(journal) = &mut self.journal
            && let Some(record) = self.segments[segment].record(slot)
        {
            journal.save(record.key(), Some(record));
        }
    }

    /// Records of this segment are in other slots now.
    fn moved(&mut self, segment: usize) {
        if let Some(cursor) = &mut self.cursor {
            cursor.moved(segment);
        }
    }

    /// Returns a segment, to be changed without changing its keys or values.
    pub(super) fn segment_mut(&mut self, number: usize) -> Option<&mut Segment> {
        self.moved(number);
        self.segments.get_mut(number)
    }

    /// Bytes the table itself takes, without the records.
    pub(crate) fn overhead_bytes(&self) -> usize {
        self.directory.len() * 4 + self.segments.len() * size_of::<Segment>()
    }

    fn segment_of(&self, place: u64) -> usize {
        self.directory[(place >> (PLACE_BITS - self.depth)) as usize] as usize
    }

    fn may_split(&self, segment: usize) -> bool {
        self.segments[segment].depth < self.depth
            || self.directory.len() < self.segments.len() * WORDS_PER_SEGMENT_MAX
    }

    /// Splits the segment that holds `place` by the next bit of the places in it.
    fn split(&mut self, segment: usize, place: u64) {
        let depth = self.segments[segment].depth;
        if depth == self.depth {
            self.directory = self.directory.iter().flat_map(|s| [*s, *s]).collect();
            self.depth += 1;
        }
        let upper = self.segments[segment].split();
        self.moved(segment);
        let number = self.segments.len() as u32;
        self.segments.push(upper);
        let prefix = place >> (PLACE_BITS - depth);
        let width = 1usize << (self.depth - depth - 1);
        let first = ((prefix as usize) * 2 + 1) * width;
        self.directory[first..first + width].fill(number);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn key(i: usize) -> Vec<u8> {
        format!("key-{i}").into_bytes()
    }

    fn add(table: &mut Table, key: &[u8]) {
        let place = table.place(key);
        table.insert(place, Record::new(key, b"v", b"", None));
    }

    #[test]
    fn holds_what_was_inserted_and_not_removed() {
        let mut table = Table::new(3);
        for i in 0..20_000 {
            add(&mut table, &key(i));
        }
        for i in (0..20_000).step_by(3) {
            let place = table.place(&key(i));
            assert!(table.remove(place, &key(i)).is_some());
            assert!(table.remove(place, &key(i)).is_none());
        }
        for i in 0..20_000 {
            let found = table.find(table.place(&key(i)), &key(i));
            assert_eq!(found.is_some(), i % 3 != 0, "key {i}");
        }
        assert_eq!(table.len(), table.iter().count());
        assert_eq!(table.len(), 20_000 - 6667);
    }

    #[test]
    fn a_scan_sees_every_key_that_stays_while_others_come_and_go() {
        let mut table = Table::new(9);
        for i in 0..5_000 {
            add(&mut table, &key(i));
        }
        let mut seen = BTreeSet::new();
        let mut from = Some(0);
        let mut round = 0;
        while let Some(place) = from {
            let mut times = 0;
            from = table.page(place, 10, |r| {
                times += 1;
                assert!(seen.insert(r.key().to_vec()), "seen twice");
                ControlFlow::Continue(())
            });
            assert!(times <= 11, "{times} keys in a page of ten");
            for i in 0..40 {
                add(&mut table, &key(100_000 + round * 40 + i));
            }
            round += 1;
        }
        for i in 0..5_000 {
            assert!(seen.contains(&key(i)), "key {i} was missed");
        }
    }

    #[test]
    fn a_scan_that_resumes_at_bucket_starts_sees_each_key_once() {
        let shift = PLACE_BITS - SCAN_BUCKET_BITS;
        let mut table = Table::new(0);
        for i in 0..400 {
            let place = (table.len() as u64) << (shift - 2) | 1;
            table.insert(place, Record::new(&key(i), b"", b"", None));
        }
        let (mut seen, mut from) = (BTreeSet::new(), Some(0));
        while let Some(place) = from {
            from = table.page(place >> shift << shift, 1, |record| {
                assert!(seen.insert(record.key().to_vec()), "seen twice");
                ControlFlow::Continue(())
            });
        }
        assert_eq!(seen.len(), 400);
    }

    #[test]
    fn survives_keys_at_one_place() {
        let mut table = Table::new(0);
        for i in 0..3_000 {
            table.insert(42, Record::new(&key(i), b"", b"", None));
        }
        assert_eq!(table.at(42).count(), 3_000);
        let mut seen = 0;
        let next = table.page(0, 1, |_| {
            seen += 1;
            ControlFlow::Continue(())
        });
        assert!(next.is_some());
        assert!(table.directory.len() < 100_000);
        assert_eq!(seen, 3_000);
        for i in 0..3_000 {
            assert!(table.remove(42, &key(i)).is_some());
        }
        assert_eq!(table.len(), 0);
    }

    #[test]
    fn a_snapshot_whose_number_was_used_before_is_whole_as_well() {
        let mut table = Table::new(1);
        for i in 0..3_000 {
            add(&mut table, &key(i));
        }
        let mut first = Vec::new();
        table.begin_cursor();
        assert!(table.copy_next(10_000, &mut first), "the rest of it is given up");
        table.snapshot = u16::MAX;
        let mut all = Vec::new();
        table.begin_cursor();
        assert_eq!(table.snapshot, 1);
        while table.copy_next(usize::MAX, &mut all) {}
        assert_eq!(all.len(), (0..3_000).map(|i| 4 + 1 + key(i).len() + 1).sum::<usize>());
    }
}
