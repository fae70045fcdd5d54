//! The damage that a node has found. None of it is stored: after a restart, it is found again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use engine::GroupId;

use super::Registry;
use crate::sync::lock;
use crate::wire::Condition;

/// Damage that was repaired is reported for this long, because its cause may remain.
const REPORT_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Corrupt,
    Diverged,
}

#[derive(Clone, Debug)]
struct Incident {
    kind: Kind,
    cause: String,
    /// When the replica or the database was replaced.
    repaired_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct State {
    now_ms: u64,
    replicas: BTreeMap<GroupId, Incident>,
    /// The damaged replicas that are about to stop for their rebuild, or have stopped.
    stopping: BTreeSet<GroupId>,
    /// The ranges that this node leads and whose replicas differ, each with a description.
    differences: BTreeMap<GroupId, String>,
    database: Option<Incident>,
}

#[derive(Debug, Default)]
pub(crate) struct Incidents {
    /// Some replica is damaged. Reads check this instead of taking the lock.
    has_damage: AtomicBool,
    state: Mutex<State>,
}

impl Incidents {
    /// Records that the local replica of a group is damaged, unless that is known.
    pub(crate) fn report(&self, group: GroupId, kind: Kind, cause: String) {
        let mut state = lock(&self.state);
        if state.replicas.get(&group).is_none_or(|known| known.repaired_ms.is_some()) {
            tracing::error!(range = group.number(), cause, "the replica {}", kind.predicate());
            state.replicas.insert(group, Incident { kind, cause, repaired_ms: None });
            self.has_damage.store(true, Relaxed);
        }
    }

    /// Returns whether any replica is damaged. It takes no lock.
    pub(crate) fn has_damage(&self) -> bool {
        self.has_damage.load(Relaxed)
    }

    pub(crate) fn damage_of(&self, group: GroupId) -> Option<Kind> {
        let state = lock(&self.state);
        state.replicas.get(&group).filter(|it| it.repaired_ms.is_none()).map(|it| it.kind)
    }

    pub(crate) fn set_stopping(&self, group: GroupId, is_stopping: bool) {
        let state = &mut *lock(&self.state);
        let is_damaged = state.replicas.get(&group).is_some_and(|it| it.repaired_ms.is_none());
        match is_stopping && is_damaged {
            true => state.stopping.insert(group),
            false => state.stopping.remove(&group),
        };
    }

    /// Records that the state of a replica was deleted.
    pub(crate) fn note_destroyed(&self, group: GroupId) {
        let state = &mut *lock(&self.state);
        state.stopping.remove(&group);
        if let Some(incident) = state.replicas.get_mut(&group) {
            incident.repaired_ms.get_or_insert(state.now_ms);
        }
        self.has_damage.store(state.replicas.values().any(|it| it.repaired_ms.is_none()), Relaxed);
    }

    /// Returns the damaged replicas, each with the cause.
    pub(crate) fn damaged(&self) -> Vec<(GroupId, String)> {
        let state = lock(&self.state);
        let damaged = state.replicas.iter().filter(|(_, it)| it.repaired_ms.is_none());
        damaged.map(|(group, it)| (*group, it.cause.clone())).collect()
    }

    /// Records the result of a comparison that this node has led.
    pub(crate) fn set_difference(&self, group: GroupId, difference: Option<String>) {
        let differences = &mut lock(&self.state).differences;
        let Some(difference) = difference else { return drop(differences.remove(&group)) };
        if differences.insert(group, difference.clone()).is_none() {
            tracing::error!(range = group.number(), difference, "the replicas have diverged");
        }
    }

    /// Returns whether the last comparison that this node has led found a difference.
    pub(crate) fn has_difference(&self, group: GroupId) -> bool {
        lock(&self.state).differences.contains_key(&group)
    }

    /// Records that the database is corrupt, or that it was set aside.
    pub(crate) fn set_database(&self, cause: String, is_repaired: bool) {
        let mut state = lock(&self.state);
        let repaired_ms = is_repaired.then_some(state.now_ms);
        state.database = Some(Incident { kind: Kind::Corrupt, cause, repaired_ms });
    }

