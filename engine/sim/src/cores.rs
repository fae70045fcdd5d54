//! Unequal shard counts, and their change at a restart.
//!
//! Each node draws its own count, and often another when it restarts. The engine's
//! [`change_shards`] then runs on the node's simulated disks. It may crash at any step, after which
//! the next attempt may ask for yet another count.

mod checks;
mod files;

use std::fmt;

use engine::internal::bare::{LayoutError, change_shards};
use raft_core::RaftCore;

use self::checks::Contents;
use self::files::{Failure, Files};
use crate::cluster::Cluster;
use crate::disk::Disk;
use crate::faults::Plan;
use crate::node::Node;
use crate::oracle::CheckResult;
use crate::plant::Plant;
use crate::rng::Rng;
use crate::snapshots::SnapshotStore;

/// The invariants of unequal and changing shard counts.
pub(crate) const INVARIANTS: &[&str] = &[
    "Core Change Keeps State: Every entry, hard state, catalogue record and snapshot survives a \
     change of the core count, in its group's shard.",
    "Idle Groups Quiesce: At the end, only coalesced heartbeats are sent.",
];

/// The highest shard count of a node.
const SHARDS_MAX: usize = 4;
/// Crashes are placed among this many steps, which is a few more than most changes have.
const STEPS: u64 = 30;

/// How often shard counts were changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CoresCounts {
    /// Restarts with another count.
    pub changes: u64,
    /// Crashes before a change committed.
    pub crashes_before_commit: u64,
    /// Crashes after a change committed.
    pub crashes_after_commit: u64,
    /// Changes that were refused because of a corrupt, full or empty disk.
    pub refusals: u64,
}

impl fmt::Display for CoresCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { changes, crashes_before_commit: before, crashes_after_commit: after, refusals } =
            self;
        write!(
            f,
            "{changes} changes, {refusals} refused, {before} crashes before and {after} after the \
             commit"
        )
    }
}

/// The state of this scenario.
pub(crate) struct Cores {
    plant: Option<Plant>,
    rng: Rng,
    pub(crate) counts: CoresCounts,
}

impl Cores {
    /// Gives each node of `plan` its own count.
    pub(crate) fn new(plan: &mut Plan, plant: Option<Plant>, mut rng: Rng) -> Self {
        plan.shards = SHARDS_MAX;
        plan.shard_counts = (0..plan.nodes).map(|_| 1 + rng.index(SHARDS_MAX)).collect();
        if !plan.has_forwarding() {
            // Enough for one shard to share groups with several of a peer.
            plan.groups += 3;
        }
        Self { plant, rng, counts: CoresCounts::default() }
    }

    /// Changes the count of `files` to a random one, with random crashes.
    fn change(&mut self, files: &mut Files) -> Result<(), LayoutError<Failure>> {
        loop {
            let crash_at = self.rng.one_in(2).then(|| self.rng.below(STEPS));
            match self.attempt(files, crash_at) {
                Err(LayoutError::Files(Failure::Crash)) => {}
                result => return result,
            }
        }
    }

    fn attempt(
        &mut self,
        files: &mut Files,
        crash_at: Option<u64>,
    ) -> Result<(), LayoutError<Failure>> {
        let (found, shards) = (files.restart(crash_at), 1 + self.rng.index(SHARDS_MAX));
        let mut result = change_shards(files, found, shards);
        if files.has_crashed() {
            // Possibly while it cleaned up after another error.
            result = Err(Failure::Crash.into());
            let is_committed = files.layout().staged || files.layout() != found;
            self.counts.crashes_after_commit += u64::from(is_committed);
            self.counts.crashes_before_commit += u64::from(!is_committed);
        }
        result
    }

    /// Crashes a change of a copy of `files` at each step in turn, and checks the next start.
    fn sweep(&mut self, files: &Files, before: &Contents) -> Result<(), String> {
        for step in 0..STEPS {
            let mut copy = files.copy();
            // Whether these two succeed or not, nothing may be lost.
            let _ = self.attempt(&mut copy, Some(step));
            let _ = self.attempt(&mut copy, None);
            before
                .compare(&copy)
                .map_err(|what| format!("after a crash at step {step}, {what}"))?;
        }
        Ok(())
    }
}

impl Plan {
    /// The current shard count of the node with this place.
    pub(crate) fn shards_of(&self, place: usize) -> usize {
        self.shard_counts.get(place % self.nodes).copied().unwrap_or(self.shards)
    }

    /// Whether a shard exists under the current count of its node.
    pub(crate) fn uses(&self, shard: &Node) -> bool {
        shard.shard < self.shards_of(shard.node)
    }

    /// The plan as one node is configured.
    pub(crate) fn of_node(&self, node: usize) -> Self {
        Self { shards: self.shards_of(node), ..self.clone() }
    }
}

