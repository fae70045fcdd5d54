//! Computes a group's next step from its observed state and target placement. The planner is pure
//! and stateless, so a retry after a failure resumes where the last attempt stopped.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{ConfStep, GroupId, Index, NodeId, Term};

use super::goals::Goal;
use crate::api::report::{GroupReport, PeerReport, ShardReport};

/// Entries that a learner may lack when it is promoted.
const LAG_MAX: u64 = 64;

/// The observed state of one group.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// The report of each reachable replica.
    pub reports: BTreeMap<NodeId, GroupReport>,
    /// All reachable nodes, whether or not they host the group.
    pub reachable: BTreeSet<NodeId>,
    /// Reachable nodes that decline leadership.
    pub draining: BTreeSet<NodeId>,
    /// Initial term of each replica created for this change.
    pub joined: BTreeMap<NodeId, Term>,
}

/// The next action for a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The group has reached its target placement.
    Done,
    /// Poll again later, for the given reason.
    Wait(String),
    /// Operator action is needed, for the given reason. A retry then completes the change.
    Blocked(String),
    /// Create an empty replica on the node.
    Join(NodeId),
    /// Delete the node's replica, unless a configuration at or after this index includes it.
    Drop(NodeId, Index),
    /// Have the leader change the membership, if its configuration is still the one at this index.
    Change(NodeId, Index, Vec<ConfStep>),
    /// Have the leader leave the joint configuration.
    Leave(NodeId),
    /// Transfer leadership from the first node to the second.
    Transfer(NodeId, NodeId),
}

impl Seen {
    /// Sorts the reports of all shards of the reachable nodes by group.
    #[must_use]
    pub fn collect(reports: Vec<(NodeId, ShardReport)>) -> BTreeMap<GroupId, Self> {
        let reachable = reports.iter().map(|(node, _)| *node).collect();
        let draining = reports.iter().filter(|(_, s)| s.draining).map(|(node, _)| *node).collect();
        let blank = Self { reachable, draining, ..Self::default() };
        let mut all: BTreeMap<GroupId, Self> = BTreeMap::new();
        for (node, shard) in reports {
            for report in shard.groups {
                let seen = all.entry(report.group).or_insert_with(|| blank.clone());
                seen.reports.insert(node, report);
            }
        }
        all
    }

    /// Returns the leader with the highest term, and its report.
    #[must_use]
    pub fn leader(&self) -> Option<(NodeId, &GroupReport)> {
        let leads = self.reports.iter().filter(|(_, report)| report.leads && !report.stopped);
        leads.max_by_key(|(_, report)| report.term).map(|(node, report)| (*node, report))
    }

    /// Returns `(leader, learner)` for each reachable learner that is still catching up.
    #[must_use]
    pub(super) fn catching_up(&self) -> Vec<(NodeId, NodeId)> {
        let Some((leader, report)) = self.leader() else { return Vec::new() };
        // An unreachable or stopped learner receives nothing.
        let there = report.conf.learners.iter().filter(|node| self.reachable.contains(node));
        let there = there.filter(|node| self.reports.get(node).is_none_or(|it| !it.stopped));
        let behind = there.filter(|node| lag(report, **node).is_some());
        behind.map(|node| (leader, *node)).collect()
    }

