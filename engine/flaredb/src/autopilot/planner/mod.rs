//! Chooses the moves, splits and merges for an observed cluster. A pure function.
//!
//! In order of priority, it redirects moves whose target has failed, restores lost replicas,
//! spreads voters over zones, balances bytes, and splits or merges one group.

mod layout;
mod sizes;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use self::layout::Layout;
use super::record::{Move, Record};
use crate::slots::SlotSet;

/// A broken or stray replica must stay so for this long. Reports differ in age, and a replica may
/// recover by itself.
pub(super) const SETTLE_MS: u64 = 3000;

/// The state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Up,
    /// Draining, or its disk is full. It gets no replicas.
    Draining,
    /// Not reporting, and within its grace period.
    Absent,
    Dead,
}

#[derive(Clone, Debug)]
pub(crate) struct NodeState {
    pub(crate) id: u64,
    pub(crate) status: Status,
    pub(crate) zone: Option<String>,
    pub(crate) cores: u64,
    /// Zero for no limit.
    pub(crate) memory_limit: u64,
}

/// A group as its leader reports it. Without a leader, only the voters are known.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupState {
    pub(crate) id: u64,
    pub(crate) has_leader: bool,
    pub(crate) voters: Vec<u64>,
    /// The voters whose node is present and has no working replica.
    pub(crate) broken: Vec<u64>,
    /// The learners, and the nodes that have a replica without being members.
    pub(crate) strays: Vec<u64>,
    pub(crate) bytes: u64,
    /// `None` until it has been measured.
    pub(crate) ops_per_second: Option<u64>,
    pub(crate) slots: SlotSet,
    /// A handoff or a joint configuration is in progress.
    pub(crate) is_busy: bool,
    /// How long its members, replicas and slots have been unchanged.
    pub(crate) quiet_ms: u64,
}

/// The cluster at one time.
#[derive(Clone, Debug)]
pub(crate) struct Observation {
    /// In ascending order of ID.
    pub(crate) nodes: Vec<NodeState>,
    pub(crate) groups: Vec<GroupState>,
    pub(crate) initial_groups: u64,
}

/// A split or merge to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proposal {
    Split { from: u64, number: u64 },
    Merge { from: u64, to: u64 },
}

#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// New moves, and replacements for running ones, by group ID.
    pub(crate) moves: Vec<(u64, Move)>,
    pub(crate) reshard: Option<Proposal>,
    /// The next value of [`Record::is_balancing`].
    pub(crate) is_balancing: bool,
    /// Problems that need an operator.
    pub(crate) warnings: Vec<String>,
}

/// Returns what to start in addition to the changes in `record`, with at most `limit` new moves.
pub(crate) fn plan(observation: &Observation, record: &Record, limit: usize) -> Plan {
    let mut plan = Plan { is_balancing: record.is_balancing, ..Plan::default() };
    if let Some(warning) = outage(observation) {
        plan.warnings.push(warning);
        return plan;
    }
    let mut layout = Layout::new(observation, record);
    layout.redirect_moves();
    if record.enabled && record.holds == 0 {
        let redirected = layout.moves();
        layout.restore_replicas(redirected.saturating_add(limit));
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
fn outage(observation: &Observation) -> Option<String> {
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
             `flaredb admin node drain`"
        )
    })
}
