//! The simulated disk of one replica.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use raft_core::{
    ConfState, Entry, EntryKind, HardState, Index, InitialState, LogId, NodeId, Ready, Receipt,
    SnapshotMeta, Storage, StorageError, Term,
};

/// The state that survives a crash.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskImage {
    pub(crate) hard: HardState,
    /// The log after `base`.
    pub(crate) entries: Vec<Entry>,
    /// The entry before the first.
    pub(crate) base: LogId,
    pub(crate) snapshot: SnapshotMeta,
    /// The group's initial configuration.
    pub(crate) conf: ConfState,
}

impl DiskImage {
    fn apply(&mut self, write: &Write) {
        self.hard = write.hard.unwrap_or(self.hard);
        if let Some(snapshot) = &write.snapshot {
            self.snapshot = snapshot.clone();
            self.base = snapshot.last;
            self.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            let kept = first.id.index.0.checked_sub(self.base.index.0 + 1);
            self.entries.truncate(kept.expect("no entry below the base") as usize);
            let last = self.last().index;
            assert_eq!(last.next(), first.id.index, "a log has no holes");
        }
        self.entries.extend(write.entries.iter().cloned());
    }

    /// The last entry, or the base.
    pub(crate) fn last(&self) -> LogId {
        self.entries.last().map_or(self.base, |e| e.id)
    }

    /// The log ID at an index, including the base.
    pub(crate) fn id_at(&self, index: Index) -> Option<LogId> {
        let offset = index.0.checked_sub(self.base.index.0)?;
        match offset.checked_sub(1) {
            None => Some(self.base),
            Some(place) => self.entries.get(place as usize).map(|e| e.id),
        }
    }

    /// The configuration in force at an index that is in the log.
    pub(crate) fn conf_at(&self, index: Index) -> ConfState {
        let confs = self.entries.iter().filter(|e| e.kind == EntryKind::ConfChange);
        let newest = confs.take_while(|e| e.id.index <= index).last();
        newest.map_or_else(
            || {
                let has_snapshot = self.snapshot.last.index > Index(0);
                if has_snapshot { self.snapshot.conf.clone() } else { self.conf.clone() }
            },
            |e| ConfState::decode(&e.data).expect("a configuration"),
        )
    }
}

/// A batch written and not yet synced.
#[derive(Debug)]
struct Write {
    receipt: Receipt,
    hard: Option<HardState>,
    snapshot: Option<SnapshotMeta>,
    entries: Vec<Entry>,
}

/// A disk with a queue of writes. Cloning shares it: one clone is the core's storage.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) image: Rc<RefCell<DiskImage>>,
    writes: Rc<RefCell<VecDeque<Write>>>,
    /// Every nth read of entries returns `Pending`; 0 means never.
    pub(crate) pending_every: Rc<Cell<u32>>,
    /// Reads of entries so far.
    pub(crate) reads: Rc<Cell<u32>>,
    /// If set, every read of entries returns this error.
    pub(crate) fault: Rc<Cell<Option<StorageError>>>,
    /// Reads at or below this index return `Compacted`, although the core was not told.
    pub(crate) compacted: Rc<Cell<u64>>,
}

impl Disk {
    pub(crate) fn new(voters: &[u64]) -> Self {
        Self::with_conf(ConfState::of_voters(voters.iter().copied().map(NodeId)))
    }

    pub(crate) fn with_conf(conf: ConfState) -> Self {
        let disk = Self::default();
        disk.image.borrow_mut().conf = conf;
        disk
    }

    /// Queues the persist batch of `ready`, if it has one.
    pub(crate) fn write(&self, ready: &mut Ready) {
        if let Some(receipt) = ready.receipt.take() {
            let entries = ready.entries_to_persist.to_vec();
            let (hard, snapshot) = (ready.hard_state.take(), ready.snapshot.take());
            let pending = self.writes.borrow().iter().any(|write| write.snapshot.is_some());
            assert!(!pending || entries.is_empty(), "nothing is persisted past a pending snapshot");
            self.writes.borrow_mut().push_back(Write { receipt, hard, snapshot, entries });
        }
    }

