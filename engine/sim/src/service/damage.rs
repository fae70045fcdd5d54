//! Damages the replicas of one node, the *victim*, without any error from its database.
//! [`bad_blocks`](super::bad_blocks) has the damage with errors.

use std::cell::Cell;

use engine::GroupId;
use ranges::storage::{Pair, Snapshot, Storage};

use super::ServiceEvent;
use crate::boot::SharedNode as _;
use crate::cluster::Cluster;

/// A diverging service stores this in place of its value.
pub(crate) const WRONG_VALUE: &[u8] = b"diverged";
/// The longest pause between two damages.
pub(super) const INTERVAL_MS: u64 = 3000;
/// The database keys of all items lie between these, and begin with a space and a namespace.
const ITEMS: (&[u8], &[u8]) = (&[1], &[5]);
const RECEIPTS: u8 = 3;
pub(super) const PREFIX_BYTES: usize = 9;

thread_local! {
    static MUST_DIVERGE: Cell<bool> = const { Cell::new(false) };
}

/// The kind of damage in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "scenarios"), expect(dead_code, reason = "only `--damage` has a victim"))]
pub(crate) enum Damage {
    /// Stored items are lost, changed, moved or reverted.
    WrongItems,
    /// Every replica runs the commands, as during an upgrade. The service sometimes applies one in
    /// another way than on the other nodes.
    Divergence,
    /// Reads fail on all nodes except the one that is named. No node returns a wrong item.
    BadBlocks,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Victim {
    pub(crate) node: usize,
    pub(crate) damage: Damage,
}

impl Victim {
    /// Returns whether the states of a node may be wrong.
    pub(super) fn is(self, node: usize) -> bool {
        self.node == node && self.damage != Damage::BadBlocks
    }
}

/// Returns true, once, if the service must apply its current command wrongly.
#[cfg(feature = "scenarios")]
pub(crate) fn take_divergence() -> bool {
    MUST_DIVERGE.take()
}

/// Runs a task of the victim. Returns its result, and whether the service has diverged in it.
pub(super) fn with_divergence<T>(task: impl FnOnce() -> T) -> (T, bool) {
    MUST_DIVERGE.set(true);
    (task(), !MUST_DIVERGE.take())
}

pub(super) fn has_wrong_value(chunk: &[u8]) -> bool {
    chunk.windows(WRONG_VALUE.len()).any(|bytes| bytes == WRONG_VALUE)
}

pub(super) fn items(snapshot: &dyn Snapshot) -> Vec<Pair> {
    snapshot.range(ITEMS.0, ITEMS.1).flatten().collect()
}

impl Cluster {
    pub(super) fn damage_victim(&mut self) {
        let Some(Victim { node, damage }) = self.service().settings.victim else { return };
        if !self.service().ledger.borrow().have_founders_caught_up() {
            return;
        }
        match damage {
            Damage::WrongItems => self.damage_item(node),
            Damage::Divergence => self.service().databases[node].arm_divergence(),
            Damage::BadBlocks => self.add_bad_blocks(node),
        }
    }

    fn damage_item(&mut self, node: usize) {
        let storage = self.service().databases[node].storage().rows.clone();
        let Ok(snapshot) = storage.snapshot() else { return };
        let current = items(&*snapshot);
        let earlier = std::mem::replace(&mut self.service_mut().earlier_items, current.clone());
        let outdated = Vec::from_iter(earlier.into_iter().filter(|item| !current.contains(item)));
        let kind = self.rng.index(4);
        let candidates = if kind == 0 { &outdated } else { &current };
        let Some((key, value)) = candidates.get(self.rng.index(candidates.len())).cloned() else {
            return;
        };
        // A leader believes a wrong receipt, and acknowledges a batch that it has not run.
        if kind == 2 && key[0] == RECEIPTS {
            return;
        }
        let mut flip = |bytes: &[u8], from: usize| {
            let mut bytes = bytes.to_vec();
            let index = from + self.rng.index(bytes.len() - from);
            bytes.get_mut(index).into_iter().for_each(|byte| *byte ^= 1 << self.rng.index(8));
            bytes
        };
        let (label, changes) = match kind {
            0 => ("old or deleted items", vec![(key.clone(), Some(value))]),
            1 => ("missing items", vec![(key.clone(), None)]),
            2 => ("flipped values", vec![(key.clone(), Some(flip(&value, 0)))]),
            _ => {
                ("flipped keys", vec![(key.clone(), None), (flip(&key, PREFIX_BYTES), Some(value))])
            }
        };
        self.require(storage.write(changes).map_err(|error| error.to_string()));
        self.note(format!("FAULT node {} has {label}: {}", node + 1, key.escape_ascii()));
        self.count("damage", label, true);
        let owners = self.service().ledger.borrow().owners();
        let owner = owners.iter().find(|(_, bounds)| bounds.contains(&key[PREFIX_BYTES..]));
        owner.into_iter().for_each(|(group, _)| self.merge_damaged(*group));
    }

    pub(super) fn is_merging_with_two_voters(&self) -> bool {
        self.service().processes.values().any(|process| {
            let has_two = |group| process.view().with_group(group, |it| it.replicas.len() == 2);
            let ranges = process.store().store().registry().ranges();
            ranges.into_iter().any(|(group, info)| info.is_merging && has_two(group) == Some(true))
        })
    }

    /// A merge must often come before the checks that would find the damage.
    pub(super) fn merge_damaged(&mut self, group: GroupId) {
        if self.rng.one_in(2) {
            self.service_within(20, ServiceEvent::Merge(group));
        }
    }
}
