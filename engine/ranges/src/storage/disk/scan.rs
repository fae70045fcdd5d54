//! The live pairs among the entries of a span.

use std::io;
use std::sync::Arc;

use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, SeqNo, Slice};

use super::database::Database;
use super::errors::to_io;
use super::table::Entries;
use super::version::{Version, memtable_range};
use crate::bounds::successor;
use crate::spans::{Order, Span};
use crate::storage::Pair;

/// The dead entries between two pairs count towards a purge from this number on.
const PURGED_MIN: u64 = 64;
/// After each this many deleted keys between two pairs, a scan asks for an empty span. A jump
/// costs about as much as passing over them.
const JUMP_INTERVAL: u64 = 8;
/// This many deleted keys between two pairs become an empty span.
const EMPTY_SPAN_MIN: u64 = 24;

pub(super) struct Scan<'a> {
    database: &'a Database,
    version: &'a Arc<Version>,
    seqno: SeqNo,
    order: Order,
    /// Where it ends: the end of its span, or the start if it descends.
    limit: Slice,
    /// `None` once it has ended.
    entries: Option<Merger<Entries<'a>>>,
    /// If it ascends, the key of the last entry.
    previous: Slice,
    /// If it descends, an entry that it has read to see that the one before is the newest.
    peeked: Option<InternalValue>,
}

/// Entries that a scan has passed over.
#[derive(Default)]
struct Passed {
    count: u64,
    /// The first and the last key, in the order of the scan.
    keys: Option<(Slice, Slice)>,
}

impl Passed {
    fn add(&mut self, key: &Slice) {
        self.count += 1;
        self.keys.get_or_insert_with(|| (key.clone(), Slice::empty())).1 = key.clone();
    }

    /// Returns the lowest and the highest key, if there are enough entries.
    fn keys_from(&self, count_min: u64) -> Option<(&Slice, &Slice)> {
        let (first, last) = self.keys.as_ref().filter(|_| self.count >= count_min)?;
        Some((first.min(last), first.max(last)))
    }
}

impl<'a> Scan<'a> {
    pub(super) fn new(
        database: &'a Database,
        (version, seqno): (&'a Arc<Version>, SeqNo),
        (start, end): (&[u8], &[u8]),
        order: Order,
    ) -> Self {
        let (from, limit) = match order {
            Order::Ascending => (start, end.into()),
            Order::Descending => (end, start.into()),
        };
        let (entries, previous, peeked) = (None, Slice::empty(), None);
        let mut scan = Self { database, version, seqno, order, limit, entries, previous, peeked };
        scan.seek(from);
        scan
    }

    fn seek(&mut self, from: &[u8]) {
        let (start, end) = match self.order {
            Order::Ascending => (from, &self.limit[..]),
            Order::Descending => (&self.limit[..], from),
        };
        self.entries = (start < end).then(|| self.version.entries(start, end, self.seqno));
        self.peeked = None;
    }

    /// Returns the next live pair. Do not call it again after an error.
    pub(super) fn next_pair(&mut self) -> io::Result<Option<Pair>> {
        let (mut dead, mut deleted, mut pair) = (Passed::default(), Passed::default(), None);
        while let Some(entry) = self.next_key(&mut dead).map_err(to_io)? {
            let key = &entry.key.user_key;
            if !entry.is_tombstone() {
                pair = Some((key.to_vec(), entry.value.to_vec()));
                break;
            }
            dead.add(key);
            deleted.add(key);
            if deleted.count % JUMP_INTERVAL == 0
                && let Some(bound) = self.database.empty_spans().bound(key, self.order, self.seqno)
            {
                self.seek(&bound);
            }
        }
        if let Some((first, last)) = dead.keys_from(PURGED_MIN) {
            self.database.note_skipped(first, last, dead.count);
        }
        if let Some((first, last)) = deleted.keys_from(EMPTY_SPAN_MIN) {
            let span = (first.to_vec(), successor(last).into());
            self.database.empty_spans().add(span, self.seqno, |it| self.may_have_changed(it));
        }
        Ok(pair)
    }

    /// Returns the newest entry of the next key, and adds any older ones that it passes to `dead`.
    fn next_key(&mut self, dead: &mut Passed) -> lsm_tree::Result<Option<InternalValue>> {
        let Some(entries) = &mut self.entries else { return Ok(None) };
        if self.order == Order::Ascending {
            while let Some(entry) = entries.next().transpose()? {
                if entry.key.user_key != self.previous {
                    self.previous = entry.key.user_key.clone();
                    return Ok(Some(entry));
                }
                dead.add(&self.previous);
            }
            return Ok(None);
        }
        let mut newest = self.peeked.take();
        while let Some(entry) = entries.next_back().transpose()? {
            match newest {
                Some(other) if other.key.user_key != entry.key.user_key => {
                    self.peeked = Some(entry);
                    return Ok(Some(other));
                }
                Some(_) => dead.add(&entry.key.user_key),
                None => {}
            }
            newest = Some(entry);
        }
        self.entries = None;
        Ok(newest)
    }

    /// Returns whether a batch after the snapshot may have put a key of a span. While the version
    /// is the newest, its active memtable has all those batches.
    fn may_have_changed(&self, (start, end): &Span) -> bool {
        let is_new_put = |it: InternalValue| it.key.seqno >= self.seqno && !it.is_tombstone();
        !Arc::ptr_eq(self.version, &self.database.current().0)
            || memtable_range(&self.version.active, start.into(), end.into(), SeqNo::MAX)
                .flatten()
                .any(is_new_put)
    }
}
