//! Chooses the moves, splits and merges for an observed cluster. A pure function.
//!
//! In order of priority, it redirects moves whose target has failed, restores lost replicas,
//! refills groups with too few voters, spreads voters over zones, balances bytes, and splits or
//! merges one group. Splits in place copy nothing, so they come right after the repairs, several at
//! a time, and also while a node is down.

mod layout;
mod sizes;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use self::layout::Layout;
use crate::host::Keys;
use crate::record::{Move, Record};

/// A broken or stray replica must stay so for this long. Reports differ in age, and a replica may
/// recover by itself.
pub(crate) const SETTLE_MS: u64 = 3000;

/// The state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Reporting, and able to take replicas.
    Up,
    /// Draining, or its disk is full. It gets no replicas.
    Draining,
    /// Not reporting, and within its grace period.
    Absent,
    /// Absent for longer than the grace period.
    Dead,
}

/// A node as the planner sees it.
#[derive(Clone, Debug)]
pub struct NodeState {
    /// The node ID.
    pub id: u64,
    /// Whether it reports and takes replicas.
    pub status: Status,
    /// Its failure domain.
    pub zone: Option<String>,
    /// The number of its cores.
    pub cores: u64,
    /// Zero for no limit.
    pub memory_limit: u64,
}

/// A group as its leader reports it. Without a leader, only the voters are known.
#[derive(Clone, Debug, Default)]
pub struct GroupState<K> {
    /// The group ID, with its generation.
    pub id: u64,
    /// Whether a leader has reported.
    pub has_leader: bool,
    /// The nodes that vote in it.
    pub voters: Vec<u64>,
    /// The voters whose node is present and has no working replica.
    pub broken: Vec<u64>,
    /// The learners, and the nodes that have a replica without being members.
    pub strays: Vec<u64>,
    /// The size of its data.
    pub bytes: u64,
    /// `None` until it has been measured.
    pub ops_per_second: Option<u64>,
    /// The keys that it owns.
    pub keys: K,
    /// A handoff or a joint configuration is in progress.
    pub is_busy: bool,
    /// How long its members, replicas and keys have been unchanged.
    pub quiet_ms: u64,
    /// A recent attempt to split it in place has failed.
    pub is_split_deferred: bool,
    /// A recent attempt to merge it away has failed.
    pub is_merge_deferred: bool,
    /// When the last attempt to split it in place has failed, unless one has succeeded since.
    pub split_failed_at_ms: Option<u64>,
    /// When the last attempt to merge it away has failed.
    pub merge_failed_at_ms: Option<u64>,
}

/// The cluster at one time.
#[derive(Clone, Debug)]
pub struct Observation<K> {
    /// In ascending order of ID.
    pub nodes: Vec<NodeState>,
    /// Every group that a node reports.
    pub groups: Vec<GroupState<K>>,
    /// A split takes a higher group number than this.
    pub initial_groups: u64,
    /// A group with fewer voters is refilled.
    pub replicas: usize,
}

/// A split or merge to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proposal {
    /// Copies a part of a group to a new one.
    Split {
        /// The group to split.
        from: u64,
        /// The number of the new group.
        number: u64,
    },
    /// Moves all keys of a group to another.
    Merge {
        /// The group that retires.
        from: u64,
        /// The group that takes its keys.
        to: u64,
    },
}

/// A split in place to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitProposal {
    /// The group to split.
    pub parent: u64,
    /// The new group.
    pub child: u64,
    /// The voters of both groups.
    pub voters: Vec<u64>,
    /// Its size calls for the split.
    pub is_large: bool,
    /// Its load calls for the split.
    pub is_hot: bool,
}

/// The changes to start.
#[derive(Debug, Default)]
pub struct Plan {
    /// New moves, and replacements for running ones, by group ID.
    pub moves: Vec<(u64, Move)>,
    /// A merge, or a split that copies keys.
    pub reshard: Option<Proposal>,
    /// In ascending order of the new groups.
    pub splits: Vec<SplitProposal>,
    /// The next value of [`Record::is_balancing`].
    pub(crate) is_balancing: bool,
    /// Problems that need an operator.
    pub warnings: Vec<String>,
}

/// Returns what to start in addition to the changes in `record`, with at most `limit` new moves.
pub fn plan<K: Keys>(observation: &Observation<K>, record: &Record, limit: usize) -> Plan {
    let mut plan = Plan { is_balancing: record.is_balancing, ..Plan::default() };
    if let Some(warning) = outage(observation) {
        plan.warnings.push(warning);
        return plan;
    }
    let mut layout = Layout::new(observation, record);
    layout.redirect_moves();
    if record.enabled && record.holds == 0 && record.paused_by.is_none() {
        let redirected = layout.moves();
        layout.restore_replicas(redirected.saturating_add(limit));
        layout.refill(redirected.saturating_add(limit));
        if K::SPLITS_IN_PLACE {
            plan.splits = sizes::split_in_place(&mut layout);
        }
        // An absent node may return or be replaced, and either changes what is best.
        if observation.nodes.iter().all(|node| node.status != Status::Absent) {
            // Keep room for repairs.
            let limit = redirected.saturating_add(limit.saturating_sub(record.moves.len()) / 2);
            layout.spread_over_zones(limit);
            plan.is_balancing = layout.balance(limit);
            plan.reshard = sizes::propose(&layout).filter(|_| record.reshard.is_none());
        }
    }
    (plan.moves, plan.warnings) = layout.finish();
    plan
}

/// Returns a warning if over a third of the nodes are missing, unless that is the loss of one zone.
/// The cause is then more likely the network, and copying everything would only add load.
fn outage<K: Keys>(observation: &Observation<K>) -> Option<String> {
    let is_missing = |node: &&NodeState| matches!(node.status, Status::Absent | Status::Dead);
    let (mut missing, present): (Vec<_>, Vec<_>) = observation.nodes.iter().partition(is_missing);
    missing.retain(|node| observation.groups.iter().any(|group| group.voters.contains(&node.id)));
    let zones: BTreeSet<_> = missing.iter().map(|node| &node.zone).collect();
    let is_one_zone = zones.len() == 1
        && !zones.contains(&None)
        && missing.len() <= present.len()
        && present.iter().any(|node| !zones.contains(&node.zone));
    let (missing, all) = (missing.len(), missing.len() + present.len());
    (3 * missing > all && !is_one_zone).then(|| {
        format!(
            "paused: {missing} of {all} nodes are absent; start them, or move their replicas with \
             `{}`",
            K::DRAIN_COMMAND
        )
    })
}
