//! Records of destroyed replicas.

use std::collections::BTreeMap;

use raft_core::{GroupId, LogId, Storage, Term};

use crate::error::CreateError;

/// The record of a destroyed replica, which prevents it from being recreated unsafely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tombstone {
    /// The group. Earlier generations of its number cannot be created again.
    pub group: GroupId,
    /// The replica's last term. A successor must start in a later term, which makes all messages to
    /// and from the old replica stale.
    pub term: Term,
    /// The replica's last log ID. A successor votes only for logs at least this up to date.
    pub last: LogId,
    /// Whether the whole group was destroyed, not just the local replica.
    pub gone: bool,
}

impl Tombstone {
    /// The tombstone of a replica of which only the last term is known.
    #[must_use]
    pub const fn of_term(group: GroupId, term: Term, gone: bool) -> Self {
        Self { group, term, last: LogId::end_of(term), gone }
    }
}

/// The latest generation's tombstone for each group number. Entries are never removed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tombstones(BTreeMap<u64, Tombstone>);

impl Tombstones {
    /// Merges in a tombstone, ignoring one of an earlier generation.
    pub(crate) fn add(&mut self, new: Tombstone) {
        let number = new.group.number();
        let known = self.0.entry(number).or_insert(new);
        if new.group > known.group {
            *known = new;
        } else if new.group == known.group {
            known.term = known.term.max(new.term);
            known.last = known.last.max(new.last);
            known.gone |= new.gone;
        }
    }

    pub(crate) fn of(&self, group: GroupId) -> Option<Tombstone> {
        self.0.get(&group.number()).copied()
    }

    pub(crate) fn last(&self) -> Option<Tombstone> {
        self.0.last_key_value().map(|(_, tombstone)| *tombstone)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Tombstone> + '_ {
        self.0.values().copied()
    }

    /// Checks that the tombstones allow a replica of `group` to start from `storage`.
    pub(crate) fn allow(&self, group: GroupId, storage: &impl Storage) -> Result<(), CreateError> {
        let Some(tombstone) = self.of(group).filter(|t| t.group >= group) else {
            return Ok(());
        };
        if tombstone.group > group || tombstone.gone {
            return Err(CreateError::Destroyed);
        }
        let buried = tombstone.term;
        let initial = storage.initial_state();
        match initial.map_err(|e| CreateError::Boot(raft_core::BootError::Storage(e)))? {
            state if state.hard.term > buried => Ok(()),
            _ => Err(CreateError::TermBehind { buried }),
        }
    }
}
