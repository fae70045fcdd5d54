//! Asks each voter of a range for its own answer, so that no decision rests on one replica.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::internal::procedure::Request;
use engine::{GroupId, NodeId, NodeView, Op, Outcome};

/// A query for all voters of a group.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) group: GroupId,
    pub(super) query: Bytes,
    /// It ends as soon as a majority has given this answer.
    pub(super) sufficient: Option<Bytes>,
    /// Each voter is asked through another group that it hosts. This number chooses which.
    pub(super) detour: Option<u64>,
}

/// The answers to a [`Survey`].
#[derive(Debug, Default)]
pub(super) struct Answers {
    voters: Vec<NodeId>,
    /// The voters that are connected, and whose outcome is missing.
    awaited: usize,
    connected: usize,
    by_node: BTreeMap<NodeId, Bytes>,
    /// The voters whose replicas run, and have refused the query.
    busy: Vec<NodeId>,
    sufficient: Option<Bytes>,
}

/// A voter, and the request that asks it.
type Question = (NodeId, (GroupId, Op));

impl Survey {
    pub(super) fn new(group: GroupId, query: Bytes) -> Self {
        Self { group, query, sufficient: None, detour: None }
    }

    /// Returns the empty result, and the request for each connected voter.
    pub(super) fn open(&self, view: &NodeView) -> (Answers, Vec<Question>) {
        // A node that lacks its replica may know only the leader, which is no majority.
        let is_complete = |it: &Vec<NodeId>| it.len() > 1 || it.contains(&view.node());
        let voters = view.with_group(self.group, |spec| spec.replicas.clone());
        let voters = voters.filter(is_complete).unwrap_or_default();
        let connected = voters.iter().filter(|it| **it == view.node() || view.is_connected(**it));
        let ask = |node: &NodeId| {
            let group = self.other_group(view, *node).unwrap_or(self.group);
            (*node, Request::read_on(*node, group, self.query.clone()).route(view))
        };
        let requests = Vec::from_iter(connected.map(ask));
        let (connected, sufficient) = (requests.len(), self.sufficient.clone());
        (
            Answers { voters, awaited: connected, connected, sufficient, ..Answers::default() },
            requests,
        )
    }

    fn other_group(&self, view: &NodeView, node: NodeId) -> Option<GroupId> {
        let (choice, groups) = (self.detour? as usize, view.groups());
        let hosted = groups.iter().filter(|it| it.id != self.group && it.replicas.contains(&node));
        let hosted = Vec::from_iter(hosted.map(|it| it.id));
        hosted.get(choice % hosted.len().max(1)).copied()
    }
}

impl Answers {
    pub(super) fn add(&mut self, node: NodeId, outcome: Outcome) {
        self.awaited -= 1;
        match outcome {
            Ok(answer) => _ = self.by_node.insert(node, answer),
            Err(error) => self.busy.extend(error.busy_cause().map(|_| node)),
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.awaited == 0
            || self.sufficient.is_some() && self.majority() == self.sufficient.as_ref()
    }

    /// Forgets the answers that `is_valid` does not accept.
    pub(super) fn retain(&mut self, is_valid: impl Fn(&Bytes) -> bool) {
        self.by_node.retain(|_, answer| is_valid(answer));
    }

    pub(super) fn by_node(&self) -> &BTreeMap<NodeId, Bytes> {
        &self.by_node
    }

    pub(super) fn busy(&self) -> &[NodeId] {
        &self.busy
    }

    /// Returns whether the group's voters are known. A replica that is joining knows none.
    pub(super) fn has_voters(&self) -> bool {
        !self.voters.is_empty()
    }

    pub(super) fn has_all_connected(&self) -> bool {
        self.by_node.len() == self.connected
    }

    pub(super) fn has_all(&self) -> bool {
        self.by_node.len() == self.voters.len() && self.has_voters()
    }

    /// Returns the answer that most of the voters have given, including those that gave none.
    pub(super) fn majority(&self) -> Option<&Bytes> {
        let count = |answer: &Bytes| self.by_node.values().filter(|other| *other == answer).count();
        self.by_node.values().find(|answer| self.is_majority(count(answer)))
    }

    pub(super) fn is_majority(&self, count: usize) -> bool {
        2 * count > self.voters.len()
    }
}

#[cfg(test)]
mod tests {
    use engine::GroupSpec;

    use super::*;

    #[test]
    fn a_sole_listed_voter_is_a_majority_only_on_its_own_node() {
        for (voter, is_known) in [(1, true), (2, false)] {
            let group = GroupSpec { id: GroupId(2), replicas: vec![NodeId(voter)] };
            let view = NodeView::new(NodeId(1), 9, Vec::new(), vec![group], 1, None);
            let (answers, _) = Survey::new(GroupId(2), Bytes::new()).open(&view);
            assert_eq!(answers.has_voters(), is_known);
        }
    }
}