    pub(crate) fn writes(&self) -> usize {
        self.writes.borrow().len()
    }

    /// Syncs the oldest `count` writes and returns the receipt of the last of them.
    pub(crate) fn sync(&self, count: usize) -> Option<Receipt> {
        let mut newest = None;
        for _ in 0..count {
            let Some(write) = self.writes.borrow_mut().pop_front() else {
                break;
            };
            self.image.borrow_mut().apply(&write);
            newest = Some(write.receipt);
        }
        newest
    }

    /// Simulates a power loss. The oldest `kept` writes survive, unacknowledged. With `torn`, so
    /// does the snapshot in the next write, but not the rest of that write.
    pub(crate) fn crash(&self, kept: usize, torn: bool) {
        let _ = self.sync(kept);
        let next = self.writes.borrow_mut().pop_front();
        if let Some(snapshot) = next.and_then(|write| write.snapshot).filter(|_| torn) {
            self.image.borrow_mut().snapshot = snapshot;
        }
        self.writes.borrow_mut().clear();
    }

    /// The state as the running replica sees it, including unsynced writes.
    pub(crate) fn view(&self) -> DiskImage {
        let mut view = self.image.borrow().clone();
        self.writes.borrow().iter().for_each(|write| view.apply(write));
        view
    }

    /// Takes a snapshot that ends at `index`, which is durable, and drops the log up to `base`.
    pub(crate) fn compact(&self, index: Index, base: Index) {
        let mut image = self.image.borrow_mut();
        let last = image.id_at(index).expect("a snapshot ends in the log");
        let conf = image.conf_at(index);
        image.snapshot = SnapshotMeta { last, conf };
        if let Some(base) = image.id_at(base.min(index)) {
            let dropped = base.index.0 - image.base.index.0;
            image.entries.drain(..dropped as usize);
            image.base = base;
        }
    }

    /// Whether the entry is durable here, or part of the snapshot.
    pub(crate) fn holds(&self, id: LogId) -> bool {
        let image = self.image.borrow();
        let covered = id == image.snapshot.last || id.index < image.snapshot.last.index;
        covered || image.id_at(id.index) == Some(id)
    }
}

impl Storage for Disk {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let image = self.image.borrow();
        Ok(InitialState { hard: image.hard, conf: image.conf.clone() })
    }

    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        self.reads.set(self.reads.get() + 1);
        if let Some(error) = self.fault.get() {
            return Err(error);
        }
        let every = self.pending_every.get();
        if every > 0 && self.reads.get().is_multiple_of(every) {
            return Err(StorageError::Pending);
        }
        let image = self.image.borrow();
        let base = image.base.index.0;
        if from.0 <= base.max(self.compacted.get()) {
            return Err(StorageError::Compacted);
        }
        let range = (from.0 - base) as usize - 1..(to.0 - base) as usize - 1;
        let mut bytes = 0;
        for (i, entry) in
            image.entries.get(range).ok_or(StorageError::Unavailable)?.iter().enumerate()
        {
            bytes += entry.data.len();
            if i > 0 && bytes > bytes_max {
                break;
            }
            out.push(entry.clone());
        }
        Ok(())
    }

    fn conf_entries(&self, from: Index, out: &mut Vec<Entry>) -> Result<(), StorageError> {
        let image = self.image.borrow();
        let confs = image.entries.iter().filter(|e| e.kind == EntryKind::ConfChange);
        out.extend(confs.filter(|e| e.id.index >= from).cloned());
        Ok(())
    }

    fn term_at(&self, index: Index) -> Result<Term, StorageError> {
        let id = self.image.borrow().id_at(index);
        id.map(|id| id.term).ok_or(StorageError::Unavailable)
    }

    fn first_index(&self) -> Index {
        self.image.borrow().base.index.next()
    }

    fn last_index(&self) -> Index {
        self.image.borrow().last().index
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        self.image.borrow().snapshot.clone()
    }
}
