//! A random workload on a disk that crashes, and the checks after recovery.

use raft_core::{Entry, EntryKind, GroupId, HardState, Index, LogId, NodeId, Term};
use test_support::settings::Rng;
use wal::SyncMethod;
use wal::log::Log;
use wal::op::{Completion, SegmentId, SyncOp, WriteOp};
use wal::record::{BatchHeader, RECORD_HEADER_BYTES, RecordHeader};
use wal::recover::Survey;
use wal::table::Freed;
use wal::writer::Setup;

use super::disk::{Disk, STORE};
use super::model::{Action, Model, Unit};

pub const SEGMENT_BYTES: u64 = 64 << 10;
const BLOCK: usize = 4096;
/// The number of busy groups. The others are mostly idle, and make a checkpoint span several
/// chunks.
const BUSY: u64 = 4;
const GROUPS: u64 = 90;

/// An issued write with its data and, unless it is a segment header, its batch header.
#[derive(Clone)]
pub struct Issued {
    pub op: WriteOp,
    pub bytes: Vec<u8>,
    pub batch: Option<BatchHeader>,
}

/// Counts of the events that the simulation is meant to cover.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub crashes: u64,
    pub checkpoints: u64,
    pub freed: u64,
    pub recycled: u64,
    pub relocated: u64,
    /// Crashes with completed but unflushed writes.
    pub unflushed: u64,
    /// Appends rejected because the disk was full.
    pub refused: u64,
    /// Recoveries that started at a checkpoint. `with_gaps` counts those without the first segment.
    pub anchored: u64,
    pub with_gaps: u64,
}

impl Tally {
    pub fn add(&mut self, other: Self) {
        self.crashes += other.crashes;
        self.checkpoints += other.checkpoints;
        self.freed += other.freed;
        self.recycled += other.recycled;
        self.relocated += other.relocated;
        self.unflushed += other.unflushed;
        self.refused += other.refused;
        self.anchored += other.anchored;
        self.with_gaps += other.with_gaps;
    }
}

pub struct World {
    pub rng: Rng,
    pub disk: Disk,
    pub tally: Tally,
    log: Log,
    in_flight: Vec<WriteOp>,
    /// With `SyncMethod::Flush`, the completed writes that a power failure can still lose.
    written: Vec<WriteOp>,
    /// The flush in flight, and the writes that it covers.
    syncing: Option<(SyncOp, Vec<WriteOp>)>,
    /// All writes to the WAL's current segments, in order. A crash truncates it to the survivors.
    pub issued: Vec<Issued>,
    units: Vec<(u64, Unit)>,
    /// The WAL's contents once all appends are durable.
    expected_state: Model,
    /// Segments that were freed and whose files are still there.
    freed: Vec<Freed>,
    next_segment: u64,
    term: u64,
}

fn setup(rng: &mut Rng, epoch: u64) -> Setup {
    Setup {
        store: STORE,
        core: 0,
        epoch,
        segment_bytes: SEGMENT_BYTES,
        space_bytes_max: if rng.one_in(3) { 4 * SEGMENT_BYTES } else { u64::MAX },
        batch_bytes_max: 4096 << rng.below(6),
        depth: 1 + rng.below(8) as usize,
        sync: if rng.one_in(2) { SyncMethod::Dsync } else { SyncMethod::Flush },
        tail_cache_bytes_max: 16 << 10,
    }
}

