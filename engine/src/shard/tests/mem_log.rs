//! A group's log in memory, which survives the restarts of its shard.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use raft_core::{
    ConfState, Entry, HardState, Index, InitialState, NodeId, SnapshotMeta, Storage, StorageError,
    Term,
};

#[derive(Clone, Default)]
pub(super) struct MemLog {
    pub(super) stored: Rc<RefCell<(HardState, Vec<Entry>)>>,
    /// How many reads of entries find them not fetched yet.
    pub(super) pending: Rc<Cell<u32>>,
    /// The replica starts with an empty configuration.
    pub(super) is_strange: bool,
    pub(super) is_sole_voter: bool,
}

impl MemLog {
    /// The same log, for a replica that starts with this hard state and an empty configuration.
    pub(super) fn created(&self, hard: HardState) -> Self {
        self.stored.borrow_mut().0 = hard;
        Self { is_strange: true, ..self.clone() }
    }

    /// Simulates the loss of all entries after `last`.
    pub(super) fn lose_after(&self, last: u64) {
        let mut stored = self.stored.borrow_mut();
        stored.1.truncate(last as usize);
        stored.0.commit = Index(last);
    }

    pub(super) fn hard_state(&self) -> HardState {
        self.stored.borrow().0
    }
}

impl Storage for MemLog {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let last = if self.is_sole_voter { 1 } else { 3 };
        let voters = (1..=last).map(NodeId).filter(|_| !self.is_strange);
        Ok(InitialState { hard: self.hard_state(), conf: ConfState::of_voters(voters) })
    }
    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        if let Some(fewer) = self.pending.get().checked_sub(1) {
            self.pending.set(fewer);
            return Err(StorageError::Pending);
        }
        let log = &self.stored.borrow().1;
        let mut bytes = 0;
        for entry in &log[from.0 as usize - 1..to.0 as usize - 1] {
            bytes += entry.data.len();
            if bytes > bytes_max && !out.is_empty() {
                break;
            }
            out.push(entry.clone());
        }
        Ok(())
    }
    fn term_at(&self, index: Index) -> Result<Term, StorageError> {
        if index == Index(0) {
            return Ok(Term(0));
        }
        let log = &self.stored.borrow().1;
        log.get(index.0 as usize - 1).map(|e| e.id.term).ok_or(StorageError::Unavailable)
    }
    fn first_index(&self) -> Index {
        Index(1)
    }
    fn last_index(&self) -> Index {
        Index(self.stored.borrow().1.len() as u64)
    }
    fn snapshot_meta(&self) -> SnapshotMeta {
        SnapshotMeta::default()
    }
}
