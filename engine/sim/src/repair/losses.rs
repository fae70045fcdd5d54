//! Corrupts, empties and rolls back data directories.

use std::sync::{Arc, Mutex};

use raft_core::GroupId;

use super::Backup;
use crate::NANOS_PER_MS;
use crate::cluster::Cluster;
use crate::disk::Disk;
use crate::oracle::CheckResult;
use crate::plant::Plant;
use crate::queue::Event;
use crate::snapshots::SnapshotStore;
use crate::strangers::IdentityFiles;

/// How long some nodes lag before a loss, and are then alone with the node that had it.
const LAG_MS: u64 = 1200;
const ALONE_MS: u64 = 3000;
/// Attempts to find WAL bytes whose corruption recovery notices.
const CORRUPTION_TRIES: usize = 8;

/// A step of the repair scenario.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RepairEvent {
    /// The next loss is chosen, if the cluster has recovered from the last.
    Plan,
    /// A node loses data. With `is_worst_case`, it is then alone with the nodes that lag.
    Lose { node: usize, is_worst_case: bool },
    /// A node is killed.
    Restart { node: usize },
}

impl Cluster {
    pub(crate) fn start_repair(&mut self) {
        if self.repair.is_automatic {
            self.repair_after(1500, RepairEvent::Plan);
        }
    }

    fn repair_after(&mut self, ms: u64, event: RepairEvent) {
        self.queue.push(self.now + ms * NANOS_PER_MS, Event::Repair(event));
    }

    pub(crate) fn repair_event(&mut self, event: RepairEvent) {
        if self.healed.is_some() {
            return;
        }
        match event {
            RepairEvent::Plan => self.plan_loss(),
            RepairEvent::Lose { node, is_worst_case } => {
                let pause = self.rng.between(200, 2000);
                self.repair_after(pause, RepairEvent::Plan);
                if self.tolerates_loss() {
                    self.lose(node, is_worst_case);
                }
            }
            RepairEvent::Restart { node } => self.kill(node, false),
        }
    }

    fn plan_loss(&mut self) {
        let is_ready = self.has_full_redundancy() && self.is_witnessed() && self.tolerates_loss();
        if !is_ready || self.splits.awaits_absence() {
            return self.repair_after(100, RepairEvent::Plan);
        }
        if self.repair.loses_majority && self.rng.one_in(2) {
            return self.lose_majority();
        }
        let backed_up = self.repair.backup.as_ref().map(|backup| backup.node);
        let node = backed_up.unwrap_or_else(|| self.rng.index(self.plan.nodes));
        // A restored sole voter serves before it can hear of the rollback, which is a known limit.
        if backed_up.is_none() && self.plan.member_change_ms.is_none() && self.rng.one_in(2) {
            self.back_up(node);
            return self.repair_after(300, RepairEvent::Plan);
        }
        let is_worst_case = self.rng.one_in(2);
        if is_worst_case {
            self.partition_lagging(node, false, LAG_MS);
        }
        let delay = if is_worst_case { LAG_MS + 1 } else { 0 };
        self.repair_after(delay, RepairEvent::Lose { node, is_worst_case });
    }

    /// Empties one more node. Most earlier losses precede the first split, and so affect only
    /// groups that the configuration lists.
    pub(crate) fn empty_after_healing(&mut self) -> CheckResult {
        self.repair.backup = None;
        if !self.is_witnessed() || !self.tolerates_loss() {
            return Err("Repaired: the cluster does not tolerate another loss".to_owned());
        }
        let node = self.rng.index(self.plan.nodes);
        self.kill(node, false);
        self.empty(node);
        Ok(())
    }

    /// Whether every node has been told of every other node, and of a run after the backup.
    pub(crate) fn is_witnessed(&self) -> bool {
        let backup = self.repair.backup.as_ref();
        let after = |node| backup.filter(|b| b.node == node).map_or(0, |b| b.incarnation);
        self.repair.nodes.iter().enumerate().all(|(own, state)| {
            let mut others = (0..self.plan.nodes).filter(|other| *other != own);
            others.all(|other| state.witnessed.get(&other).is_some_and(|seen| *seen > after(other)))
        })
    }

    fn back_up(&mut self, node: usize) {
        self.kill(node, false);
        let copy = |place: usize| {
            (self.nodes[place].disk.borrow().clone(), self.nodes[place].store.borrow().clone())
        };
        let (state, shards) =
            (&self.repair.nodes[node], self.plan.places(node).map(copy).collect());
        let (incarnation, file) = (state.incarnation, state.read_file());
        let identity_files = state.identity_files.clone();
        self.repair.backup = Some(Backup { node, incarnation, file, identity_files, shards });
    }

    /// Makes a node lose data now, if the cluster has recovered from the last loss.
    pub(crate) fn lose_if_tolerated(&mut self, node: usize) {
        if self.is_ready_for_loss() {
            self.lose(node, false);
        }
    }

    pub(crate) fn is_ready_for_loss(&self) -> bool {
        let is_ready = self.repair.is_automatic && self.repair.backup.is_none();
        is_ready && self.has_full_redundancy() && self.is_witnessed() && self.tolerates_loss()
    }

