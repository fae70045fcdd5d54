//! Finds out whether a cut may omit a child that no running replica has reported.
//!
//! A parent names all its children, also those that were destroyed or not restored with it. So the
//! coordinator asks the child's shard on each node, which alone has its tombstone.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{GroupId, NodeId, Term};

use crate::api::cut::ReplicaReport;
use crate::api::seeding::NumberState;

#[derive(Debug)]
pub(super) struct Search {
    children: BTreeSet<GroupId>,
    /// The size of the cluster.
    nodes: usize,
    /// The replies, by group number and node.
    states: BTreeMap<u64, BTreeMap<NodeId, NumberState>>,
}

impl Search {
    /// Returns `None` if each group that is reported in term 0 also runs somewhere.
    pub(super) fn new(reports: &[(NodeId, ReplicaReport)], nodes: usize) -> Option<Self> {
        let reports = || reports.iter().map(|(_, report)| report);
        let mut children =
            BTreeSet::from_iter(reports().filter(|it| it.term == Term(0)).map(|it| it.group));
        for running in reports().filter(|it| it.term > Term(0)) {
            children.remove(&running.group);
        }
        (!children.is_empty()).then_some(Self { children, nodes, states: BTreeMap::new() })
    }

    pub(super) fn children(&self) -> impl Iterator<Item = GroupId> {
        self.children.iter().copied()
    }

    pub(super) fn note_reply(&mut self, node: NodeId, reply: &[u8]) {
        if let Some(state) = NumberState::decode(reply) {
            self.states.entry(state.current.number()).or_default().insert(node, state);
        }
    }

    /// Whether a child was destroyed, or is on no node. A stopped replica counts, and so does one
    /// of a later generation, which has the keys after a recovery.
    pub(super) fn is_gone(&self, child: GroupId) -> bool {
        let states = self.states.get(&child.number()).filter(|_| self.children.contains(&child));
        let Some(states) = states else { return false };
        let current = states.values().map(|state| state.current).fold(child, GroupId::max);
        let mut replicas = states.values().filter_map(|state| state.replica.as_ref());
        replicas.all(|it| it.group < current) && (current > child || states.len() == self.nodes)
    }
}
