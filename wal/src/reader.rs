//! Reads durable entries. Recent and fetched entries come from memory. For the others, blocking
//! reads map the segment, and non-blocking reads report a miss.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::{Entry, GroupId, HardState, Index, LogId, StorageError, Term};

use crate::disk::Segments;
use crate::fetch::FetchCache;
use crate::file_system::lacks_descriptors;
use crate::index::{GroupLog, Place};
use crate::log::Log;
use crate::record::{RECORD_HEADER_BYTES, RecordHeader};

/// An entry counts as corrupt once the device has failed reads for this long. An outage of shared
/// storage would otherwise stop the replicas of all nodes.
const UNREADABLE_FOR: Duration = Duration::from_secs(10);

/// The first and the latest of a series of reads that the device has failed.
#[derive(Default)]
pub(crate) struct FailedReads(Cell<Option<(Instant, Instant)>>);

impl FailedReads {
    /// Adds a failure, and returns whether the read is worth repeating.
    fn may_pass(&self, now: Instant) -> bool {
        let series = self.0.get().filter(|(_, latest)| now < *latest + UNREADABLE_FOR);
        let first = series.map_or(now, |(first, _)| first);
        self.0.set(Some((first, now)));
        now < first + UNREADABLE_FOR
    }
}

/// The state shared by a WAL and its readers.
pub(crate) struct Shared {
    pub(crate) log: RefCell<Log>,
    pub(crate) segments: RefCell<Segments>,
    pub(crate) fetched: RefCell<FetchCache>,
    pub(crate) failed_reads: FailedReads,
}

/// A live view of the durable entries of a WAL. Cheap to clone.
///
/// Every read verifies the entry's checksums and identity.
#[derive(Clone)]
pub struct LogReader {
    shared: Rc<Shared>,
}

impl fmt::Debug for LogReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogReader").finish_non_exhaustive()
    }
}

impl LogReader {
    pub(crate) const fn new(shared: Rc<Shared>) -> Self {
        Self { shared }
    }

    /// Appends durable entries from the range `from..to` to `out`: as many as fit in `bytes_max`
    /// payload bytes, but at least one. May block on the disk.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] below the first index, [`StorageError::Unavailable`] if `from`
    /// is past the last. On [`StorageError::Corrupt`], `out` holds the entries before the corrupt
    /// one. [`StorageError::Pending`] while the process is out of file descriptors.
    pub fn entries(
        &self,
        group: GroupId,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        self.collect(group, (from, to), bytes_max, out, Self::read)
    }

    /// Like [`LogReader::entries`], but stops at the first entry not in memory. It blocks only for
    /// an entry of about 16 MiB or more, or one whose fetch failed or returned invalid data.
    ///
    /// # Errors
    /// See [`LogReader::entries`]. [`StorageError::Pending`] if `from` is not in memory: call
    /// [`crate::Wal::fetch`] and retry.
    pub fn try_entries(
        &self,
        group: GroupId,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        let before = out.len();
        match self.collect(group, (from, to), bytes_max, out, Self::try_read) {
            Err(StorageError::Pending) if out.len() > before => Ok(()),
            read => read,
        }
    }