    /// Returns whether the database is corrupt, or was so lately.
    pub(crate) fn has_database(&self) -> bool {
        lock(&self.state).database.is_some()
    }

    /// Forgets old incidents, and the differences of the ranges that another node `leads` now.
    pub(crate) fn advance(&self, now_ms: u64, leads: impl Fn(GroupId) -> bool) {
        let is_current =
            |it: &Incident| it.repaired_ms.is_none_or(|at_ms| now_ms < at_ms + REPORT_MS);
        let mut state = lock(&self.state);
        state.now_ms = now_ms;
        state.replicas.retain(|_, incident| is_current(incident));
        state.database.take_if(|incident| !is_current(incident));
        state.differences.retain(|group, _| leads(*group));
    }

    /// Returns the numbers of the ranges that have this kind of damage, or had it lately.
    pub(crate) fn ranges(&self, kind: Kind) -> Vec<u64> {
        let state = lock(&self.state);
        let local = state.replicas.iter().filter(|(_, it)| it.kind == kind).map(|(group, _)| group);
        let led = state.differences.keys().filter(|_| kind == Kind::Diverged);
        let mut numbers = Vec::from_iter(local.chain(led).map(|group| group.number()));
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    pub(crate) fn warnings(&self, node: u64) -> Vec<String> {
        let state = lock(&self.state);
        let mut warnings = Vec::from_iter(state.database.iter().map(|it| match it.repaired_ms {
            None => format!("node {node} has a corrupt database: {}", it.cause),
            Some(_) => format!("node {node} has replaced its corrupt database: {}", it.cause),
        }));
        for (group, difference) in &state.differences {
            warnings.push(format!(
                "range {}: its replicas have diverged: {difference}",
                group.number()
            ));
        }
        for (group, Incident { kind, cause, repaired_ms }) in &state.replicas {
            let replica = format!("range {}: the replica on node {node}", group.number());
            warnings.push(match (kind, repaired_ms) {
                (_, None) => format!("{replica} {}: {cause}", kind.predicate()),
                (Kind::Corrupt, Some(_)) => {
                    format!("{replica} was corrupt, and was replaced: {cause}")
                }
                (Kind::Diverged, Some(_)) => {
                    format!("{replica} had diverged, and was replaced: {cause}")
                }
            });
        }
        warnings
    }
}

impl Kind {
    fn predicate(self) -> &'static str {
        match self {
            Self::Corrupt => "is corrupt",
            Self::Diverged => "has diverged",
        }
    }
}

/// Reports and looks up the damage of one replica.
#[derive(Clone)]
pub(crate) struct Damage {
    registry: Arc<Registry>,
    group: GroupId,
}

impl Damage {
    pub(crate) fn new(registry: Arc<Registry>, group: GroupId) -> Self {
        Self { registry, group }
    }

    pub(crate) fn report(&self, kind: Kind, cause: String) {
        self.registry.incidents().report(self.group, kind, cause);
    }

    /// Returns `result`, and reports its error if that is corruption.
    pub(crate) fn check<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            if error.kind() == io::ErrorKind::InvalidData {
                self.report(Kind::Corrupt, error.to_string());
            }
        })
    }

    pub(crate) fn condition(&self) -> Condition {
        let state = lock(&self.registry.incidents().state);
        match state.replicas.get(&self.group).filter(|it| it.repaired_ms.is_none()) {
            None => Condition::Intact,
            Some(_) if state.stopping.contains(&self.group) => Condition::Rebuilding,
            Some(_) => Condition::Damaged,
        }
    }

    /// Fails if the replica is known to be damaged.
    pub(crate) fn require_none(&self) -> io::Result<()> {
        let incidents = self.registry.incidents();
        if !incidents.has_damage() {
            return Ok(());
        }
        match lock(&incidents.state).replicas.get(&self.group) {
            Some(Incident { kind, cause, repaired_ms: None }) => {
                Err(io::Error::other(format!("the replica {}: {cause}", kind.predicate())))
            }
            _ => Ok(()),
        }
    }
}
