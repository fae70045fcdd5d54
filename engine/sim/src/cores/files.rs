//! The simulated data directory during a change of the shard count. Appends and snapshot links are
//! lost in a crash until they are synced.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use bytes::Bytes;
use engine::internal::bare::{CATALOGUE, Layout, ShardFiles, StoredLog};
use raft_core::{Entry, GroupId, HardState, Index, LogId};
use wal::SyncMethod;
use wal::log::Log;
use wal::op::{Completion, SegmentId};
use wal::recover::recover;
use wal::writer::Setup;

use super::checks::BEGUN;
use crate::disk::{Disk, NodeLog};
use crate::faults::Plan;
use crate::node::{Node, STORE};
use crate::plant::Plant;
use crate::snapshots::SnapshotStore;

/// The first bytes of the catalogue records of tombstones and of marks.
const TOMBSTONES: &[u8] = &[4];
const MARKS: &[u8] = &[6, 7];

/// The reason a step failed.
#[derive(Debug)]
pub(super) enum Failure {
    Crash,
    Full,
    Wal(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crash => f.write_str("crashed"),
            Self::Full => f.write_str("disk full"),
            Self::Wal(error) => f.write_str(error),
        }
    }
}

impl std::error::Error for Failure {}

fn wal_failure(error: impl fmt::Display) -> Failure {
    Failure::Wal(error.to_string())
}

/// The files that survive a crash.
#[derive(Clone)]
struct Durable {
    layout: Layout,
    current: BTreeMap<usize, (Disk, SnapshotStore)>,
    staged: BTreeMap<usize, (Disk, SnapshotStore)>,
    is_rewritten: bool,
}

pub(super) struct Files {
    durable: Durable,
    opened: Vec<NodeLog>,
    unsynced: Vec<(NodeLog, SnapshotStore)>,
    /// The steps left until the crash.
    crash_in: Option<u64>,
    has_crashed: bool,
    is_full: bool,
    segment_bytes: u64,
    plant: Option<Plant>,
}

/// Recovers a WAL for reading.
pub(super) fn open_log(disk: Disk, shard: usize) -> Result<NodeLog, Failure> {
    open_with(disk, shard, 64 << 10)
}

fn open_with(mut disk: Disk, shard: usize, segment_bytes: u64) -> Result<NodeLog, Failure> {
    let survey = recover(&mut disk, STORE, shard as u32).map_err(wal_failure)?;
    let setup = Setup {
        store: STORE,
        core: shard as u32,
        epoch: survey.epoch + 1,
        segment_bytes,
        space_bytes_max: u64::MAX,
        batch_bytes_max: 16 << 10,
        depth: 1,
        sync: SyncMethod::Dsync,
        tail_cache_bytes_max: 0,
    };
    let log = RefCell::new(Log::new(setup, survey));
    Ok(NodeLog { log, disk: Rc::new(RefCell::new(disk)), skips_checksums: false })
}

impl Files {
    pub(super) fn new(plan: &Plan, shards: &[&Node], plant: Option<Plant>) -> Self {
        let store = |n: &&Node| (n.shard, (n.disk.borrow().clone(), n.store.borrow().clone()));
        let durable = Durable {
            layout: Layout::new(shards.len()),
            current: shards.iter().map(store).collect(),
            staged: BTreeMap::new(),
            is_rewritten: false,
        };
        Self {
            durable,
            opened: Vec::new(),
            unsynced: Vec::new(),
            crash_in: None,
            has_crashed: false,
            is_full: shards.iter().any(|shard| shard.disk_full),
            segment_bytes: plan.segment_bytes,
            plant,
        }
    }

    pub(super) fn copy(&self) -> Self {
        Self { durable: self.durable.clone(), opened: Vec::new(), unsynced: Vec::new(), ..*self }
    }

    /// Starts a process that will crash at this step. Returns the layout that it finds.
    pub(super) fn restart(&mut self, crash_at: Option<u64>) -> Layout {
        (self.opened, self.unsynced) = (Vec::new(), Vec::new());
        (self.crash_in, self.has_crashed) = (crash_at, false);
        self.durable.layout
    }

    pub(super) fn layout(&self) -> Layout {
        self.durable.layout
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.has_crashed
    }

    pub(super) fn has_staged(&self) -> bool {
        !self.durable.staged.is_empty()
    }

