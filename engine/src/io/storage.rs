//! A group's view of its shard's log: what the core reads of the past.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use raft_core::{
    ConfState, Entry, GroupId, HardState, Index, InitialState, SnapshotMeta, Storage, StorageError,
    Term,
};
use wal::LogReader;

/// The newest snapshot of every group of a shard; what a group's log tells its core.
pub(crate) type SnapshotTable = Rc<RefCell<BTreeMap<GroupId, SnapshotMeta>>>;

/// The durable log of one group, in the WAL of its shard. What is not in memory is pending: nobody
/// waits for the disk here.
#[derive(Debug)]
pub(crate) struct GroupLog {
    reader: LogReader,
    group: GroupId,
    hard: HardState,
    /// The first members, the same for many groups.
    conf: Rc<ConfState>,
    snapshots: SnapshotTable,
}

impl GroupLog {
    /// The log of `group`, which was found with this hard state when the WAL was opened; `conf` are
    /// its first members. Its snapshot is looked up in `snapshots`.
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
