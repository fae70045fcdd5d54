//! The storage that a host implements, and one in memory.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{HardState, LogEntry, Ready, Snapshot};

/// Read access to a replica's durable state. The host does the writing, as each [`Ready`] directs.
///
/// Never answer a failed read with a default: a replica that forgets its vote or its last entries
/// can lose committed writes. Panic instead, or implement the fallible [`crate::Storage`].
pub trait Storage {
    /// Returns the stored term and vote.
    fn get_hard_state(&self) -> HardState;

    /// Returns the entries from `start` up to but excluding `end`, which are all in the log.
    /// Returning none stops the replica.
    fn get_log_entries(&self, start: u64, end: u64) -> Vec<LogEntry>;

    /// Returns the index of the last entry. For an empty log, that is the snapshot's index or zero.
    fn last_index(&self) -> u64;

    /// Returns the term of the entry at `index`, or `None` if it is not in the log.
    fn term_at(&self, index: u64) -> Option<u64>;

    /// Returns the latest snapshot from [`Ready::snapshot`] or [`super::RaftCore::compact`]. Called
    /// at startup and to catch up a follower. The default suits a group that never compacts.
    fn snapshot(&self) -> Option<Snapshot> {
        None
    }
}

/// A [`Storage`] in memory, for tests and examples. A replica can be restarted from a clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemStorage {
    hard_state: HardState,
    snapshot: Option<Snapshot>,
    log: BTreeMap<u64, LogEntry>,
}

impl MemStorage {
    /// Stores the snapshot, hard state and entries of `ready`.
    pub fn persist(&mut self, ready: &Ready) {
        if ready.snapshot.is_some() {
            self.snapshot.clone_from(&ready.snapshot);
            self.log.clear();
        }
        self.hard_state = ready.hard_state.unwrap_or(self.hard_state);
        if let Some(first) = ready.entries_to_persist.first() {
            drop(self.log.split_off(&first.index));
        }
        self.log.extend(ready.entries_to_persist.iter().map(|entry| (entry.index, entry.clone())));
    }

    /// Stores a snapshot from [`super::RaftCore::compact`] and discards the entries that it covers.
    pub fn compact(&mut self, snapshot: Snapshot) {
        self.log.retain(|index, _| *index > snapshot.index);
        self.snapshot = Some(snapshot);
    }
}

impl Storage for MemStorage {
    fn get_hard_state(&self) -> HardState {
        self.hard_state
    }

    fn get_log_entries(&self, start: u64, end: u64) -> Vec<LogEntry> {
        self.log.range(start..end).map(|(_, entry)| entry.clone()).collect()
    }

    fn last_index(&self) -> u64 {
        let compacted = self.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        self.log.last_key_value().map_or(compacted, |(index, _)| *index)
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.log.get(&index).map(|entry| entry.term)
    }

    fn snapshot(&self) -> Option<Snapshot> {
        self.snapshot.clone()
    }
}
