//! The model of all keys: the owner and the writes of each.
//!
//! The first replica that applies an entry advances the model, and must then agree with it. Every
//! other replica must reach the same digest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::{Cut, GroupId, Index, LogId};

use super::range::{Bounds, FIRST_GROUP, KEYS, Key, Range, Rows, Write, WriteId};
use super::{Count, SplitCounts};
use crate::oracle::CheckResult;

/// A result of applying an entry.
pub(super) enum Effect {
    Appended(Write),
    Detached(GroupId, Box<Range>),
    RefusedForTransaction,
}

/// A split that has taken effect.
#[derive(Clone, Copy)]
pub(super) struct Accepted {
    pub(super) parent: GroupId,
    pub(super) child: GroupId,
    pub(super) entry: LogId,
}

/// It has a lock because the part of a split must be `Send`.
#[derive(Clone, Default)]
pub(super) struct SharedLedger(Arc<Mutex<Ledger>>);

impl SharedLedger {
    pub(super) fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The keys that have left the first group.
    owners: BTreeMap<Key, GroupId>,
    rows: Rows,
    /// The group that has applied each write.
    writes: BTreeMap<WriteId, GroupId>,
    /// The bounds and the digest after each command.
    states: BTreeMap<(GroupId, Index), (Bounds, u64)>,
    splits: Vec<Accepted>,
    splits_taken: usize,
    /// The nodes that have applied or skipped the split of each child.
    passed: BTreeSet<(usize, GroupId)>,
    /// The group that a recovery has replaced. Its old replicas may apply anything.
    replaced: Option<GroupId>,
    violation: Option<String>,
    counts: SplitCounts,
}

impl Ledger {
    pub(super) fn counts(&mut self) -> &mut SplitCounts {
        &mut self.counts
    }

    pub(super) fn owner(&self, key: Key) -> GroupId {
        self.owners.get(&key).copied().unwrap_or(FIRST_GROUP)
    }

    pub(super) fn keys_of(&self, group: GroupId) -> Vec<Key> {
        (0..KEYS).filter(|key| self.owner(*key) == group).collect()
    }

    pub(super) fn list(&self, key: Key) -> &[WriteId] {
        self.rows.get(&key).map_or(&[], Vec::as_slice)
    }

    pub(super) fn applier_of(&self, write: WriteId) -> Option<GroupId> {
        self.writes.get(&write).copied()
    }

    pub(super) fn latest_digest(&self, group: GroupId) -> u64 {
        self.digest_at(group, Index(u64::MAX))
    }

    pub(super) fn digest_at(&self, group: GroupId, index: Index) -> u64 {
        self.state_at(group, index).1
    }

    fn state_at(&self, group: GroupId, index: Index) -> (Bounds, u64) {
        match self.states.range((group, Index(0))..=(group, index)).next_back() {
            Some((_, state)) => state.clone(),
            None => (Range::new(group).bounds, Range::new(group).digest()),
        }
    }

    pub(super) fn require(&mut self, checked: CheckResult) {
        self.violation = self.violation.take().or(checked.err());
    }

    /// Returns the splits since the last call, or the first violation.
    pub(super) fn take_splits(&mut self) -> Result<Vec<Accepted>, String> {
        let first = std::mem::replace(&mut self.splits_taken, self.splits.len());
        self.violation.take().map_or_else(|| Ok(self.splits[first..].to_vec()), Err)
    }

    /// `range` is the state after the entry.
    pub(super) fn note_applied(
        &mut self,
        (node, group): (usize, GroupId),
        entry: LogId,
        range: &Range,
        effects: &[Effect],
    ) {
        if self.replaced == Some(group) {
            return;
        }
        for effect in effects {
            if let Effect::Detached(child, _) = effect {
                self.counts.add_if(!self.passed.insert((node, *child)), Count::Replayed);
            }
        }
        let checked = if self.states.contains_key(&(group, entry.index)) {
            self.compare((node, group), range)
        } else {
            let advanced = effects.iter().try_for_each(|it| self.advance(group, entry, it));
            advanced.and_then(|()| self.record(group, range))
        };
        self.require(checked);
    }

