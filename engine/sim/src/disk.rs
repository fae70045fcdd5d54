//! The simulated disk. It holds real WAL bytes, and a crash may tear its writes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use raft_core::{
    ConfState, Entry, EntryKind, GroupId, HardState, Index, InitialState, LogId, SnapshotMeta,
    Storage, StorageError, Term,
};
use wal::log::Log;
use wal::op::{Completion, SegmentId, WriteOp};
use wal::record::{RECORD_HEADER_BYTES, RecordHeader};
use wal::recover::Medium;
use wal::{OpenError, SyncMethod, op::OpId};

use crate::corruption::Corruption;
use crate::rng::Rng;
use crate::snapshots::Newest;

/// The unit in which writes are torn or lost.
pub(crate) const SECTOR_BYTES: usize = 512;

/// The WAL segment files of a shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) files: BTreeMap<SegmentId, Vec<u8>>,
    /// The corrupted ranges, oldest first.
    pub(crate) corruption: Vec<Corruption>,
    /// The number of upcoming reads that return wrong bytes.
    pub(crate) misreads: u64,
    /// It replaces a quarantined one, so the configured groups are not created on it.
    pub(crate) is_quarantined: bool,
}

/// A write that is not yet known to be durable.
#[derive(Clone, Debug)]
pub(crate) struct PendingWrite {
    pub(crate) op: WriteOp,
    pub(crate) bytes: Vec<u8>,
    pub(crate) stage: Stage,
}

/// The progress of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Submitted, but not completed.
    Submitted,
    /// In the disk's volatile cache.
    Cached,
    /// In the cache, and covered by a flush in flight.
    Flushing,
}

impl Medium for Disk {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, OpenError> {
        Ok(self.files.iter().map(|(id, bytes)| (*id, bytes.len() as u64)).collect())
    }

    fn read(&mut self, id: SegmentId, offset: u64, out: &mut [u8]) -> Result<(), OpenError> {
        if let Some(bytes) = self.files.get(&id).and_then(|f| f.get(offset as usize..)) {
            out.copy_from_slice(&bytes[..out.len()]);
        }
        self.misread(id, offset, out);
        Ok(())
    }
}

impl Disk {
    /// Removes a segment and its records of corruption. Returns its contents.
    pub(crate) fn remove(&mut self, segment: SegmentId) -> Option<Vec<u8>> {
        self.corruption.retain(|corruption| corruption.segment != segment);
        self.files.remove(&segment)
    }

    /// Makes a write durable.
    pub(crate) fn write(&mut self, write: &PendingWrite) {
        self.forget_corruption(write.op.segment, write.op.offset as usize, write.bytes.len());
        if let Some(file) = self.files.get_mut(&write.op.segment) {
            file[write.op.offset as usize..][..write.bytes.len()].copy_from_slice(&write.bytes);
        }
    }

    /// Makes the writes durable that were in the cache when the flush was issued.
    pub(crate) fn flush(&mut self, writes: &[PendingWrite]) {
        writes.iter().filter(|write| write.stage == Stage::Flushing).for_each(|w| self.write(w));
    }

    /// Tears a write, as a power failure does: each of its sectors ends up new, old or garbage.
    pub(crate) fn tear(&mut self, write: &PendingWrite, rng: &mut Rng) {
        self.forget_corruption(write.op.segment, write.op.offset as usize, write.bytes.len());
        let Some(file) = self.files.get_mut(&write.op.segment) else { return };
        let place = &mut file[write.op.offset as usize..][..write.bytes.len()];
        let choice = rng.below(4);
        for (old, new) in place.chunks_mut(SECTOR_BYTES).zip(write.bytes.chunks(SECTOR_BYTES)) {
            match if choice < 3 { choice } else { rng.below(3) } {
                0 => old.copy_from_slice(new),
                1 => {}
                _ => old.fill_with(|| rng.next() as u8),
            }
        }
    }
}

/// A shard's WAL and its disk, shared by the host and the replicas.
pub(crate) struct NodeLog {
    pub(crate) log: RefCell<Log>,
    pub(crate) disk: Rc<RefCell<Disk>>,
    /// For a planted bug: entries are read without verifying their checksums.
    pub(crate) skips_checksums: bool,
}

impl NodeLog {
    /// Removes a write from those in flight, and returns it.
    pub(crate) fn take_write(writes: &mut Vec<PendingWrite>, op: OpId) -> Option<PendingWrite> {
        let place = writes.iter().position(|f| f.op.id == op)?;
        Some(writes.remove(place))
    }

    /// Reports the completion of a write or a flush to the WAL.
    pub(crate) fn done(&self, writes: &mut Vec<PendingWrite>, op: OpId, failed: bool) {
        let mut log = self.log.borrow_mut();
        let by_flush = log.writer().setup().sync == SyncMethod::Flush;
        let result = match writes.iter_mut().find(|write| write.op.id == op) {
            Some(write) if by_flush && !failed => {
                write.stage = Stage::Cached;
                write.op.len as i32
            }
            Some(_) => Self::take_write(writes, op).map_or(0, |write| write.op.len as i32),
            // A flush.
            None => {
                writes.retain(|write| write.stage != Stage::Flushing);
                0
            }
        };
        let result = if failed { -5 } else { result };
        log.complete(Completion { id: op, result });
    }