    /// Returns the next step towards `goal`.
    #[must_use]
    pub fn towards(&self, goal: &Goal) -> Step {
        let Some((leader, report)) = self.leader() else {
            return Step::Wait("no reachable leader".into());
        };
        let conf = &report.conf;
        let wanted = goal.voters(&conf.voters);
        if wanted.is_empty() {
            return Step::Blocked("no replica would be left".into());
        }
        if !report.established || report.epoch > report.commit {
            return Step::Wait("waiting for the latest configuration to commit".into());
        }
        if conf.is_joint() && conf.auto_leave {
            return Step::Wait("leaving the joint configuration".into());
        }
        if conf.is_joint() {
            return Step::Leave(leader);
        }
        // A member without a working replica is removed, and then added like any other node.
        let is_broken = |node: &&NodeId| {
            **node != leader && conf.contains(**node) && self.lacks_working_replica(**node)
        };
        if let Some(node) = wanted.iter().filter(|node| goal.with.contains(node)).find(is_broken) {
            return Step::Change(leader, report.epoch, vec![ConfStep::Remove(*node)]);
        }
        let missing: Vec<NodeId> =
            wanted.iter().copied().filter(|node| !conf.voters.contains(node)).collect();
        if let Some(step) = self.prepare_learners(leader, report, &missing) {
            return step;
        }
        let members = conf.voters.iter().chain(&conf.learners).copied();
        let mut leaving: Vec<NodeId> = members.filter(|id| goal.without.contains(id)).collect();
        if leaving.contains(&leader) {
            // One of those who stay leads first, so that nobody has to wait for an election.
            if let Some(transfer_target) =
                self.transfer_target(report, |node| wanted.contains(&node))
            {
                return Step::Transfer(leader, transfer_target);
            }
            // They have no vote yet: first they get one.
            leaving.retain(|node| missing.is_empty() || *node != leader);
        }
        if leaving.iter().any(|node| conf.voters.contains(node)) {
            let stay = wanted.iter().chain(&conf.voters).filter(|node| !leaving.contains(node));
            if let Some(why) = quorum_risk(leader, report, &stay.copied().collect()) {
                return Step::Wait(why);
            }
        }
        let steps: Vec<ConfStep> = missing
            .into_iter()
            .map(ConfStep::AddVoter)
            .chain(leaving.into_iter().map(ConfStep::Remove))
            .collect();
        if !steps.is_empty() {
            return Step::Change(leader, report.epoch, steps);
        }
        // Only those that are to hold nothing: somebody else may be about to add another.
        let left = |node: &&NodeId| self.reports.contains_key(node) && !conf.contains(**node);
        match goal.without.iter().find(left) {
            Some(node) => self.end(leader, report, *node),
            None => Step::Done,
        }
    }

    /// Whether the node is reachable and its replica is missing or stopped.
    fn lacks_working_replica(&self, node: NodeId) -> bool {
        self.reachable.contains(&node) && self.reports.get(&node).is_none_or(|r| r.stopped)
    }

    /// Ends a replica that is no member. One of a later term than the leader's may have been added
    /// again by the next leader.
    fn end(&self, leader: NodeId, report: &GroupReport, node: NodeId) -> Step {
        let there = self.reports.get(&node).filter(|r| r.stopped || !r.conf.voters.is_empty());
        let later = there.and_then(|there| self.advance_term(there.term, leader, report));
        later.unwrap_or(Step::Drop(node, settled(report)))
    }

    /// What brings the leader to this term, if it is not there.
    fn advance_term(&self, term: Term, leader: NodeId, report: &GroupReport) -> Option<Step> {
        // A lone voter has nobody to hand over to. It steps down when it hears of the later term,
        // and elects itself again.
        if report.term >= term || report.conf.voters == [leader] {
            return None;
        }
        if let Some(transfer_target) = self.transfer_target(report, |other| other != leader) {
            return Some(Step::Transfer(leader, transfer_target));
        }
        let mut voters = report.conf.voters.iter();
        let drained = voters.find(|node| self.draining.contains(node));
        Some(Step::Wait(drained.map_or_else(
            || format!("waiting for a leader in term {term} or later"),
            |node| format!("leadership must move to node {node}, which is draining"),
        )))
    }

