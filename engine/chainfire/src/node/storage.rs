//! The Raft core's `Storage`, backed by the WAL and the newest snapshot's metadata.

use std::cell::RefCell;
use std::rc::Rc;

use raft_core::{
    ConfState, Entry, GroupId, HardState, Index, InitialState, SnapshotMeta, Storage, StorageError,
    Term,
};
use wal::LogReader;

/// Metadata of the newest durable snapshot, updated by the host.
pub(crate) type NewestSnapshot = Rc<RefCell<SnapshotMeta>>;

/// The group's durable log. Never blocks: entries not in memory are reported as pending.
#[derive(Debug)]
pub(crate) struct GroupLog {
    pub(crate) reader: LogReader,
    pub(crate) group: GroupId,
    /// The hard state recovered at startup.
    pub(crate) hard: HardState,
    /// The initial members.
    pub(crate) conf: ConfState,
    pub(crate) snapshot: NewestSnapshot,
}

impl Storage for GroupLog {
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
        self.snapshot.borrow().clone()
    }
}
