//! Under continuous writes, long-lived entries must not pin mostly dead segments.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft_core::{Entry, EntryKind, GroupId, Index, LogId, Term};
use wal::SyncMethod;
use wal::log::Log;
use wal::op::{Completion, SegmentId, WriteOp};
use wal::recover::recover;
use wal::writer::Setup;

use crate::crash::disk::Disk;

const SEGMENT_BYTES: u64 = 8 << 20;
const BUSY: GroupId = GroupId(1);
/// The number of slow groups, which never purge.
const SLOW: u64 = 500;

/// A WAL whose device completes one write per turn.
struct Busy {
    log: Log,
    /// The disk is full, so new segments come only from recycling.
    full: bool,
    segments: u64,
    in_flight: VecDeque<WriteOp>,
    next: BTreeMap<GroupId, u64>,
    /// Entries of slow groups so far.
    slow: u64,
    data: Bytes,
}

impl Busy {
    fn new() -> Self {
        let setup = Setup {
            store: 1,
            core: 0,
            epoch: 1,
            segment_bytes: SEGMENT_BYTES,
            space_bytes_max: u64::MAX,
            batch_bytes_max: 960 << 10,
            depth: 2,
            sync: SyncMethod::Dsync,
            tail_cache_bytes_max: 4 << 20,
        };
        let log = Log::new(setup, recover(&mut Disk::default(), 1, 0).unwrap());
        let (in_flight, next, data) = (VecDeque::new(), BTreeMap::new(), vec![0; 1 << 20].into());
        Self { log, full: false, segments: 0, in_flight, next, slow: 0, data }
    }

    fn entry(&self, index: u64, len: usize) -> Entry {
        let id = LogId::new(Term(1), Index(index));
        Entry { id, kind: EntryKind::Normal, data: self.data.slice(..len) }
    }

    /// Appends an entry to a group, and returns whether it was accepted.
    fn append(&mut self, group: GroupId, len: usize) -> bool {
        let index = self.next.get(&group).map_or(1, |last| last + 1);
        let entry = self.entry(index, len);
        let accepted = self.log.append(group, None, &[entry]).is_ok();
        if accepted {
            self.next.insert(group, index);
        }
        accepted
    }

    /// If fewer than `waiting` bytes are pending, appends one entry to the busy group, which keeps
    /// its last `kept` entries, and `slow` entries to slow groups.
    fn write(&mut self, waiting: usize, kept: u64, slow: u64) {
        if self.log.writer().pending_bytes() >= waiting {
            return;
        }
        assert!(self.append(BUSY, 300_000));
        self.log.purge(BUSY, Index(self.next[&BUSY].saturating_sub(kept))).unwrap();
        for _ in 0..slow {
            self.slow += 1;
            assert!(self.append(GroupId(10 + self.slow * 7919 % SLOW), 1000));
        }
    }

    fn turn(&mut self) {
        while let Some(freed) = self.log.take_freed() {
            if self.full && freed.reusable {
                self.segments += 1;
                self.log.offer_recycled(SegmentId(self.segments), self.segments, 0);
            }
        }
        while !self.full && self.log.writer().spares() < 3 {
            self.segments += 1;
            self.log.offer(SegmentId(self.segments), self.segments, 0);
        }
        self.log.set_full(self.full);
        if let Some(op) = self.in_flight.pop_front() {
            self.log.complete(Completion { id: op.id, result: op.len as i32 });
        }
        while self.log.take_should_compact().is_some() {}
        let mut found = Vec::new();
        if self.log.is_relocating() {
            self.log.relocations(&mut found);
        }
        for relocation in found {
            let len = relocation.place.data_len().unwrap() as usize;
            let entry = self.entry(relocation.id.index.0, len);
            self.log.relocate(&relocation, &entry);
        }
        while let Some(op) = self.log.next_op() {
            self.in_flight.push_back(op);
        }
    }
}

#[test]
fn long_lived_entries_do_not_pin_dead_space() {
    let mut busy = Busy::new();
    for _ in 0..3000 {
        busy.turn();
        busy.write(8 << 20, 10, 9);
    }
    let (space, written) = (busy.log.space(), busy.log.stats().segments);
    let live = space.live_bytes.div_ceil(SEGMENT_BYTES);
    println!("{written} segments written, {} held, {live} alive", space.segments);
    assert!(written > 100 && space.segments < 6 * live + 10, "{written} {space:?}");
}

/// Compaction relies on the spares, which appends may use up once the disk is full.
#[test]
fn a_disk_that_fills_during_compaction_can_be_freed() {
    let mut busy = Busy::new();
    while busy.log.stats().segments < 13 {
        busy.turn();
        busy.write(1 << 20, u64::MAX, 70);
    }
    while !busy.log.is_relocating() {
        busy.turn();
        busy.write(1 << 20, 1, 0);
    }
    busy.full = true;
    for _ in 0..5000 {
        busy.turn();
        if busy.log.writer().pending_bytes() < 4 << 20 {
            busy.append(BUSY, 300_000);
        }
    }
    let mark = busy.log.purge(BUSY, Index(busy.next[&BUSY])).unwrap();
    (0..5000).for_each(|_| busy.turn());
    assert!(busy.log.writer().durable() >= mark, "the purge never became durable");
    assert!(busy.append(BUSY, 300_000), "the purge freed no space");
}
