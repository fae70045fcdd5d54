//! Read access to durable state. The host does all writing, as directed by [`crate::Ready`].

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::fmt;

use crate::conf_change::ConfState;
use crate::entry::{Entry, EntryKind};
use crate::ids::{INDEX_END, Index, LogId, TERM_END, Term};
use crate::state::HardState;

/// A read-only view of one group's durable log and state, implemented by the host.
///
/// The host writes the data in each [`crate::Ready`], and must make it visible here before
/// returning the receipt. [`crate::MemStorage`] is an in-memory implementation, and the `wal` crate
/// has a durable one.
pub trait Storage {
    /// Returns the durable hard state and initial membership. The core calls it once, at startup.
    ///
    /// # Errors
    /// Any [`StorageError`] prevents the replica from starting.
    fn initial_state(&self) -> Result<InitialState, StorageError>;

    /// Appends entries from the range `from..to` to `out`: as many as fit in `bytes_max` payload
    /// bytes, but at least one.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] below the first index, [`StorageError::Unavailable`] past the
    /// last, and [`StorageError::Pending`] if they must first be fetched from disk.
    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError>;

    /// Appends every [`EntryKind::ConfChange`] entry at or after `from` to `out`. Called once, at
    /// startup.
    ///
    /// The default implementation scans the log in chunks. Override it if the storage indexes these
    /// entries.
    ///
    /// # Errors
    /// See [`Storage::entries`]. Must not return [`StorageError::Pending`].
    fn conf_entries(&self, from: Index, out: &mut Vec<Entry>) -> Result<(), StorageError> {
        let (mut next, end) = (from, self.last_index().next());
        let mut chunk = Vec::new();
        while next < end {
            chunk.clear();
            self.entries(next, end, 1 << 20, &mut chunk)?;
            let last = chunk.last().ok_or(StorageError::Corrupt)?;
            if last.id.index < next || last.id.index >= end {
                return Err(StorageError::Corrupt);
            }
            next = last.id.index.next();
            out.extend(chunk.drain(..).filter(|e| e.kind == EntryKind::ConfChange));
        }
        Ok(())
    }

    /// Returns the term of the entry at `index`. Must also work for `first_index - 1`.
    ///
    /// # Errors
    /// See [`Storage::entries`].
    fn term_at(&self, index: Index) -> Result<Term, StorageError>;

    /// Returns the first stored index, or `last_index + 1` if the log is empty.
    fn first_index(&self) -> Index;

    /// Returns the last durable index, or `first_index - 1` if the log is empty.
    fn last_index(&self) -> Index;

    /// Returns the metadata of the latest snapshot, with index zero if there is none. The log must
    /// overlap the snapshot or start right after it.
    fn snapshot_meta(&self) -> SnapshotMeta;
}

/// A storage that the host shares with the replica, for example to keep it across a restart.
impl<S: Storage> Storage for Rc<RefCell<S>> {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.borrow().initial_state()
    }

    fn entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        self.borrow().entries(from, to, bytes_max, out)
    }

    fn conf_entries(&self, from: Index, out: &mut Vec<Entry>) -> Result<(), StorageError> {
        self.borrow().conf_entries(from, out)
    }

    fn term_at(&self, index: Index) -> Result<Term, StorageError> {
        self.borrow().term_at(index)
    }

    fn first_index(&self) -> Index {
        self.borrow().first_index()
    }

    fn last_index(&self) -> Index {
        self.borrow().last_index()
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        self.borrow().snapshot_meta()
    }
}

/// The durable state that a replica starts from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialState {
    /// Term, vote and commit.
    pub hard: HardState,
    /// The group's initial membership, ignored once a snapshot exists. Empty on a joining replica,
    /// which learns the membership from the log or a snapshot.
    pub conf: ConfState,
}

/// The log position and membership of a snapshot (thesis 5.1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last entry it includes.
    pub last: LogId,
    /// The members as of that entry.
    pub conf: ConfState,
}

impl SnapshotMeta {
    /// Returns whether the last term and index are non-zero and in range, and the configuration is
    /// valid and has a voter. Check this before using metadata from an untrusted source.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let LogId { term, index } = self.last;
        (1..INDEX_END).contains(&index.0)
            && (1..TERM_END.0).contains(&term.0)
            && self.conf.is_valid()
            && !self.conf.voters.is_empty()
    }
}

/// Why entries cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageError {
    /// The entry was compacted into a snapshot. State unchanged.
    Compacted,
    /// The entry lies beyond the last index. State unchanged.
    Unavailable,
    /// The entry is on disk and must be fetched first. State unchanged.
    Pending,
    /// The entry is corrupt. The replica stops.
    Corrupt,
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Compacted => "the entry was compacted into a snapshot",
            Self::Unavailable => "the entry is past the end of the log",
            Self::Pending => "the entry must first be fetched from disk",
            Self::Corrupt => "the entry is corrupt on disk",
        })
    }
}

impl core::error::Error for StorageError {}