    pub(super) fn is_rewritten(&self) -> bool {
        self.durable.is_rewritten
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = &(Disk, SnapshotStore)> {
        self.durable.current.values()
    }

    pub(super) fn into_shards(self) -> impl Iterator<Item = (Disk, SnapshotStore)> {
        self.durable.current.into_values()
    }

    fn step(&mut self) -> Result<(), Failure> {
        self.has_crashed |= self.crash_in == Some(0);
        self.crash_in = self.crash_in.map(|left| left.saturating_sub(1));
        if self.has_crashed { Err(Failure::Crash) } else { Ok(()) }
    }

    fn sync(&mut self) -> Result<(), Failure> {
        for (shard, (wal, store)) in std::mem::take(&mut self.unsynced).into_iter().enumerate() {
            self.step()?;
            let (mut log, mut disk) = (wal.log.into_inner(), wal.disk.take());
            log.writer_mut().close();
            while !log.writer().is_closed() {
                let Some(op) = log.next_op() else {
                    let id = SegmentId(disk.files.len() as u64 + 1);
                    assert!(log.writer().spares() < 3, "only a missing segment stalls a WAL");
                    disk.files.insert(id, vec![0; self.segment_bytes as usize]);
                    log.offer(id, id.0, 0);
                    continue;
                };
                let bytes = log.writer().op_bytes(&op);
                if let Some(file) = disk.files.get_mut(&op.segment) {
                    file[op.offset as usize..][..bytes.len()].copy_from_slice(bytes);
                }
                log.complete(Completion { id: op.id, result: op.len as i32 });
            }
            self.durable.staged.insert(shard, (disk, store));
        }
        Ok(())
    }
}

impl ShardFiles for Files {
    type Error = Failure;

    fn open(&mut self, shard: usize) -> Result<Vec<StoredLog>, Failure> {
        self.step()?;
        let disk = self.durable.current.get(&shard).map(|(disk, _)| disk.clone());
        let wal = open_log(disk.unwrap_or_default(), shard)?;
        let log = wal.log.borrow();
        let logs = Vec::from_iter(log.index().groups().map(|(group, log)| {
            StoredLog::new(group, log.hard_state(), log.purged_term(), log.first(), log.last())
        }));
        drop(log);
        self.opened.push(wal);
        Ok(logs)
    }

    fn read(&mut self, shard: usize, group: GroupId, from: Index) -> Result<Vec<Entry>, Failure> {
        let wal = &self.opened[shard];
        Ok(vec![wal.entry(&wal.log.borrow(), group, from).map_err(wal_failure)?])
    }

    fn create_staged(&mut self, shards: usize) -> Result<(), Failure> {
        for shard in 0..shards {
            self.step()?;
            self.durable.staged.entry(shard).or_default();
            let wal = open_with(Disk::default(), shard, self.segment_bytes)?;
            self.unsynced.push((wal, SnapshotStore::default()));
        }
        if self.is_full { Err(Failure::Full) } else { Ok(()) }
    }

    fn append(
        &mut self,
        shard: usize,
        group: GroupId,
        restart: Option<LogId>,
        mut hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Result<(), Failure> {
        let mut entries = entries.to_vec();
        let lost_records = match self.plant {
            Some(Plant::RewriteLosesTombstone) if group == CATALOGUE => TOMBSTONES,
            Some(Plant::RewriteLosesMark) if group == CATALOGUE => MARKS,
            _ => &[],
        };
        for entry in &mut entries {
            if entry.data.first().is_some_and(|kind| lost_records.contains(kind)) {
                entry.data = Bytes::from_static(BEGUN);
            }
        }
        if self.plant == Some(Plant::RewriteLosesVote) {
            hard_state = hard_state.map(|hard| HardState { vote: None, ..hard });
        }
        let mut log = self.unsynced[shard].0.log.borrow_mut();
        let appended = match restart {
            Some(base) => log.restart(group, base, hard_state, &entries),
            None => log.append(group, hard_state, &entries),
        };
        appended.map(drop).map_err(wal_failure)
    }

    fn link_snapshots(
        &mut self,
        shard: usize,
        target: impl Fn(GroupId) -> usize,
    ) -> Result<(), Failure> {
        self.step()?;
        for (index, (_, store)) in self.unsynced.iter_mut().enumerate() {
            store.link(&self.durable.current[&shard].1, |group| target(group) == index);
        }
        Ok(())
    }

    fn sync_staged(&mut self) -> Result<(), Failure> {
        if self.plant == Some(Plant::CommitBeforeSync) { Ok(()) } else { self.sync() }
    }

    fn write_layout(&mut self, layout: Layout) -> Result<(), Failure> {
        self.step()?;
        (self.durable.layout, self.durable.is_rewritten) = (layout, true);
        self.opened.clear();
        if self.plant == Some(Plant::CommitBeforeSync) { self.sync() } else { Ok(()) }
    }

    fn install(&mut self, shard: usize) -> Result<(), Failure> {
        if self.durable.staged.contains_key(&shard) {
            self.step()?;
            self.durable.current.remove(&shard);
            self.step()?;
            self.durable.current.extend(self.durable.staged.remove_entry(&shard));
        }
        Ok(())
    }

    fn remove_from(&mut self, first: usize) -> Result<(), Failure> {
        while let Some(shard) = self.durable.current.range(first..).next().map(|(shard, _)| *shard)
        {
            self.step()?;
            self.durable.current.remove(&shard);
        }
        Ok(())
    }

    fn discard_staged(&mut self) -> Result<(), Failure> {
        self.unsynced.clear();
        while self.has_staged() {
            self.step()?;
            self.durable.staged.pop_first();
        }
        Ok(())
    }
}
