//! Asks each voter of a range for its own answer, so that no decision rests on one replica.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::procedure::Request;
use engine::{GroupId, NodeId, NodeView, Op, Outcome};

/// A query for all voters of a group.
#[derive(Debug)]
pub(super) struct Ballot {
    pub(super) group: GroupId,
    pub(super) query: Bytes,
    /// It ends as soon as a majority has given this answer.
    pub(super) sufficient: Option<Bytes>,
}

/// The answers to a [`Ballot`].
#[derive(Debug, Default)]
pub(super) struct Votes {
    voters: Vec<NodeId>,
    /// The voters that are connected, and whose outcome is missing.
    awaited: usize,
    connected: usize,
    answers: BTreeMap<NodeId, Bytes>,
    sufficient: Option<Bytes>,
}

/// A voter, and the request that asks it.
type Question = (NodeId, (GroupId, Op));

impl Ballot {
    /// Returns the empty result, and the request for each connected voter.
    pub(super) fn open(&self, view: &NodeView) -> (Votes, Vec<Question>) {
        let groups = view.groups();
        let spec = groups.iter().find(|spec| spec.id.number() == self.group.number());
        let voters = spec.map(|spec| spec.replicas.clone()).unwrap_or_default();
        let connected = voters.iter().filter(|it| **it == view.node() || view.is_connected(**it));
        let ask = |node: &NodeId| {
            (*node, Request::read_on(*node, self.group, self.query.clone()).route(view))
        };
        let requests = Vec::from_iter(connected.map(ask));
        let (connected, sufficient) = (requests.len(), self.sufficient.clone());
        (
            Votes { voters, awaited: connected, connected, answers: BTreeMap::new(), sufficient },
            requests,
        )
    }
}

impl Votes {
    pub(super) fn add(&mut self, node: NodeId, outcome: Outcome) {
        self.awaited -= 1;
        self.answers.extend(outcome.ok().map(|answer| (node, answer)));
    }

    pub(super) fn is_finished(&self) -> bool {
        self.awaited == 0
            || self.sufficient.is_some() && self.majority() == self.sufficient.as_ref()
    }

    /// Forgets the answers that `is_valid` does not accept.
    pub(super) fn retain(&mut self, is_valid: impl Fn(&Bytes) -> bool) {
        self.answers.retain(|_, answer| is_valid(answer));
    }

    pub(super) fn answers(&self) -> &BTreeMap<NodeId, Bytes> {
        &self.answers
    }

    pub(super) fn has_all_connected(&self) -> bool {
        self.answers.len() == self.connected
    }

    pub(super) fn has_all(&self) -> bool {
        self.answers.len() == self.voters.len() && !self.voters.is_empty()
    }

    /// Returns the answer that most of the voters have given, including those that gave none.
    pub(super) fn majority(&self) -> Option<&Bytes> {
        let count = |answer: &Bytes| self.answers.values().filter(|other| *other == answer).count();
        self.answers.values().find(|answer| 2 * count(answer) > self.voters.len())
    }
}
