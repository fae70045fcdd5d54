//! A log in memory.

use alloc::vec::Vec;

use crate::conf_change::ConfState;
use crate::entry::Entry;
use crate::ids::{Index, NodeId, Term};
use crate::ready::Ready;
use crate::state::HardState;
use crate::storage::{InitialState, SnapshotMeta, Storage, StorageError};

/// A [`Storage`] in memory, for tests, examples and simulations.
///
/// A clone is an independent copy, from which a replica can be restarted. Do not restart a voter
/// from an empty one: it would forget its votes and acknowledged entries. Only the metadata of a
/// snapshot is stored; the host keeps its data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemStorage {
    initial: InitialState,
    snapshot: SnapshotMeta,
    /// Consecutive entries, starting right after the snapshot.
    entries: Vec<Entry>,
}

impl MemStorage {
    /// Creates the empty log of a new group with these voters. A replica that joins an existing
    /// group starts from [`MemStorage::default`] instead.
    #[must_use]
    pub fn new(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self::with_conf(ConfState::of_voters(voters))
    }

    /// Creates the empty log of a new group with this membership.
    #[must_use]
    pub fn with_conf(conf: ConfState) -> Self {
        Self { initial: InitialState { conf, hard: HardState::default() }, ..Self::default() }
    }

    /// Returns the stored term, vote and commit index.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.initial.hard
    }

    /// Returns the entries after the snapshot.
    #[must_use]
    pub fn log(&self) -> &[Entry] {
        &self.entries
    }

    /// Stores the snapshot, hard state and entries of `ready`.
    ///
    /// # Errors
    /// See [`MemStorage::write`]. It fails only if an earlier [`Ready`] was not stored.
    pub fn persist(&mut self, ready: &Ready) -> Result<(), StorageError> {
        self.write(ready.snapshot.as_ref(), ready.hard_state, ready.entries_to_persist.iter())
    }

    /// Stores one batch atomically. A snapshot replaces the whole log. The first entry replaces any
    /// stored entries at or after its index.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] if the snapshot covers the first entry, and
    /// [`StorageError::Unavailable`] if the entries would leave a gap. State is unchanged.
    pub fn write<'a>(
        &mut self,
        snapshot: Option<&SnapshotMeta>,
        hard_state: Option<HardState>,
        entries: impl IntoIterator<Item = &'a Entry, IntoIter: Clone>,
    ) -> Result<(), StorageError> {
        let entries = entries.into_iter();
        let (base, mut kept) = match snapshot {
            Some(snapshot) => (snapshot.last.index, 0),
            None => (self.snapshot.last.index, self.entries.len()),
        };
        if let Some(first) = entries.clone().next() {
            let at = offset(base, first.id.index)?;
            let indexes = entries.clone().map(|entry| entry.id.index.0);
            if at > kept || !indexes.zip(first.id.index.0..).all(|(index, due)| index == due) {
                return Err(StorageError::Unavailable);
            }
            kept = at;
        }
        if let Some(snapshot) = snapshot {
            self.snapshot.clone_from(snapshot);
        }
        self.initial.hard = hard_state.unwrap_or(self.initial.hard);
        self.entries.truncate(kept);
        self.entries.extend(entries.cloned());
        Ok(())
    }

    /// Records a snapshot of the local state machine and discards the entries that it covers.
    /// Report it with [`crate::RaftCore::handle_compacted`].
    ///
    /// # Errors
    /// [`StorageError::Compacted`] if a newer snapshot is stored, and [`StorageError::Unavailable`]
    /// if the log does not contain the snapshot's last entry. State is unchanged.
    pub fn compact(&mut self, snapshot: SnapshotMeta) -> Result<(), StorageError> {
        if self.term_at(snapshot.last.index)? != snapshot.last.term {
            return Err(StorageError::Unavailable);
        }
        let covered = offset(self.snapshot.last.index, snapshot.last.index.next())?;
        self.entries.drain(..covered);
        self.snapshot = snapshot;
        Ok(())
    }
}

/// Returns the position of `index` in a log that starts after `base`.
fn offset(base: Index, index: Index) -> Result<usize, StorageError> {
    if index <= base {
        return Err(StorageError::Compacted);
    }
    usize::try_from(index.0 - base.0 - 1).map_err(|_| StorageError::Unavailable)
}

impl Storage for MemStorage {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let rest = self.entries.get(offset(self.snapshot.last.index, from)?..);
        let rest = rest.filter(|rest| !rest.is_empty()).ok_or(StorageError::Unavailable)?;
        let mut bytes = 0;
        for entry in rest.iter().take_while(|entry| entry.id.index < to) {
            bytes += entry.data.len();
            if bytes > bytes_max && entry.id.index > from {
                break;
            }
            out.push(entry.clone());
        }
        Ok(())
    }

    fn term_at(&self, index: Index) -> Result<Term, StorageError> {
        let base = self.snapshot.last;
        if index == base.index {
            return Ok(base.term);
        }
        let entry = self.entries.get(offset(base.index, index)?);
        entry.map(|entry| entry.id.term).ok_or(StorageError::Unavailable)
    }

    fn first_index(&self) -> Index {
        self.snapshot.last.index.next()
    }

    fn last_index(&self) -> Index {
        self.entries.last().map_or(self.snapshot.last.index, |entry| entry.id.index)
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        self.snapshot.clone()
    }
}