    /// What must be done before the missing nodes can be given a vote.
    fn prepare_learners(
        &self,
        leader: NodeId,
        report: &GroupReport,
        missing: &[NodeId],
    ) -> Option<Step> {
        let strange = |node: &&NodeId| !report.conf.learners.contains(node);
        let mut learners = Vec::new();
        for node in missing.iter().filter(strange).copied() {
            if !self.reachable.contains(&node) {
                let why = format!("node {node} is unreachable; start it and retry");
                return Some(Step::Blocked(why));
            }
            let Some(there) = self.reports.get(&node) else {
                return Some(Step::Join(node));
            };
            if there.stopped || !there.conf.voters.is_empty() {
                // What is left of an earlier one: it would never learn anything, or is about to
                // hear that it was removed.
                return Some(self.end(leader, report, node));
            }
            let began = self.joined.get(&node).copied().unwrap_or(there.term);
            // It had a replica before: only a leader of a later term may speak to the new one.
            // If no voter would accept a transfer, the learner's term causes an election instead.
            let can_transfer = report.peers.iter().any(|peer| self.may_lead(report, peer));
            if let Some(step) = self.advance_term(began, leader, report).filter(|_| can_transfer) {
                return Some(step);
            }
            learners.push(ConfStep::AddLearner(node));
        }
        if !learners.is_empty() {
            return Some(Step::Change(leader, report.epoch, learners));
        }
        // An on-disk state machine restores a snapshot after its log has accepted it.
        let restores = |node: &NodeId| {
            let there = self.reports.get(node).filter(|it| it.commit > Index(0))?;
            (there.applied == Index(0)).then(|| format!("node {node} has applied nothing yet"))
        };
        missing
            .iter()
            .find_map(|node| lag(report, *node).or_else(|| restores(node)))
            .map(Step::Wait)
    }

    /// Whether a peer of the leader would accept a transfer, once it has caught up.
    fn may_lead(&self, report: &GroupReport, peer: &PeerReport) -> bool {
        let is_willing = self.reachable.contains(&peer.node) && !self.draining.contains(&peer.node);
        let works = peer.active && !self.lacks_working_replica(peer.node);
        report.conf.voters.contains(&peer.node) && is_willing && works
    }

    /// The voter that can lead next, of those that will do.
    fn transfer_target(
        &self,
        report: &GroupReport,
        fit: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let ready = report.peers.iter().filter(|peer| {
            let close = peer.matched.0 + LAG_MAX >= report.last.0;
            self.may_lead(report, peer) && close && fit(peer.node)
        });
        // A replica that is far behind in applying would decline.
        let has_applied =
            |node| self.reports.get(&node).is_none_or(|it| it.applied.0 + LAG_MAX >= it.commit.0);
        ready.max_by_key(|peer| (has_applied(peer.node), peer.matched)).map(|peer| peer.node)
    }
}

/// From where on a configuration may be newer than the leader's. What a replica has before that and
/// the leader has not was never committed, and never will be.
fn settled(report: &GroupReport) -> Index {
    report.commit.next()
}

/// Why a learner cannot be given a vote yet.
fn lag(report: &GroupReport, node: NodeId) -> Option<String> {
    let last = report.last.0;
    match report.peer(node) {
        Some(peer) if peer.replicates && peer.matched.0 + LAG_MAX >= last => None,
        Some(peer) => Some(format!("node {node} has {} of {last} entries", peer.matched)),
        None => Some(format!("the leader reports no progress for node {node}")),
    }
}

/// Why a group cannot be left to the voters in `stay` yet: those that respond and have its entries
/// would be no quorum.
fn quorum_risk(leader: NodeId, report: &GroupReport, stay: &BTreeSet<NodeId>) -> Option<String> {
    // In an idle group, a dead voter does not lag.
    let problem = |node: &NodeId| {
        let is_silent = report.peer(*node).is_some_and(|peer| !peer.active);
        lag(report, *node).or_else(|| is_silent.then(|| format!("node {node} does not respond")))
    };
    let lags = Vec::from_iter(stay.iter().filter(|node| **node != leader).filter_map(problem));
    (2 * lags.len() >= stay.len()).then(|| lags.join(", "))
}

#[cfg(test)]
mod tests;