impl World {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mut disk = Disk::default();
        let mut log = Log::new(setup(&mut rng, 1), disk.recover().unwrap());
        log.newest_recorded(disk.newest);
        let crowded = rng.one_in(2);
        let mut world = Self {
            rng,
            disk,
            tally: Tally::default(),
            log,
            in_flight: Vec::new(),
            written: Vec::new(),
            syncing: None,
            issued: Vec::new(),
            units: Vec::new(),
            expected_state: Model::default(),
            freed: Vec::new(),
            next_segment: 1,
            term: 1,
        };
        for group in (1..=GROUPS).filter(|_| crowded) {
            let hard = HardState { term: Term(group), ..HardState::default() };
            let action = Action::Append { hard: Some(hard), entries: Vec::new() };
            world.unit(GroupId(group), action);
        }
        world
    }

    pub fn acked(&self) -> u64 {
        self.log.writer().durable().0
    }

    /// Performs one random action.
    pub fn step(&mut self) {
        match self.rng.below(14) {
            0..=3 => self.append(),
            4 => self.discard(),
            5..=7 => self.submit(),
            8..=9 => self.finish_one(),
            10 => self.offer_spare(),
            11 => self.remove_freed(),
            12 => self.relocate(),
            _ => self.log.writer_mut().beacon(),
        }
    }

    fn entries(&mut self, start: u64) -> Vec<Entry> {
        let most = if self.rng.one_in(8) { 9_000 } else { 700 };
        (start..start + self.rng.below(4))
            .map(|index| {
                let len = self.rng.below(most);
                let byte = if self.rng.one_in(3) { 0 } else { self.rng.next_u64() as u8 };
                let data = vec![byte; len as usize].into();
                let id = LogId::new(Term(self.term), Index(index));
                let changes = self.rng.one_in(4);
                let kind = if changes { EntryKind::ConfChange } else { EntryKind::Normal };
                Entry { id, kind, data }
            })
            .collect()
    }

    fn group(&mut self) -> GroupId {
        let groups = if self.rng.one_in(12) { GROUPS } else { BUSY };
        GroupId(1 + self.rng.below(groups))
    }

    fn append(&mut self) {
        let group = self.group();
        let log = self.expected_state.groups.get(&group).cloned().unwrap_or_default();
        let next = log.next();
        let overwrite = self.rng.one_in(6);
        self.term += u64::from(overwrite);
        // Sometimes overwrite from below the first index.
        let lowest = if self.rng.one_in(8) { 1 } else { log.first };
        let start = if overwrite { lowest + self.rng.below(next - lowest + 1) } else { next };
        let entries = self.entries(start);
        let end = if entries.is_empty() { next } else { start + entries.len() as u64 };
        let vote = Some(NodeId(group.0));
        let hard = HardState { term: Term(self.term), vote, commit: Index(end - 1) };
        // Overwriting also resets the commit index. Real groups never overwrite committed entries.
        let hard = (overwrite || self.rng.one_in(2)).then_some(hard);
        self.unit(group, Action::Append { hard, entries });
    }

    /// Purges, restarts or deletes a group.
    fn discard(&mut self) {
        let group = self.group();
        let log = self.expected_state.groups.get(&group).cloned().unwrap_or_default();
        let action = match self.rng.below(8) {
            0 => Action::Delete,
            1 => {
                self.term += 1;
                let index = log.next() + self.rng.below(20);
                let snapshot = LogId::new(Term(self.term), Index(index));
                let entries = self.entries(index + 1);
                let commit = Index(index);
                let hard = HardState { term: Term(self.term), vote: None, commit };
                Action::Restart { snapshot, hard, entries }
            }
            2 => Action::Purge { up_to: Index(self.rng.below(log.next() + 5)) },
            _ => Action::Purge { up_to: Index(log.next() - self.rng.below(4).min(log.next())) },
        };
        self.unit(group, action);
    }

    fn unit(&mut self, group: GroupId, action: Action) {
        let unit = Unit { group, action };
        let Some(mark) = unit.append_to(&mut self.log) else {
            self.tally.refused += 1;
            return;
        };
        self.expected_state.apply(&unit);
        self.units.push((mark, unit));
    }

    pub fn offer_spare(&mut self) {
        if self.log.writer().spares() >= 3 {
            return;
        }
        // Sometimes the disk is too full for a new file, and only recycling helps.
        if self.rng.one_in(4) && self.freed.is_empty() {
            return self.log.set_full(true);
        }
        self.log.set_full(false);
        let id = SegmentId(self.next_segment);
        self.next_segment += 1;
        let reusable = self.freed.iter().position(|freed| freed.reusable);
        match reusable.filter(|_| self.rng.below(4) > 0) {
            Some(at) => {
                let old = self.freed.remove(at);
                let mut file = self.disk.files.remove(&old.segment).unwrap();
                file[..BLOCK].fill(0);
                self.disk.files.insert(id, file);
                self.log.offer_recycled(id, self.rng.next_u64(), 0);
                self.tally.recycled += 1;
            }
            None => {
                self.disk.files.insert(id, vec![0; SEGMENT_BYTES as usize]);
                self.log.offer(id, self.rng.next_u64(), 0);
            }
        }
    }

    fn remove_freed(&mut self) {
        if let Some(at) = self.freed.iter().position(|freed| !freed.reusable) {
            let freed = self.freed.remove(at);
            self.disk.files.remove(&freed.segment);
        }
    }

    pub fn submit(&mut self) {
        while let Some(op) = self.log.next_op() {
            let bytes = self.log.writer().op_bytes(&op).to_vec();
            let batch = (op.offset > 0).then(|| BatchHeader::read(&bytes).unwrap());
            self.issued.push(Issued { op, bytes, batch });
            self.in_flight.push(op);
        }
        if let Some(sync) = self.log.next_sync() {
            assert!(self.syncing.is_none(), "one flush at a time");
            self.syncing = Some((sync, self.written.clone()));
        }
    }

    /// Runs one compaction step.
    fn relocate(&mut self) {
        let mut wanted = Vec::new();
        self.log.relocations(&mut wanted);
        for relocation in wanted {
            let file = &self.disk.files[&self.log.segment(relocation.place.slot()).unwrap()];
            let record = &file[relocation.place.offset() as usize..];
            let head = RecordHeader::read(record).unwrap();
            let data = &record[RECORD_HEADER_BYTES..][..head.data_len as usize];
            assert!(head.is_intact() && head.holds(data) && head.group == relocation.group.0);
            let (kind, data) = (head.entry_kind().unwrap(), data.to_vec().into());
            self.log.relocate(&relocation, &Entry { id: relocation.id, kind, data });
        }
    }

    /// Completes a random operation in flight, not necessarily the oldest.
    pub fn finish_one(&mut self) {
        let unrecorded = self.log.writer().unrecorded_segment();
        if let Some(segment) = unrecorded.filter(|_| self.rng.one_in(2)) {
            self.disk.newest = segment;
            self.log.newest_recorded(segment);
            return self.take_freed();
        }
        let flush = usize::from(self.syncing.is_some());
        let choices = self.in_flight.len() + flush;
        if choices == 0 {
            return;
        }
        let at = self.rng.below(choices as u64) as usize;
        let done = if at == self.in_flight.len() {
            let Some((sync, covered)) = self.syncing.take() else { return };
            self.written.retain(|op| !covered.contains(op));
            covered.into_iter().for_each(|op| self.persist(op));
            Completion { id: sync.id, result: 0 }
        } else {
            let op = self.in_flight.remove(at);
            match self.log.writer().setup().sync {
                SyncMethod::Dsync => self.persist(op),
                SyncMethod::Flush => self.written.push(op),
            }
            Completion { id: op.id, result: op.len as i32 }
        };
        self.log.complete(done);
        self.take_freed();
    }

    fn take_freed(&mut self) {
        while let Some(freed) = self.log.take_freed() {
            self.issued.retain(|issued| issued.op.segment != freed.segment);
            self.freed.push(freed);
        }
    }

    /// Makes a write durable.
    fn persist(&mut self, op: WriteOp) {
        let issued = self.issued.iter().rfind(|issued| issued.op == op).unwrap();
        let file = self.disk.files.get_mut(&op.segment).unwrap();
        file[op.offset as usize..][..op.len as usize].copy_from_slice(&issued.bytes);
    }

    /// Runs until all pending writes are durable and proven by a BEACON.
    pub fn settle(&mut self) {
        for _ in 0..10_000 {
            self.offer_spare();
            self.relocate();
            self.submit();
            self.finish_one();
            self.log.writer_mut().beacon();
            let busy = self.log.is_checkpointing() || self.log.is_relocating();
            if self.log.writer().is_idle() && !busy {
                return;
            }
        }
        panic!("the WAL never becomes idle");
    }

    /// Simulates a power failure. Each sector of an in-flight or unflushed write is new, old or
    /// garbage, as is the header of a freed file that was being erased.
    pub fn crash(&mut self) {
        self.tally.unflushed += u64::from(!self.written.is_empty());
        self.syncing = None;
        let unflushed = std::mem::take(&mut self.written);
        for op in std::mem::take(&mut self.in_flight).into_iter().chain(unflushed) {
            let issued = self.issued.iter().rfind(|issued| issued.op == op).unwrap();
            self.disk.tear(op.segment, op.offset, &issued.bytes, &mut self.rng);
        }
        for freed in std::mem::take(&mut self.freed) {
            if self.rng.one_in(2) {
                self.disk.tear(freed.segment, 0, &[0; BLOCK], &mut self.rng);
            }
        }
        if let Some(segment) = self.log.writer().unrecorded_segment() {
            // A torn record reads as zero.
            let outcomes = [self.disk.newest, segment, SegmentId(0)];
            self.disk.newest = outcomes[self.rng.below(3) as usize];
        }
        self.tally.crashes += 1;
        self.tally.checkpoints += self.log.stats().checkpoints;
        self.tally.freed += self.log.stats().freed;
        self.tally.relocated += self.log.stats().relocated;
    }

    /// Recovers, and checks that exactly the writes before the first incomplete one survive, that
    /// they include all acknowledged writes, and that every append is atomic.
    pub fn check(&mut self) -> Survey {
        let survey = self.disk.recover().unwrap_or_else(|error| panic!("recovery failed: {error}"));
        let whole = |issued: &Issued| {
            let op = issued.op;
            self.disk.files[&op.segment][op.offset as usize..][..op.len as usize] == issued.bytes
        };
        let survivors = self.issued.iter().take_while(|issued| whole(issued)).count();
        self.issued.truncate(survivors);
        let last = self.issued.iter().rev().find_map(|issued| issued.batch);
        let expected = last.map_or(0, |batch| batch.batch_seq);
        assert_eq!(survey.tail.batch_seq, expected, "the longest valid prefix");
        assert!(expected >= self.acked(), "acknowledged batches are lost");
        self.check_prefix(&survey);
        self.tally.anchored += u64::from(survey.anchor.is_some());
        let gap = survey.segments.first().is_some_and(|first| first.0 > 1);
        self.tally.with_gaps += u64::from(gap);
        survey
    }

    /// Checks that `survey` has exactly the appends up to its last batch.
    pub fn check_prefix(&mut self, survey: &Survey) {
        self.units.retain(|(mark, _)| *mark <= survey.tail.batch_seq);
        self.expected_state = Model::of(self.units.iter().map(|(_, unit)| unit));
        self.expected_state.check(survey, &self.disk);
    }

    /// Restarts the node on the current disk.
    pub fn reopen(&mut self, survey: Survey) {
        self.next_segment = self.disk.files.keys().next_back().map_or(1, |id| id.0 + 1);
        for leftover in &survey.leftovers {
            self.issued.retain(|issued| issued.op.segment != leftover.segment);
            // The spare thread may not remove them before the next crash.
            if self.rng.one_in(2) {
                self.disk.files.remove(&leftover.segment);
            }
        }
        let setup = setup(&mut self.rng, survey.epoch + 1);
        self.disk.newest = survey.tail.segment;
        self.log = Log::new(setup, survey);
        self.log.newest_recorded(self.disk.newest);
    }
}