    fn collect(
        &self,
        group: GroupId,
        (from, to): (Index, Index),
        bytes_max: usize,
        out: &mut Vec<Entry>,
        read: impl Fn(&Self, &Log, GroupId, LogId, Place) -> Result<Entry, StorageError>,
    ) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let log = self.shared.log.borrow();
        let entries = log.index().group(group).ok_or(StorageError::Unavailable)?;
        check(entries, from)?;
        let (mut bytes, mut index) = (0, from);
        while index < to && index <= entries.last() {
            let id = LogId::new(entries.term(index).ok_or(StorageError::Corrupt)?, index);
            let place = entries.place(index).ok_or(StorageError::Corrupt)?;
            let len = place.data_len().unwrap_or(u32::MAX) as usize;
            if index > from && bytes + len > bytes_max {
                break;
            }
            let entry = read(self, &log, group, id, place)?;
            bytes += entry.data.len();
            out.push(entry);
            index = index.next();
        }
        Ok(())
    }

    /// Appends every [`raft_core::EntryKind::ConfChange`] entry at or after `from` to `out`. Reads
    /// only those entries, with blocking reads instead of a memory map.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] below the first index. On [`StorageError::Corrupt`], `out` holds
    /// the entries before the corrupt one. [`StorageError::Unavailable`] while the process is out
    /// of file descriptors.
    pub fn conf_entries(
        &self,
        group: GroupId,
        from: Index,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        let log = self.shared.log.borrow();
        let Some(entries) = log.index().group(group) else {
            return Ok(());
        };
        if from < entries.first() {
            return Err(StorageError::Compacted);
        }
        for index in entries.confs(from) {
            let id = LogId::new(entries.term(index).ok_or(StorageError::Corrupt)?, index);
            let place = entries.place(index).ok_or(StorageError::Corrupt)?;
            let known = self.in_memory(&log, group, id, place)?;
            match known.map_or_else(|| self.on_device(&log, group, id, place), Ok) {
                Err(StorageError::Pending) => return Err(StorageError::Unavailable),
                entry => out.push(entry?),
            }
        }
        Ok(())
    }

    /// Returns the term of the entry at `index`. Also works for `first_index - 1` after a purge or
    /// snapshot, and returns zero for index zero if the log starts at one.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] below that, [`StorageError::Unavailable`] past the last index.
    pub fn term_at(&self, group: GroupId, index: Index) -> Result<Term, StorageError> {
        let log = self.shared.log.borrow();
        let entries = log.index().group(group);
        if index.0 == 0 && entries.is_none_or(|entries| entries.first() == Index(1)) {
            return Ok(Term(0));
        }
        let entries = entries.ok_or(StorageError::Unavailable)?;
        if let Some(term) = entries.purged_term().filter(|_| index.next() == entries.first()) {
            return Ok(term);
        }
        check(entries, index)?;
        entries.term(index).ok_or(StorageError::Corrupt)
    }

    /// Returns the group's durable hard state; all zero if none was written.
    pub(crate) fn hard_state(&self, group: GroupId) -> HardState {
        self.shared.log.borrow().index().group(group).map(GroupLog::hard_state).unwrap_or_default()
    }

    /// Returns the first index, or `last_index + 1` if the group's log is empty.
    #[must_use]
    pub fn first_index(&self, group: GroupId) -> Index {
        self.shared.log.borrow().index().group(group).map_or(Index(1), GroupLog::first)
    }

    /// Returns the last durable index, or `first_index - 1` if the group's log is empty.
    #[must_use]
    pub fn last_index(&self, group: GroupId) -> Index {
        self.shared.log.borrow().index().group(group).map_or(Index(0), GroupLog::last)
    }

    /// Returns the ID of the last durable entry and the payload bytes after `index`, counting at
    /// most 16 MiB per entry. Scans the in-memory index.
    #[must_use]
    pub fn rest(&self, group: GroupId, index: Index) -> (LogId, u64) {
        let log = self.shared.log.borrow();
        let Some(entries) = log.index().group(group) else {
            return (LogId::default(), 0);
        };
        let behind = index.next().max(entries.first()).0..=entries.last().0;
        let places = behind.filter_map(|index| entries.place(Index(index)));
        (entries.last_id(), places.map(|place| u64::from(place.data_len_min())).sum())
    }

    /// Reads the entry at `place` from memory or from its file.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if it fails verification.
    pub(crate) fn read(
        &self,
        log: &Log,
        group: GroupId,
        id: LogId,
        place: Place,
    ) -> Result<Entry, StorageError> {
        if let Some(entry) = self.in_memory(log, group, id, place)? {
            return Ok(entry);
        }
        let segment = log.segment(place.slot()).ok_or(StorageError::Corrupt)?;
        let (slot, offset) = (place.slot(), place.offset());
        let mut segments = self.shared.segments.borrow_mut();
        let map = segments.map(slot, segment, log.writer().is_sealed(segment));
        let bytes = map.and_then(|map| map.get(offset as usize..));
        if let Some(entry) = bytes.and_then(|bytes| parse(bytes, place, group, id)) {
            return Ok(entry);
        }
        drop(segments);
        // The page cache may be stale after a direct write, so read from the device.
        self.on_device(log, group, id, place)
    }

    /// Reads the entry at `place` if it is in memory.
    ///
    /// # Errors
    /// [`StorageError::Pending`] if it must be fetched, [`StorageError::Corrupt`] if it fails
    /// verification.
    pub(crate) fn try_read(
        &self,
        log: &Log,
        group: GroupId,
        id: LogId,
        place: Place,
    ) -> Result<Entry, StorageError> {
        if let Some(entry) = self.in_memory(log, group, id, place)? {
            return Ok(entry);
        }
        let segment = log.segment(place.slot()).ok_or(StorageError::Corrupt)?;
        let was_read = self.shared.fetched.borrow().find(segment, place).is_some();
        if was_read || place.data_len().is_none() {
            // The fetch failed or returned other data, or the length is not in the index. This
            // blocks.
            return self.on_device(log, group, id, place);
        }
        Err(StorageError::Pending)
    }

    fn in_memory(
        &self,
        log: &Log,
        group: GroupId,
        id: LogId,
        place: Place,
    ) -> Result<Option<Entry>, StorageError> {
        let segment = log.segment(place.slot()).ok_or(StorageError::Corrupt)?;
        if let Some(bytes) = log.writer().arena().cached(segment, place.offset())
            && let Some(entry) = parse(bytes, place, group, id)
        {
            return Ok(Some(entry));
        }
        let fetched = self.shared.fetched.borrow();
        Ok(fetched.find(segment, place).flatten().and_then(|bytes| parse(bytes, place, group, id)))
    }

    fn on_device(
        &self,
        log: &Log,
        group: GroupId,
        id: LogId,
        place: Place,
    ) -> Result<Entry, StorageError> {
        let segment = log.segment(place.slot()).ok_or(StorageError::Corrupt)?;
        let segments = self.shared.segments.borrow();
        let read = |len| match segments.read(segment, place.offset(), len) {
            Err(error) if lacks_descriptors(&error) => Err(StorageError::Pending),
            Err(error)
                if error.raw_os_error() == Some(libc::EIO)
                    && self.shared.failed_reads.may_pass(Instant::now()) =>
            {
                Err(StorageError::Pending)
            }
            bytes => bytes.or(Err(StorageError::Corrupt)),
        };
        let head = RecordHeader::read(&read(RECORD_HEADER_BYTES)?).filter(RecordHeader::is_intact);
        let len = RECORD_HEADER_BYTES + head.ok_or(StorageError::Corrupt)?.data_len as usize;
        parse(&read(len)?, place, group, id).ok_or(StorageError::Corrupt)
    }
}

fn check(entries: &GroupLog, index: Index) -> Result<(), StorageError> {
    if index < entries.first() {
        Err(StorageError::Compacted)
    } else if index > entries.last() {
        Err(StorageError::Unavailable)
    } else {
        Ok(())
    }
}

/// Returns the entry at the start of `bytes` if it is intact and has the expected identity. The
/// checksum is computed on the copy, because a mapping can change between two reads.
fn parse(bytes: &[u8], place: Place, group: GroupId, id: LogId) -> Option<Entry> {
    let head = || RecordHeader::read(bytes).filter(RecordHeader::is_intact);
    // Take the length from the index, so that the copy does not depend on the header and their
    // cache misses overlap. Those misses dominate the cost of a read.
    let len = place.data_len().or_else(|| head().map(|head| head.data_len))?;
    let data = Bytes::copy_from_slice(bytes.get(RECORD_HEADER_BYTES..)?.get(..len as usize)?);
    let head = head()?;
    let ours = head.is_entry() && head.group == group.0 && head.id() == id;
    if ours && head.holds(&data) {
        Some(Entry { id, kind: head.entry_kind()?, data })
    } else {
        None
    }
}

#[cfg(test)]
mod tests;
