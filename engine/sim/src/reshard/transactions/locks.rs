//! Follows the locks and open transactions of every group, and aims faults at them.

use std::collections::BTreeMap;

use engine::{Entry, GroupId, LogId, Term, TransactionStats};
use flaredb::kv::{Kv, Write};

use super::{Count, TransactionCounts};
use crate::cluster::Cluster;
use crate::oracle::CheckResult;
use crate::plant::Plant;
use crate::reshard::Reshard;

/// The odds against a fault at one step. Steps are far more frequent than those of a handoff.
const FAULT_ODDS: u64 = 150;

/// The checker's results since they were last taken.
#[derive(Default)]
struct Findings {
    /// Each step that a group applied, and the count of crashes at it.
    steps: Vec<(GroupId, Count, Count)>,
    /// The timestamp of each client command, and the first term whose leader may have read it.
    stamps: Vec<(GroupId, LogId, u64, Term)>,
    counts: TransactionCounts,
}

/// Sees each entry when the first replica applies it.
#[derive(Default)]
pub(in crate::reshard) struct LockCheck {
    enabled: bool,
    plant: Option<Plant>,
    groups: BTreeMap<GroupId, TransactionStats>,
    findings: Findings,
}

fn is_busy(stats: &TransactionStats) -> bool {
    stats.open + stats.blocked + stats.locked_keys > 0
}

impl LockCheck {
    pub(in crate::reshard) fn enable(&mut self) {
        self.enabled = true;
    }

    pub(in crate::reshard) fn keeps_stamps(&self) -> bool {
        self.plant == Some(Plant::OriginStampKept)
    }

    /// Whether the group coordinates a transaction, as of the last entry seen.
    pub(in crate::reshard) fn coordinates(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|stats| stats.open > 0)
    }

    /// The first replica has applied `entry`, which leaves `kv`.
    pub(in crate::reshard) fn applied(&mut self, group: GroupId, entry: &Entry, kv: &Kv) {
        if !self.enabled {
            return;
        }
        let new = kv.transaction_stats();
        let old = self.groups.insert(group, new).unwrap_or_default();
        let steps = [
            (new.open > old.open, Count::Begin, Count::AtBegin),
            (new.locked_keys > old.locked_keys, Count::Lock, Count::AtLock),
            (new.blocked > old.blocked, Count::Block, Count::AtBlock),
            (new.locked_keys < old.locked_keys, Count::Unlock, Count::AtUnlock),
            (new.open < old.open, Count::End, Count::AtEnd),
        ];
        let taken = steps.into_iter().filter(|(is_taken, ..)| *is_taken);
        self.findings.steps.extend(taken.map(|(_, step, crashes)| (group, step, crashes)));
        if let Some((stamp, write)) = Write::decode(&entry.data) {
            // A read advances the clock to the time of its reply, which an earlier leader may give.
            let since = if write == Write::AdvanceClock { Term(0) } else { entry.id.term };
            self.findings.stamps.push((group, entry.id, stamp, since));
        }
    }

    /// A node has restored a snapshot.
    pub(in crate::reshard) fn restored(&mut self, kv: &Kv) {
        self.findings.counts.add_if(kv.transaction_stats().locked_keys > 0, Count::Restores);
    }

    /// Fails while any group has a lock or an open transaction.
    pub(in crate::reshard) fn ended(&self) -> CheckResult {
        match self.groups.iter().find(|(_, stats)| is_busy(stats)) {
            Some((group, stats)) => Err(format!("Transactions End: group {group} has {stats:?}")),
            None => Ok(()),
        }
    }
}

impl Reshard {
    pub(crate) fn plant_in_transactions(&mut self, plant: Option<Plant>) {
        self.ownership.borrow_mut().locks.plant = plant;
    }
}

impl Cluster {
    /// Handles what the shard at `place` was the first to apply in the turn that is ending.
    pub(in crate::reshard) fn check_locks(&mut self, place: usize) {
        let findings = std::mem::take(&mut self.reshard.ownership.borrow_mut().locks.findings);
        self.reshard.transactions.counts.merge(&findings.counts);
        for (group, id, stamp, since) in findings.stamps {
            let leaders = self.oracle.leaders(group, since..=id.term);
            let ceiling = leaders.map(|leader| self.wall_ceiling_ms(leader)).max();
            if let Some(ceiling) = ceiling.filter(|ceiling| stamp > *ceiling) {
                self.fail(format!(
                    "Leader Stamp: entry {} of group {group} is {} ms ahead of its leader's clock",
                    id.index,
                    stamp - ceiling
                ));
            }
        }
        for (group, step, crashes) in findings.steps {
            self.trace.note(self.now, &[50, group.0, step as u64], || {
                let stats = self.reshard.ownership.borrow().locks.groups[&group];
                format!("LOCKS group {group} on node {}: {step:?} {stats:?}", self.plan.name(place))
            });
            self.reshard.transactions.counts.add(step);
            if self.is_fault_due(FAULT_ODDS) {
                let peer = self.busy_peer(group);
                let is_crash = self.inject_near(place, group, peer);
                self.reshard.transactions.counts.add_if(is_crash, crashes);
            }
        }
    }

    /// Another group that takes part in a transaction, or else `group` itself.
    fn busy_peer(&mut self, group: GroupId) -> GroupId {
        let check = self.reshard.ownership.borrow();
        let busy = check.locks.groups.iter().filter(|(id, stats)| **id != group && is_busy(stats));
        let busy = Vec::from_iter(busy.map(|(id, _)| *id));
        busy.get(self.rng.index(busy.len())).copied().unwrap_or(group)
    }
}
