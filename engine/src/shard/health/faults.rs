//! The causes of the faults of a shard's replicas.

use std::collections::BTreeMap;

use raft_core::{GroupId, Storage};

use crate::shard::{Context, Shard};
use crate::telemetry::events::Event;

/// A cause is cut after this many characters. The log output has all of it.
const CAUSE_CHARS_MAX: usize = 1000;

#[derive(Debug, Default)]
pub(in crate::shard) struct Faults {
    stopped: BTreeMap<GroupId, String>,
    /// The replicas that run, but have failed to restore the last snapshot that they received.
    restores: BTreeMap<GroupId, String>,
}

impl Faults {
    /// Returns the cause as one line.
    pub(in crate::shard) fn cause(&self, group: GroupId) -> Option<String> {
        let cause = self.stopped.get(&group).or(self.restores.get(&group))?;
        let chars = cause.chars().take(CAUSE_CHARS_MAX);
        Some(chars.map(|it| if it.is_control() { ' ' } else { it }).collect())
    }

    pub(in crate::shard) fn note_failed_restore(&mut self, group: GroupId, cause: String) {
        self.restores.insert(group, cause);
    }
}

impl<S: Storage> Shard<S> {
    /// Counts and publishes that a replica has stopped or could not start.
    pub(crate) fn note_fault(&mut self, group: GroupId, cause: &str) {
        self.ctx.note_fault(group, cause);
    }
}

impl<S: Storage> Context<S> {
    /// Counts and publishes that a replica has stopped or could not start.
    pub(in crate::shard) fn note_fault(&mut self, group: GroupId, cause: &str) {
        self.keep_fault(group, cause);
        self.view.events().publish(Event::Faulted { group });
    }

    /// Counts a fault without publishing it.
    pub(in crate::shard) fn keep_fault(&mut self, group: GroupId, cause: &str) {
        self.faults.stopped.insert(group, cause.to_owned());
        self.metrics.groups_faulted.set(self.faults.stopped.len() as u64);
    }

    /// Call it when a replica's state is created, replaced or destroyed.
    pub(in crate::shard) fn clear_fault(&mut self, group: GroupId) {
        self.faults.restores.remove(&group);
        self.faults.stopped.remove(&group);
        self.metrics.groups_faulted.set(self.faults.stopped.len() as u64);
    }
}