impl Cluster {
    pub(crate) fn used_places(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|place| self.plan.uses(&self.nodes[*place])).collect()
    }

    pub(crate) fn has_cores_plant(&self, plant: Plant) -> bool {
        self.cores.as_ref().is_some_and(|cores| cores.plant == Some(plant))
    }

    /// Often changes the shard count of a node that is about to restart.
    pub(crate) fn change_cores(&mut self, node: usize) {
        let Some(cores) = &mut self.cores else { return };
        // A refused start advances only some shards, but a node has one incarnation, and a peer
        // shard now sees several of its shards.
        let runs = self.plan.places(node).map(|place| self.nodes[place].incarnation);
        let incarnation = runs.max().unwrap_or_default();
        self.plan.places(node).for_each(|place| self.nodes[place].incarnation = incarnation);
        if !cores.rng.one_in(3) {
            let checked = self.try_change_cores(node);
            self.require(
                checked
                    .map_err(|what| format!("Core Change Keeps State: node {} {what}", node + 1)),
            );
        }
    }

    fn try_change_cores(&mut self, node: usize) -> Result<(), String> {
        let shards = Vec::from_iter(self.plan.places(node).map(|place| &self.nodes[place]));
        let has_corrupt_disk = self.has_corrupt_disk(node);
        let (Some(cores), Some(before)) = (&mut self.cores, Contents::of(&shards)) else {
            return Ok(());
        };
        let mut files = Files::new(&self.plan, &shards, cores.plant);
        // The sweep is slow, and runs without repair cover it.
        if cores.counts.changes == 0 && !has_corrupt_disk && !self.repair.is_enabled() {
            cores.sweep(&files, &before)?;
        }
        match cores.change(&mut files) {
            Ok(()) => {}
            Err(LayoutError::Empty(_) | LayoutError::Files(Failure::Full)) => {
                cores.counts.refusals += 1;
            }
            Err(_) if has_corrupt_disk => cores.counts.refusals += 1,
            Err(error) => return Err(format!("cannot change its count on intact disks: {error}")),
        }
        before.compare(&files)?;
        let (former, count) = (shards.len(), files.layout().shards);
        if files.is_rewritten() {
            cores.counts.changes += 1;
            self.trace.note(self.now, &[80, node as u64, count as u64], || {
                format!("node {} changes from {former} to {count} cores", node + 1)
            });
            self.replace_shards(node, files.into_shards().collect())?;
        }
        Ok(())
    }

    /// The shard count of a machine that replaces a node.
    pub(crate) fn shards_of_replacement(&mut self, node: usize) -> usize {
        let drawn = self.cores.as_mut().map(|cores| 1 + cores.rng.index(SHARDS_MAX));
        drawn.unwrap_or(self.plan.shards_of(node))
    }

    /// Gives a stopped node these disks. New shards get the clock and the faults of their node.
    pub(crate) fn replace_shards(
        &mut self,
        node: usize,
        stores: Vec<(Disk, SnapshotStore)>,
    ) -> CheckResult {
        let is_corrupt = self.has_corrupt_disk(node);
        self.plan.shard_counts[node] = stores.len();
        self.network.set_shards(node, stores.len());
        let mut stores = stores.into_iter();
        for place in (0..SHARDS_MAX).map(|shard| shard * self.plan.nodes + node) {
            let (first, (disk, store)) = (&self.nodes[node], stores.next().unwrap_or_default());
            self.nodes[place] = Node {
                shard: place / self.plan.nodes,
                disk: std::rc::Rc::new(disk.into()),
                store: std::rc::Rc::new(store.into()),
                log: None,
                host: None,
                starts: self.nodes[place].starts,
                is_corrupt,
                ..*first
            };
            if self.plan.uses(&self.nodes[place]) {
                self.nodes[place].inspect(&self.plan)?;
            }
        }
        Ok(())
    }

    /// At the end of a run without background work, every replica must be quiesced.
    pub(crate) fn check_quiescence(&mut self) {
        if self.cores.is_none() || self.plan.has_forwarding() {
            return;
        }
        for place in self.used_places() {
            let Some(host) = &self.nodes[place].host else { continue };
            let raft = host.shard.raft();
            // A sole member has no peer with which to quiesce.
            let is_active = |core: &RaftCore<_>| {
                let conf = core.conf();
                conf.voters.len() + conf.learners.len() > 1 && !core.hangs() && !core.sleeps()
            };
            let active = raft.groups().find(|group| {
                raft.replica(*group).is_some_and(is_active) && self.must_recover(*group)
            });
            if let Some(group) = active {
                let name = self.plan.name(place);
                self.fail(format!("Idle Groups Quiesce: group {group} is active on node {name}"));
            }
        }
    }
}
