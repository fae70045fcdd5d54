//! Carries detached in-memory state from the parent's shard to the child's.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};

use raft_core::GroupId;

use crate::api::state_machine::StateMachine;

type Part = Box<dyn StateMachine + Send>;

/// The parts of a node that no child has taken yet, by child and fingerprint.
#[derive(Default)]
pub(crate) struct DetachedParts(Mutex<BTreeMap<(GroupId, u64), Part>>);

impl DetachedParts {
    /// Returns the part that it replaces.
    pub(crate) fn insert(&self, child: GroupId, fingerprint: u64, part: Part) -> Option<Part> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert((child, fingerprint), part)
    }

    pub(crate) fn take(&self, child: GroupId, fingerprint: u64) -> Option<Part> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&(child, fingerprint))
    }
}

impl fmt::Debug for DetachedParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DetachedParts").finish_non_exhaustive()
    }
}