    pub(super) fn note_restored(&mut self, (node, group): (usize, GroupId), range: &Range) {
        if self.replaced == Some(group) {
            return;
        }
        for split in &self.splits {
            if split.parent == group && split.entry.index <= range.applied {
                self.counts.add_if(self.passed.insert((node, split.child)), Count::Skipped);
            }
        }
        self.require(self.compare((node, group), range));
    }

    /// Gives the keys and the latest state of a group to its next generation.
    pub(super) fn note_recovered(&mut self, old: GroupId, new: GroupId) {
        self.owners.extend(self.keys_of(old).into_iter().map(|key| (key, new)));
        self.states.insert((new, Index(0)), self.state_at(old, Index(u64::MAX)));
        self.replaced = Some(old);
    }

    fn advance(&mut self, group: GroupId, entry: LogId, effect: &Effect) -> CheckResult {
        match *effect {
            Effect::Appended(Write { key, id, .. }) => {
                self.check_owner(group, key)?;
                if let Some(first) = self.writes.insert(id, group) {
                    return Err(format!("Write Once: groups {first} and {group} applied {id}"));
                }
                self.rows.entry(key).or_default().push(id);
            }
            Effect::Detached(child, ref part) => {
                for key in part.bounds.clone() {
                    self.check_owner(group, key)?;
                    self.owners.insert(key, child);
                }
                self.splits.push(Accepted { parent: group, child, entry });
                self.record(child, part)?;
            }
            Effect::RefusedForTransaction => self.counts.add(Count::RefusedForTransaction),
        }
        Ok(())
    }

    fn check_owner(&self, group: GroupId, key: Key) -> CheckResult {
        match self.owner(key) {
            owner if owner == group => Ok(()),
            owner => Err(format!("One Owner: group {group} uses key {key} of group {owner}")),
        }
    }

    /// Compares a group's newest state with the model, and keeps its digest.
    fn record(&mut self, group: GroupId, range: &Range) -> CheckResult {
        let (Range { bounds, rows, applied, .. }, owned) = (range, self.keys_of(group));
        if !bounds.clone().eq(owned.iter().copied()) {
            return Err(format!("One Owner: group {group} has {bounds:?}, but owns {owned:?}"));
        }
        if let Some(key) = owned.iter().find(|key| rows.get(key) != self.rows.get(key)) {
            let (found, expected) = (rows.get(key), self.list(*key));
            return Err(format!(
                "Writes Kept: key {key} of group {group} has {found:?} instead of {expected:?}"
            ));
        }
        self.states.insert((group, *applied), (bounds.clone(), range.digest()));
        Ok(())
    }

    fn compare(&self, (node, group): (usize, GroupId), range: &Range) -> CheckResult {
        if self.state_at(group, range.applied).1 == range.digest() {
            return Ok(());
        }
        let (node, Range { bounds, rows, applied, .. }) = (node + 1, range);
        Err(format!(
            "Equal States: node {node} diverged at index {applied} of group {group}, with keys \
             {bounds:?} and rows {rows:?}"
        ))
    }

    /// Whether a chain of splits leads from a group of the cut to this generation of a group.
    pub(super) fn has_ancestor_in(&self, cut: &Cut, group: GroupId) -> bool {
        self.splits.iter().find(|split| split.child == group).is_some_and(|split| {
            cut.groups().iter().any(|at| at.group.number() == split.parent.number())
                || self.has_ancestor_in(cut, split.parent)
        })
    }

    /// Returns a key that is not in exactly one group of a cut, and its groups.
    pub(super) fn miscovered_key(&self, cut: &Cut) -> Option<(Key, Vec<GroupId>)> {
        let holders = |key| {
            let groups = cut.groups().iter();
            let holders =
                groups.filter(|at| self.state_at(at.group, at.last.index).0.contains(&key));
            (key, Vec::from_iter(holders.map(|at| at.group)))
        };
        (0..KEYS).map(holders).find(|(_, holders)| holders.len() != 1)
    }
}
