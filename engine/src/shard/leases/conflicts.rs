//! Finds out whether a group's unapplied entries may change the reply to a query.

use raft_core::{Entry, EntryKind, Index, RaftCore, Storage};

use crate::api::footprint::Footprint;
use crate::api::id_map::IdMap;
use crate::api::state_machine::StateMachine;

/// With more unapplied entries or keys, every query conflicts. That bounds the work of one read.
const PENDING_MAX: usize = 8192;

/// The footprints of a group's unapplied entries. Each entry is examined once, by the first read
/// that meets it. A lease ends with its term, so no entry is ever replaced.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    examined: Index,
    /// The last entry that may change each key, by the key's hash.
    keys: IdMap<u64, Index>,
    /// The last entry that may change anything.
    everything: Index,
    /// The latest time to which an entry advances the state machine's clock.
    clock: Option<u64>,
    scratch: Footprint,
}

impl PendingWrites {
    /// Returns whether an entry after `applied`, up to `last`, conflicts with the query.
    pub(super) fn conflict<S: Storage>(
        &mut self,
        core: &RaftCore<S>,
        machine: &dyn StateMachine,
        (applied, last): (Index, Index),
        query: &[u8],
    ) -> bool {
        if self.examined <= applied {
            (self.examined, self.clock) = (applied, None);
        }
        if self.examined < last {
            let is_bounded = last.0 - applied.0 <= PENDING_MAX as u64;
            match core.cached_entries(self.examined.next(), last).filter(|_| is_bounded) {
                Some(entries) => entries
                    .filter(|entry| entry.kind == EntryKind::Normal)
                    .for_each(|entry| self.add(machine, entry, applied)),
                None => self.everything = last,
            }
            self.examined = last;
        }
        if self.everything > applied {
            return true;
        }
        self.scratch.clear();
        machine.query_footprint(query, &mut self.scratch);
        let is_changed = |hash| self.keys.get(&hash).is_some_and(|index| *index > applied);
        self.scratch.is_affected(self.clock, is_changed)
    }

    fn add(&mut self, machine: &dyn StateMachine, entry: &Entry, applied: Index) {
        self.scratch.clear();
        machine.command_footprint(&entry.data, &mut self.scratch);
        self.clock = self.clock.max(self.scratch.clock());
        let index = entry.id.index;
        let Some(hashes) = self.scratch.hashes().filter(|it| it.len() <= PENDING_MAX) else {
            self.everything = index;
            return;
        };
        if self.keys.len() + hashes.len() > self.keys.capacity() {
            self.keys.retain(|_, last| *last > applied);
            if self.keys.len() > PENDING_MAX {
                self.keys.clear();
                self.everything = index;
            }
            // The spare room pays for the next pass.
            self.keys.reserve(self.keys.len() + hashes.len());
        }
        self.keys.extend(hashes.iter().map(|hash| (*hash, index)));
    }
}
