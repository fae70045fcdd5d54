//! Presents the host's [`Storage`] to the core as a [`crate::Storage`].

use alloc::vec::Vec;

use super::{HardState, Storage};
use crate::{ConfState, Entry, Index, InitialState, SnapshotMeta, StorageError, Term};

/// The most entries requested at once, because [`Storage::get_log_entries`] has no byte limit.
const READ_ENTRIES_MAX: u64 = 32;

#[derive(Debug)]
pub(super) struct Adapter<S> {
    host: S,
    initial_conf: ConfState,
    /// Cached, because [`Storage::snapshot`] also loads the data.
    snapshot: SnapshotMeta,
}

impl<S: Storage> Adapter<S> {
    pub(super) fn new(host: S, initial_conf: ConfState) -> Self {
        let snapshot = host.snapshot().map(|snapshot| snapshot.meta()).unwrap_or_default();
        Self { host, initial_conf, snapshot }
    }

    pub(super) fn host(&self) -> &S {
        &self.host
    }

    pub(super) fn host_mut(&mut self) -> &mut S {
        &mut self.host
    }

    pub(super) fn set_snapshot(&mut self, snapshot: SnapshotMeta) {
        self.snapshot = snapshot;
    }
}

impl<S: Storage> crate::Storage for Adapter<S> {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let HardState { term, voted_for } = self.host.get_hard_state();
        // The commit index is learned again after a restart (thesis 3.8).
        let hard = crate::HardState { term: Term(term), vote: voted_for, commit: Index(0) };
        Ok(InitialState { hard, conf: self.initial_conf.clone() })
    }

    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        let (mut next, mut bytes) = (from.0, 0);
        while next < to.0 {
            let entries = self.host.get_log_entries(next, to.0.min(next + READ_ENTRIES_MAX));
            if entries.is_empty() || !entries.iter().zip(next..).all(|(e, at)| e.index == at) {
                return Err(StorageError::Corrupt);
            }
            for entry in entries {
                bytes += entry.data.len();
                if bytes > bytes_max && next > from.0 {
                    return Ok(());
                }
                out.push(Entry { id: entry.id(), kind: entry.kind, data: entry.data.into() });
                next += 1;
            }
        }
        Ok(())
    }

    fn term_at(&self, index: Index) -> Result<Term, StorageError> {
        if index == Index(0) {
            return Ok(Term(0));
        }
        // The log has priority, so that the core notices one that conflicts with the snapshot.
        let of_snapshot = (index == self.snapshot.last.index).then_some(self.snapshot.last.term);
        self.host.term_at(index.0).map(Term).or(of_snapshot).ok_or(StorageError::Unavailable)
    }

    fn first_index(&self) -> Index {
        // The log ends before the snapshot if a crash interrupted its installation.
        self.snapshot.last.index.min(self.last_index()).next()
    }

    fn last_index(&self) -> Index {
        Index(self.host.last_index())
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        self.snapshot.clone()
    }
}
