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
/// A failed read is reported for this long, which usually covers the pause before the next attempt.
const UNREADABLE_MS: u64 = 10_000;

/// For a damaged replica that its range cannot do without.
const REMEDY: &str = "it is rebuilt once the other voters are a running majority that has caught \
                      up, and one is intact. Start the nodes that are down, or restore a backup if \
                      no intact one can catch up";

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
    /// The damaged replicas that the other voters have asked to go on.
    needed: BTreeSet<GroupId>,
    /// The replicas whose reads have failed without corruption, each with the error and its time.
    unreadable: BTreeMap<GroupId, (String, u64)>,
    database: Option<Incident>,
    /// The latest repair of one of the database's files, and its time.
    repaired_file: Option<(String, u64)>,
    /// The replicas whose rows a merge has discarded, each with a description and its time.
    outvoted: BTreeMap<GroupId, (String, u64)>,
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
        let stopping = &mut lock(&self.state).stopping;
        match is_stopping {
            true => stopping.insert(group),
            false => stopping.remove(&group),
        };
    }

    pub(crate) fn retain_stopping(&self, is_kept: impl FnMut(&GroupId) -> bool) {
        lock(&self.state).stopping.retain(is_kept);
    }

    /// Records that the other voters cannot do without a replica.
    pub(crate) fn note_needed(&self, group: GroupId) {
        lock(&self.state).needed.insert(group);
    }

    pub(crate) fn condition(&self, group: GroupId) -> Condition {
        let state = lock(&self.state);
        match state.replicas.get(&group).filter(|it| it.repaired_ms.is_none()) {
            _ if state.stopping.contains(&group) => Condition::Rebuilding,
            Some(_) => Condition::Damaged,
            None => Condition::Intact,
        }
    }

    /// Records that the state of a replica was deleted.
    pub(crate) fn note_destroyed(&self, group: GroupId) {
        let state = &mut *lock(&self.state);
        state.stopping.remove(&group);
        state.needed.remove(&group);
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

    pub(crate) fn clear_database(&self) {
        lock(&self.state).database = None;
    }

    pub(crate) fn note_repaired_file(&self, description: String) {
        let state = &mut *lock(&self.state);
        state.repaired_file = Some((description, state.now_ms));
    }

    pub(crate) fn note_outvoted(&self, group: GroupId, description: String) {
        let state = &mut *lock(&self.state);
        if state.outvoted.insert(group, (description.clone(), state.now_ms)).is_none() {
            tracing::error!(range = group.number(), description, "the replicas had diverged");
        }
    }

    /// Returns whether the database or one of its files is corrupt, or was so lately.
    pub(crate) fn has_database(&self) -> bool {
        let state = lock(&self.state);
        state.database.is_some() || state.repaired_file.is_some()
    }

    /// Forgets old incidents, and the differences of the ranges that another node `leads` now.
    pub(crate) fn advance(&self, now_ms: u64, leads: impl Fn(GroupId) -> bool) {
        let is_current =
            |it: &Incident| it.repaired_ms.is_none_or(|at_ms| now_ms < at_ms + REPORT_MS);
        let mut state = lock(&self.state);
        state.now_ms = now_ms;
        state.replicas.retain(|_, incident| is_current(incident));
        state.database.take_if(|incident| !is_current(incident));
        state.unreadable.retain(|_, (_, at_ms)| now_ms < *at_ms + UNREADABLE_MS);
        state.repaired_file.take_if(|(_, at_ms)| now_ms >= *at_ms + REPORT_MS);
        state.outvoted.retain(|_, (_, at_ms)| now_ms < *at_ms + REPORT_MS);
        state.differences.retain(|group, _| leads(*group));
    }

    /// Returns the numbers of the ranges that have this kind of damage, or had it lately.
    pub(crate) fn ranges(&self, kind: Kind) -> Vec<u64> {
        let state = lock(&self.state);
        let local = state.replicas.iter().filter(|(_, it)| it.kind == kind).map(|(group, _)| group);
        let led = state
            .differences
            .keys()
            .chain(state.outvoted.keys())
            .filter(|_| kind == Kind::Diverged);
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
        if let Some((description, _)) = &state.repaired_file {
            warnings.push(format!("node {node} had a corrupt file: {description}; check the disk"));
        }
        for (group, (error, _)) in &state.unreadable {
            warnings.push(format!(
                "range {}: the replica on node {node} fails to read, and retries: {error}; if that \
                 lasts, check the disk, and call `rebuild_replica`",
                group.number()
            ));
        }
        for (group, (description, _)) in &state.outvoted {
            warnings.push(format!(
                "range {}: its replicas had diverged without a majority; on node {node}, \
                 {description}",
                group.number()
            ));
        }
        for (group, difference) in &state.differences {
            warnings.push(format!(
                "range {}: its replicas have diverged: {difference}",
                group.number()
            ));
        }
        for (group, Incident { kind, cause, repaired_ms }) in &state.replicas {
            let replica = format!("range {}: the replica on node {node}", group.number());
            warnings.push(match (kind, repaired_ms) {
                (_, None) if state.needed.contains(group) => {
                    format!("{replica} {}: {cause}; {REMEDY}", kind.predicate())
                }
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

    /// Returns `result`, and reports its error.
    pub(crate) fn check<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            if error.kind() == io::ErrorKind::InvalidData {
                self.report(Kind::Corrupt, error.to_string());
            } else if self.require_none().is_ok() {
                let state = &mut *lock(&self.registry.incidents().state);
                state.unreadable.insert(self.group, (error.to_string(), state.now_ms));
            }
        })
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
