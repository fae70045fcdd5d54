//! Raft's `Storage` for one group of a WAL.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use raft_core::{
    ConfState, Entry, GroupId, HardState, Index, InitialState, SnapshotMeta, Storage, StorageError,
    Term,
};

use crate::reader::LogReader;

/// The metadata of each group's latest durable snapshot. Clones share the table.
///
/// The WAL stores no snapshots. The host fills this table from its own files at startup, and
/// updates it before it calls [`crate::Wal::purge`] or [`crate::Wal::restart`].
#[derive(Clone, Debug, Default)]
pub struct SnapshotTable(Rc<RefCell<BTreeMap<GroupId, SnapshotMeta>>>);

impl SnapshotTable {
    /// Returns the latest snapshot of `group`, with index zero if there is none.
    #[must_use]
    pub fn get(&self, group: GroupId) -> SnapshotMeta {
        self.0.borrow().get(&group).cloned().unwrap_or_default()
    }

    /// Records the latest snapshot of `group`, which must be durable.
    pub fn insert(&self, group: GroupId, meta: SnapshotMeta) {
        self.0.borrow_mut().insert(group, meta);
    }

    /// Forgets the snapshot of a deleted group.
    pub fn remove(&self, group: GroupId) {
        self.0.borrow_mut().remove(&group);
    }
}

/// The [`Storage`] of one group: a live view of its durable entries in a WAL.
///
/// The host writes with [`crate::Wal::append`], and returns the receipt once the append is durable.
///
/// ```
/// use raft_core::{Applied, ConfState, Config, GroupId, Index, NodeId, Role, SyncRaft, Term};
/// use wal::{SnapshotTable, WalConfig, WalStorage, blocking::Driver};
///
/// let dir = tempfile::tempdir()?;
/// let config = WalConfig { segment_bytes: 1 << 20, ..WalConfig::new(dir.path()) };
/// let (node, group) = (NodeId(1), GroupId(7));
/// // Each start recovers the previous term and wins the next.
/// for term in [1, 2].map(Term) {
///     let (mut log, _) = Driver::open(config.clone())?;
///     let conf = ConfState::of_voters([node]);
///     let storage = WalStorage::new(log.wal().reader(), group, conf, &SnapshotTable::default());
///     let mut raft = SyncRaft::new(Config::new(node), storage)?;
///     while raft.core().role() != Role::Leader {
///         let ready = raft.tick();
///         if ready.receipt.is_some() {
///             let entries = ready.entries_to_persist.to_vec();
///             let mark = log.wal_mut().append(group, ready.hard_state, &entries)?;
///             log.run_until(mark)?;
///         }
///         raft.advance(Applied(Index(0)));
///     }
///     assert_eq!(raft.core().term(), term);
///     log.close()?;
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct WalStorage {
    reader: LogReader,
    group: GroupId,
    /// Replaces the hard state in the WAL.
    hard: Option<HardState>,
    /// The initial membership, which groups may share.
    conf: Rc<ConfState>,
    snapshots: SnapshotTable,
    blocking: bool,
}

impl WalStorage {
    /// Creates the storage of `group`, which may be new or recovered. Reading an entry that is not
    /// in memory blocks on the disk.
    ///
    /// `conf` is the membership that the group was created with, or empty on a replica that joined
    /// later. The WAL does not store it: pass the same value at every start.
    #[must_use]
    pub fn new(
        reader: LogReader,
        group: GroupId,
        conf: impl Into<Rc<ConfState>>,
        snapshots: &SnapshotTable,
    ) -> Self {
        let (conf, snapshots) = (conf.into(), snapshots.clone());
        Self { reader, group, hard: None, conf, snapshots, blocking: true }
    }

    /// Reports entries that are not in memory as [`StorageError::Pending`] instead of blocking. The
    /// host must then answer [`raft_core::Event::Fetch`] with [`crate::Wal::fetch`].
    #[must_use]
    pub fn nonblocking(self) -> Self {
        Self { blocking: false, ..self }
    }

    /// Starts the replica from `hard` instead of the hard state in the WAL, for a host that also
    /// records terms elsewhere. It must not undo a stored term or vote.
    #[must_use]
    pub fn with_hard_state(self, hard: HardState) -> Self {
        Self { hard: Some(hard), ..self }
    }
}

impl Storage for WalStorage {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let hard = self.hard.unwrap_or_else(|| self.reader.hard_state(self.group));
        Ok(InitialState { hard, conf: ConfState::clone(&self.conf) })
    }

    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        if self.blocking {
            self.reader.entries(self.group, from, to, bytes_max, out)
        } else {
            self.reader.try_entries(self.group, from, to, bytes_max, out)
        }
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
        self.snapshots.get(self.group)
    }
}

#[cfg(test)]
mod tests;
