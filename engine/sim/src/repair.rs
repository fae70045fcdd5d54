//! The repair scenario: disks are corrupted, emptied or rolled back for good, with no operator.
//!
//! Most runs lose one node at a time, and must end with every replica rebuilt. The others end with
//! the loss of a majority, after which groups may stay unavailable. Every invariant holds in both.

mod checks;
mod host;
mod losses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use engine::internal::bare::Incarnations;
use raft_core::GroupId;

pub(crate) use self::losses::RepairEvent;
use crate::disk::Disk;
use crate::faults::{Fault, Plan};
use crate::plant::Plant;
use crate::rng::Rng;
use crate::snapshots::SnapshotStore;
use crate::strangers::IdentityFiles;
use crate::{NANOS_PER_MS, Scenario};

/// The invariants that `checks` adds.
pub(crate) const INVARIANTS: &[&str] = &[
    "Lost Replicas Are Silent: A replica that has lost data grants no vote and acknowledges \
     nothing, and is not seeded again.",
    "Repaired: Every group that has kept a quorum ends with a leader and all its replicas.",
];

/// The statistics of the repair scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairCounts {
    /// Shards that were quarantined.
    pub corrupted: u64,
    /// Data directories that were emptied.
    pub emptied: u64,
    /// Data directories that were replaced by an old copy.
    pub rolled_back: u64,
    /// Losses that hit a majority of the nodes at once.
    pub majorities: u64,
    /// Lost replicas that run again.
    pub rebuilt: u64,
}

/// The parts of a node's data directory and process that its shards share.
#[derive(Default)]
struct NodeState {
    identity_files: IdentityFiles,
    /// The latest run began on an empty directory.
    is_first_run: bool,
    /// The contents of the `INCARNATIONS` file.
    file: Arc<Mutex<Option<String>>>,
    incarnation: u64,
    running: Option<Arc<Incarnations>>,
    /// The latest incarnation that each peer has told this directory to record.
    witnessed: BTreeMap<usize, u64>,
}

/// A copy of a node's data directory.
struct Backup {
    node: usize,
    incarnation: u64,
    file: Option<String>,
    identity_files: IdentityFiles,
    shards: Vec<(Disk, SnapshotStore)>,
}

/// The state of the repair scenario.
#[derive(Default)]
pub(crate) struct Repair {
    is_enabled: bool,
    /// Without it, the nodes only record incarnations, and no disk is lost.
    is_automatic: bool,
    plant: Option<Plant>,
    /// The run ends with the loss of a majority.
    loses_majority: bool,
    nodes: Vec<NodeState>,
    backup: Option<Backup>,
    /// The replicas, by node, that have lost data and still exist or may be created from the
    /// configuration.
    tainted: BTreeSet<(usize, GroupId)>,
    /// The replicas that were lost and do not run again yet.
    missing: BTreeSet<(usize, GroupId)>,
    /// The replicas that have ever voted or acknowledged, and those of them that were then lost.
    active: BTreeSet<(usize, GroupId)>,
    forgotten: BTreeSet<(usize, GroupId)>,
    /// Replicas that may have been created on a lost directory before its node noticed the loss.
    suspect: BTreeSet<(usize, GroupId)>,
    pub(crate) counts: RepairCounts,
}

impl Repair {
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(crate) fn loses_disks(&self) -> bool {
        self.is_automatic
    }

    /// Returns the state for `scenario`, and adapts `plan` if the scenario includes repair.
    pub(crate) fn new(scenario: Scenario, plan: &mut Plan, rng: &mut Rng) -> Self {
        if !scenario.repair && !scenario.strangers && !plan.splits_groups() {
            return Self::default();
        }
        // These workloads have their own sizes, and end only when every group serves.
        let is_alone = plan.reshard.is_none() && !plan.splits_groups();
        if is_alone {
            plan.nodes = plan.nodes.max(3);
            plan.member_change_ms =
                plan.member_change_ms.filter(|_| scenario.options.members || rng.one_in(2));
            plan.replicas = if plan.member_change_ms.is_some() { 3 } else { plan.nodes };
            // Allow time for several losses, and keep the load light.
            plan.faults_for = 25_000 * NANOS_PER_MS;
            plan.think_ms = 100;
        }
        // These end with a disk being restored, which is a rollback here.
        plan.faults.retain(|f| !matches!(f, Fault::Rot | Fault::RottenSnapshot | Fault::Misread));
        plan.faults.push(Fault::Kill);
        plan.new_disk = false;
        plan.pause_ms = plan.pause_ms.max(600);
        plan.groups = plan.groups.min(3);
        Self {
            is_enabled: true,
            is_automatic: scenario.repair || rng.one_in(2),
            plant: scenario.plant(),
            loses_majority: is_alone && plan.member_change_ms.is_none() && rng.one_in(3),
            nodes: (0..plan.nodes).map(|_| NodeState::default()).collect(),
            ..Self::default()
        }
    }
}
