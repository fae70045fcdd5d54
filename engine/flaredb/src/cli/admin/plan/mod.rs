//! From what is seen of a group to the next step towards what is wanted. Pure, and without a
//! memory: whoever asks again after a failure goes on where the last one was stopped.

use std::collections::{BTreeMap, BTreeSet};

use engine::{ConfStep, GroupReport, Index, NodeId, Term};

use super::goals::Goal;

/// Entries that a learner may lack when it is promoted.
const LAG_MAX: u64 = 64;

/// What is seen of one group.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// How each replica says it is.
    pub reports: BTreeMap<NodeId, GroupReport>,
    /// The nodes that answer.
    pub reachable: BTreeSet<NodeId>,
    /// Those of them that want to lead nothing.
    pub draining: BTreeSet<NodeId>,
    /// The terms in which replicas began that were made for this change.
    pub joined: BTreeMap<NodeId, Term>,
}

/// What is to be done next for a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing: it is as wanted.
    Done,
    /// Nothing yet: this must come to pass first.
    Wait(String),
    /// It cannot be done as things are: this must be mended first. Nothing is left half done that
    /// asking again would not finish.
    Blocked(String),
    /// A node is to make an empty replica.
    Join(NodeId),
    /// A node is to drop its replica, unless it is a member by this entry or a later one.
    Drop(NodeId, Index),
    /// The leader is to change the members, unless they are not those of this entry any more.
    Change(NodeId, Index, Vec<ConfStep>),
    /// The leader is to leave a joint configuration.
    Leave(NodeId),
    /// The leader is to hand over to another node.
    Transfer(NodeId, NodeId),
}

impl Seen {
    /// The leader's own report.
    #[must_use]
    pub fn leader(&self) -> Option<(NodeId, &GroupReport)> {
        let leads = self.reports.iter().filter(|(_, report)| report.leads);
        leads.max_by_key(|(_, report)| report.term).map(|(node, report)| (*node, report))
    }

    /// Whether a change would make the group move state to a node.
    #[must_use]
    pub fn catching_up(&self) -> Vec<(NodeId, NodeId)> {
        let Some((leader, report)) = self.leader() else { return Vec::new() };
        // To one that does not answer nothing moves.
        let there = report.conf.learners.iter().filter(|node| self.reachable.contains(node));
        let behind = there.filter(|node| lag(report, **node).is_some());
        behind.map(|node| (leader, *node)).collect()
    }