    pub(crate) fn entry(
        &self,
        log: &Log,
        group: GroupId,
        index: Index,
    ) -> Result<Entry, StorageError> {
        let corrupt = StorageError::Corrupt;
        let entries = log.index().group(group).ok_or(StorageError::Unavailable)?;
        let id = LogId::new(entries.term(index).ok_or(corrupt)?, index);
        let mut place = entries.place(index).ok_or(corrupt)?;
        let mut disk = self.disk.borrow_mut();
        let mut misread = disk.misreads > 0;
        disk.misreads -= u64::from(misread);
        if misread && index.0.is_multiple_of(2) {
            // A misdirected read returns the intact previous entry.
            place = entries.place(index.prev()).unwrap_or(place);
            misread = false;
        }
        let segment = log.segment(place.slot()).ok_or(corrupt)?;
        let file = disk.files.get(&segment).ok_or(corrupt)?;
        let record = file.get(place.offset() as usize..).ok_or(corrupt)?;
        let mut wrong = Vec::new();
        let record = if misread {
            let len = RECORD_HEADER_BYTES + place.data_len().unwrap_or(0) as usize;
            wrong.extend_from_slice(&record[..len]);
            wrong[(index.0 as usize * 7) % len] ^= 1 << (index.0 % 8);
            &wrong[..]
        } else {
            record
        };
        if self.skips_checksums {
            let known = (id, place.data_len());
            return decode_unchecked(record, known).ok_or(corrupt);
        }
        let head = RecordHeader::read(record).filter(RecordHeader::is_intact).ok_or(corrupt)?;
        let data = &record[RECORD_HEADER_BYTES..][..head.data_len as usize];
        if head.group != group.0 || head.id() != id || !head.holds(data) {
            return Err(corrupt);
        }
        let kind = head.entry_kind().ok_or(corrupt)?;
        Ok(Entry { id, kind, data: Bytes::copy_from_slice(data) })
    }

    /// Returns the term of a durable entry, or of the last compacted one.
    pub(crate) fn term(&self, group: GroupId, index: Index) -> Option<Term> {
        let log = self.log.borrow();
        let entries = log.index().group(group)?;
        let base = entries.purged_term().filter(|_| index.next() == entries.first());
        base.or_else(|| entries.term(index))
    }

    /// Returns the terms of a group's durable entries, and of the last compacted one.
    pub(crate) fn terms(&self, group: GroupId) -> BTreeMap<Index, Term> {
        let known = (self.first(group).prev().0..=self.last(group).0).map(Index);
        known.filter_map(|index| Some((index, self.term(group, index)?))).collect()
    }

    /// Returns a group's durable hard state, first index and last entry.
    pub(crate) fn summary(&self, group: GroupId) -> Option<(HardState, Index, LogId)> {
        let log = self.log.borrow();
        let found = log.index().group(group)?;
        let last = found.last();
        let term = found.term(last).or(found.purged_term()).unwrap_or_default();
        Some((found.hard_state(), found.first(), LogId::new(term, last)))
    }

    /// Returns the entry at the durable commit index, or at `up_to` if that is lower.
    pub(crate) fn committed(&self, group: GroupId, up_to: Index) -> Option<LogId> {
        let commit = self.log.borrow().index().group(group)?.hard_state().commit.min(up_to);
        Some(LogId::new(self.term(group, commit)?, commit))
    }

    /// The first durable entry.
    pub(crate) fn first(&self, group: GroupId) -> Index {
        self.log.borrow().index().group(group).map_or(Index(1), wal::index::GroupLog::first)
    }

    /// The last durable entry.
    pub(crate) fn last(&self, group: GroupId) -> Index {
        self.log.borrow().index().group(group).map_or(Index(0), wal::index::GroupLog::last)
    }
}

/// For a planted bug: decodes an entry without verifying its checksums.
fn decode_unchecked(record: &[u8], (id, len): (LogId, Option<u32>)) -> Option<Entry> {
    let head = RecordHeader::read(record)?;
    let len = len.unwrap_or(head.data_len) as usize;
    let data = record.get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + len)?;
    let kind = head.entry_kind().unwrap_or(EntryKind::Normal);
    Some(Entry { id, kind, data: Bytes::copy_from_slice(data) })
}

/// The Raft storage of one replica, backed by the WAL of its shard.
pub(crate) struct GroupStorage {
    pub(crate) log: Rc<NodeLog>,
    pub(crate) group: GroupId,
    pub(crate) hard: HardState,
    pub(crate) conf: ConfState,
    pub(crate) newest: Newest,
}

impl Storage for GroupStorage {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        Ok(InitialState { hard: self.hard, conf: self.conf.clone() })
    }

    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        let log = self.log.log.borrow();
        let last = self.last_index();
        if from < self.first_index() {
            return Err(StorageError::Compacted);
        }
        if from > last && from < to {
            return Err(StorageError::Unavailable);
        }
        let (mut bytes, mut index) = (0, from);
        while index < to && index <= last {
            let entry = self.log.entry(&log, self.group, index)?;
            if index > from && bytes + entry.data.len() > bytes_max {
                break;
            }
            bytes += entry.data.len();
            out.push(entry);
            index = index.next();
        }
        Ok(())
    }

    fn term_at(&self, index: Index) -> Result<Term, StorageError> {
        let first = self.log.first(self.group);
        if index == Index(0) && first == Index(1) {
            return Ok(Term(0));
        }
        if index.next() < first {
            return Err(StorageError::Compacted);
        }
        self.log.term(self.group, index).ok_or(StorageError::Unavailable)
    }

    fn first_index(&self) -> Index {
        self.log.first(self.group)
    }

    fn last_index(&self) -> Index {
        self.log.last(self.group)
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        self.newest.borrow().get(&self.group).cloned().unwrap_or_default()
    }
}
