//! FlareDB: the allocation-free API of `raft-core`, and `multi-raft` for many groups.

mod group;
mod idle;

use std::cell::RefCell;

use raft_core::{
    Bytes, ConfState, Entry, EntryKind, Index, InitialState, LogId, NodeId, SnapshotMeta, Storage,
    StorageError, Term,
};

use crate::cores::prefaulted;
pub(crate) use group::Group;
pub(crate) use idle::Idle;

pub(crate) const NAME: &str = "FlareDB";

/// The nodes of every group.
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// An in-memory log. It copies every entry, as a host that writes a file would.
#[derive(Debug)]
struct Arena(RefCell<Vec<Entry>>);

impl Arena {
    /// Creates an empty log with capacity for `entries`.
    fn new(entries: usize) -> Self {
        let blank = Entry { id: LogId::default(), kind: EntryKind::NoOp, data: Bytes::new() };
        Self(RefCell::new(prefaulted(&blank, entries)))
    }

    /// Truncates the log at the index of the first entry, and appends the entries.
    #[inline]
    fn append(&self, entries: &[Entry]) {
        if let Some(first) = entries.first() {
            let mut log = self.0.borrow_mut();
            let kept = first.id.index.prev().0 as usize;
            if kept < log.len() {
                log.truncate(kept);
            }
            log.extend_from_slice(entries);
        }
    }
}

impl Storage for Arena {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let conf = ConfState { voters: NODES.to_vec(), ..ConfState::default() };
        Ok(InitialState { conf, ..InitialState::default() })
    }

    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        let log = self.0.borrow();
        let wanted = (from.0 as usize - 1)..(to.0 as usize - 1);
        let mut bytes = 0;
        for entry in log.get(wanted).ok_or(StorageError::Unavailable)? {
            bytes += entry.data.len();
            if bytes > bytes_max && bytes > entry.data.len() {
                break;
            }
            out.push(entry.clone());
        }
        Ok(())
    }

    fn term_at(&self, index: Index) -> Result<Term, StorageError> {
        match index.0.checked_sub(1) {
            None => Ok(Term(0)),
            Some(at) => self
                .0
                .borrow()
                .get(at as usize)
                .map(|entry| entry.id.term)
                .ok_or(StorageError::Unavailable),
        }
    }

    fn first_index(&self) -> Index {
        Index(1)
    }

    fn last_index(&self) -> Index {
        Index(self.0.borrow().len() as u64)
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        SnapshotMeta::default()
    }
}