    /// The next step on the way to what is wanted.
    #[must_use]
    pub fn towards(&self, goal: &Goal) -> Step {
        let Some((leader, report)) = self.leader() else {
            return Step::Wait("it has no leader that can be reached".into());
        };
        let conf = &report.conf;
        let wanted = goal.voters(&conf.voters);
        if wanted.is_empty() {
            return Step::Blocked("no replica would be left".into());
        }
        if !report.established || report.epoch > report.commit {
            return Step::Wait("its newest configuration is not committed".into());
        }
        if conf.is_joint() && conf.auto_leave {
            return Step::Wait("it leaves the joint configuration".into());
        }
        if conf.is_joint() {
            return Step::Leave(leader);
        }
        let missing: Vec<NodeId> =
            wanted.iter().copied().filter(|node| !conf.voters.contains(node)).collect();
        if let Some(step) = self.bring_in(leader, report, &missing) {
            return step;
        }
        // It votes by name alone: its disk was lost. It comes back as one that never was there.
        let empty = |node: &&NodeId| {
            let votes = conf.voters.contains(node) && **node != leader;
            votes && self.reachable.contains(node) && !self.reports.contains_key(node)
        };
        if let Some(node) = goal.with.iter().find(empty).filter(|_| conf.voters.len() > 1) {
            return Step::Change(leader, report.epoch, vec![ConfStep::Remove(*node)]);
        }
        let members = conf.voters.iter().chain(&conf.learners).copied();
        let mut leaving: Vec<NodeId> = members.filter(|id| goal.without.contains(id)).collect();
        if leaving.contains(&leader) {
            // One of those who stay leads first, so that nobody has to wait for an election.
            if let Some(heir) = self.heir(report, |node| wanted.contains(&node)) {
                return Step::Transfer(leader, heir);
            }
            // They have no vote yet: first they get one.
            leaving.retain(|node| missing.is_empty() || *node != leader);
        }
        if leaving.iter().any(|node| conf.voters.contains(node)) {
            let stay = wanted.iter().chain(&conf.voters).filter(|node| !leaving.contains(node));
            if let Some(why) = forsaken(leader, report, &stay.copied().collect()) {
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

    /// Ends a replica that is no member. One of a later term than the leader's may have been added
    /// again by the next leader.
    fn end(&self, leader: NodeId, report: &GroupReport, node: NodeId) -> Step {
        let there = self.reports.get(&node).filter(|r| r.stopped || !r.conf.voters.is_empty());
        let later = there.and_then(|there| self.come_to(there.term, leader, report));
        later.unwrap_or(Step::Drop(node, settled(report)))
    }

    /// What brings the leader to this term, if it is not there.
    fn come_to(&self, term: Term, leader: NodeId, report: &GroupReport) -> Option<Step> {
        // A lone voter has nobody to hand over to. It steps down when it hears of the later term,
        // and elects itself again.
        if report.term >= term || report.conf.voters == [leader] {
            return None;
        }
        if let Some(heir) = self.heir(report, |other| other != leader) {
            return Some(Step::Transfer(leader, heir));
        }
        let mut voters = report.conf.voters.iter();
        let drained = voters.find(|node| self.draining.contains(node));
        Some(Step::Wait(drained.map_or_else(
            || format!("its leader must come to a term after {term}"),
            |node| format!("node {node} would have to lead, and is drained"),
        )))
    }

    /// What must be done before the missing nodes can be given a vote.
    fn bring_in(&self, leader: NodeId, report: &GroupReport, missing: &[NodeId]) -> Option<Step> {
        let strange = |node: &&NodeId| !report.conf.learners.contains(node);
        let mut learners = Vec::new();
        for node in missing.iter().filter(strange).copied() {
            if !self.reachable.contains(&node) {
                let why = format!("node {node} does not answer; start it and ask again");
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
            if let Some(step) = self.come_to(began, leader, report) {
                return Some(step);
            }
            learners.push(ConfStep::AddLearner(node));
        }
        if !learners.is_empty() {
            return Some(Step::Change(leader, report.epoch, learners));
        }
        // Its replica was dropped after all: it learns nothing until it is made anew.
        let lost =
            |node: &&NodeId| self.reachable.contains(node) && !self.reports.contains_key(node);
        if let Some(node) = missing.iter().find(lost) {
            return Some(Step::Change(leader, report.epoch, vec![ConfStep::Remove(*node)]));
        }
        missing.iter().find_map(|node| lag(report, *node)).map(Step::Wait)
    }

    /// The voter that can lead next, of those that will do.
    fn heir(&self, report: &GroupReport, fit: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let ready = report.peers.iter().filter(|peer| {
            let close = peer.matched.0 + LAG_MAX >= report.last.0;
            let votes = report.conf.voters.contains(&peer.node);
            let up = self.reachable.contains(&peer.node) && !self.draining.contains(&peer.node);
            votes && peer.active && close && up && fit(peer.node)
        });
        ready.max_by_key(|peer| peer.matched).map(|peer| peer.node)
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
        None => Some(format!("node {node} has not been heard of")),
    }
}

/// Why a group cannot be left to these voters yet: should its leader die now, those of them that
/// have its entries would be no quorum, and nobody could be elected.
fn forsaken(leader: NodeId, report: &GroupReport, stay: &BTreeSet<NodeId>) -> Option<String> {
    let lags: Vec<String> =
        stay.iter().filter(|node| **node != leader).filter_map(|node| lag(report, *node)).collect();
    (2 * lags.len() >= stay.len()).then(|| lags.join(", "))
}

#[cfg(test)]
mod tests;
