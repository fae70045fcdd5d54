//! Implements Raft's `Storage` for one group on the shard's WAL.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use raft_core::{
    ConfState, Entry, GroupId, HardState, Index, InitialState, SnapshotMeta, Storage, StorageError,
    Term,
};
use wal::LogReader;

/// The latest snapshot of each group of a shard, as reported to the cores.
pub(crate) type SnapshotTable = Rc<RefCell<BTreeMap<GroupId, SnapshotMeta>>>;

/// The durable log of one group. Reading entries that are not in memory reports them as pending
/// instead of blocking.
#[derive(Debug)]
pub(crate) struct GroupLog {
    reader: LogReader,
    group: GroupId,
    hard: HardState,
    /// The initial configuration, shared between groups.
    conf: Rc<ConfState>,
    snapshots: SnapshotTable,
}

impl GroupLog {
    /// Creates the storage of `group` with its recovered hard state and initial configuration.
    pub(crate) fn new(
        reader: LogReader,
        group: GroupId,
        hard: HardState,
        conf: Rc<ConfState>,
        snapshots: SnapshotTable,
    ) -> Self {
        Self { reader, group, hard, conf, snapshots }
    }
}

impl Storage for GroupLog {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        Ok(InitialState { hard: self.hard, conf: ConfState::clone(&self.conf) })
    }

    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        self.reader.try_entries(self.group, from, to, bytes_max, out)
    }

    fn conf_entries(&self, from: Index, out: &mut Vec<Entry>) -> Result<(), StorageError> {
        self.reader.conf_entries(self.group, from, out)
    }

    fn term_at(&self, index: Index) -> Result<Term, StorageError> {
        self.reader.term_at(self.group, index)
    }

    fn first_index(&self) -> Index {
        self.reader.first_index(self.group)
    }

    fn last_index(&self) -> Index {
        self.reader.last_index(self.group)
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        self.snapshots.borrow().get(&self.group).cloned().unwrap_or_default()
    }
}