    /// Whether all other nodes have been told of the latest run of a node.
    pub(crate) fn is_latest_run_witnessed(&self, node: usize) -> bool {
        let latest = self.repair.nodes[node].incarnation;
        let mut others = self.repair.nodes.iter().enumerate().filter(|(other, _)| *other != node);
        others.all(|(_, state)| state.witnessed.get(&node) == Some(&latest))
    }

    pub(crate) fn lose(&mut self, node: usize, is_worst_case: bool) {
        self.splits.note_loss();
        let is_silent = self.rng.one_in(2);
        self.kill(node, is_silent);
        if let Some(backup) = self.repair.backup.take() {
            self.roll_back(backup);
            // Its incarnations soon exceed all that its peers have seen.
            let delay = self.rng.between(20, 200);
            self.repair_after(delay, RepairEvent::Restart { node });
        } else if self.rng.one_in(2) {
            self.corrupt(node);
        } else {
            self.empty(node);
        }
        if is_worst_case {
            self.partition_lagging(node, true, ALONE_MS);
        }
    }

    /// A majority loses data at once. One node keeps its record of the others, without which the
    /// cluster could not be told from a new one.
    fn lose_majority(&mut self) {
        let all = self.plan.nodes;
        let (first, count) =
            (self.rng.index(all), self.rng.between(all as u64 / 2 + 1, all as u64));
        let victims: Vec<usize> = (0..count as usize).map(|far| (first + far) % all).collect();
        self.repair.counts.majorities += 1;
        victims.iter().for_each(|node| self.kill(*node, true));
        let empties = self.rng.one_in(2);
        for (place, node) in victims.into_iter().enumerate() {
            if empties && place + 1 < all {
                self.empty(node);
            } else {
                self.corrupt(node);
            }
        }
        self.partition_lagging(first, true, 2 * ALONE_MS);
    }

    /// Corrupts the WAL of one shard. The host moves it into the quarantine at the next start.
    fn corrupt(&mut self, node: usize) {
        let place = self.any_place(node);
        let shard = &self.nodes[place];
        let mut is_noticed =
            || shard.disk.borrow_mut().corrupt(&mut self.rng) && shard.survey().is_err();
        if !(0..CORRUPTION_TRIES).any(|_| is_noticed()) {
            return shard.disk.borrow_mut().restore();
        }
        self.repair.counts.corrupted += 1;
        // The next loss waits until this node has heard from its peers again.
        self.repair.nodes[node].witnessed.clear();
        let is_quarantined = self.repair.plant != Some(Plant::QuarantineRestartsEmpty);
        let disk = Disk { is_quarantined, ..Disk::default() };
        // The quarantine leaves a shared database in place.
        let mut store = SnapshotStore::default();
        store.database = shard.store.borrow().database.clone();
        self.replace_shard(place, "is corrupt", (disk, store));
    }

    fn empty(&mut self, node: usize) {
        self.repair.counts.emptied += 1;
        self.replace_files(node, None, IdentityFiles::default());
        let count = self.shards_of_replacement(node);
        self.replace_directory(node, "is emptied", vec![Default::default(); count]);
    }

    fn roll_back(&mut self, backup: Backup) {
        self.repair.counts.rolled_back += 1;
        self.replace_files(backup.node, backup.file, backup.identity_files);
        self.replace_directory(backup.node, "is rolled back", backup.shards);
    }

    /// Replaces all shards of a node, possibly with another number of them.
    fn replace_directory(&mut self, node: usize, what: &str, shards: Vec<(Disk, SnapshotStore)>) {
        for (index, place) in self.plan.places(node).enumerate() {
            self.replace_shard(place, what, shards.get(index).cloned().unwrap_or_default());
        }
        if shards.len() != self.plan.shards_of(node) {
            let checked = self.replace_shards(node, shards);
            self.require(checked);
        }
    }

    fn replace_files(&mut self, node: usize, file: Option<String>, identity_files: IdentityFiles) {
        let state = &mut self.repair.nodes[node];
        state.file = Arc::new(Mutex::new(file));
        state.identity_files = identity_files;
        state.witnessed.clear();
    }

    fn replace_shard(&mut self, place: usize, what: &str, (disk, store): (Disk, SnapshotStore)) {
        self.trace.note(self.now, &[60, place as u64], || {
            format!("FAULT the disk of node {} {what}", self.plan.name(place))
        });
        let node = place % self.plan.nodes;
        let is_here = |group: GroupId| self.plan.place_of(node, group) == place;
        self.oracle.record_lost_shard(node, is_here);
        let configured = (1..=self.plan.groups).map(GroupId);
        let all = configured.chain(self.groups()).chain(self.splits.pending_children());
        for group in all.filter(|group| is_here(*group)) {
            self.repair.tainted.insert((node, group));
            self.repair.missing.insert((node, group));
            self.repair.forgotten.extend(self.repair.active.get(&(node, group)));
        }
        self.swap_disk(place, disk, store);
    }
}
