//! Group lifecycle: destroys groups and recreates them with the same number and a new generation.
//! It follows the steps of `flaredb admin group create` and `destroy`, retrying requests that get
//! no reply.

use std::collections::{BTreeMap, BTreeSet};

use engine::{AdminOp, GroupId, Index, NodeId};

use crate::cluster::Cluster;
use crate::operator::Purpose;

/// A group that is being created.
#[derive(Clone, Debug, Default)]
pub(crate) struct Creation {
    voters: BTreeSet<NodeId>,
    /// The generation that each node has proposed for it.
    pub(crate) generations: BTreeMap<NodeId, GroupId>,
    /// The nodes that have created their replica.
    pub(crate) created: BTreeSet<NodeId>,
}

/// The groups that exist, are being destroyed or are being created.
#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    /// The groups that clients use, by number.
    pub(crate) active: BTreeMap<u64, GroupId>,
    /// The groups being destroyed, each with the nodes that have not confirmed that yet.
    pub(crate) destroying: BTreeMap<GroupId, BTreeSet<NodeId>>,
    pub(crate) creating: BTreeMap<u64, Creation>,
    pub(crate) destroyed: u64,
}

impl Lifecycle {
    pub(crate) fn new(groups: u64) -> Self {
        let active = (1..=groups).map(|number| (number, GroupId(number))).collect();
        Self { active, ..Self::default() }
    }

    pub(crate) fn has(&self, group: GroupId) -> bool {
        self.active.get(&group.number()) == Some(&group)
    }
}

impl Cluster {
    /// Starts to destroy the group with this number, or to create one if there is none.
    pub(crate) fn destroy_or_create(&mut self, number: u64, voters: BTreeSet<NodeId>) {
        if self.lifecycle.creating.contains_key(&number) {
            return;
        }
        let Some(group) = self.lifecycle.active.remove(&number) else {
            self.trace.note(self.now, &[13, number], || format!("CREATE group {number}"));
            self.lifecycle.creating.insert(number, Creation { voters, ..Creation::default() });
            return;
        };
        self.trace.note(self.now, &[14, group.0], || format!("DESTROY group {group}"));
        self.lifecycle.destroyed += 1;
        self.lifecycle.destroying.insert(group, self.all_nodes());
        self.operator.remove_goal(group);
        self.abandon(group);
    }

    /// Starts to create a group for each unused number. Called when the faults end.
    pub(crate) fn create_missing_groups(&mut self) {
        for number in (1..=self.plan.groups).filter(|n| !self.lifecycle.active.contains_key(n)) {
            let creation = Creation { voters: self.all_nodes(), ..Creation::default() };
            self.lifecycle.creating.entry(number).or_insert(creation);
        }
    }

    /// Sends or resends the outstanding requests to destroy and create groups.
    pub(crate) fn advance_lifecycle(&mut self) {
        for (group, nodes) in self.lifecycle.destroying.clone() {
            for node in nodes {
                let op = AdminOp::Drop { epoch: Index(0), gone: true };
                self.send_admin(node, group, op, Purpose::Destroy(group, node));
            }
        }
        for (number, creation) in self.lifecycle.creating.clone() {
            if self.lifecycle.destroying.keys().all(|group| group.number() != number) {
                self.advance_creation(number, &creation);
            }
        }
    }

    fn advance_creation(&mut self, number: u64, creation: &Creation) {
        let Creation { voters, generations, created } = creation;
        // Any node may hold a tombstone of the latest generation, so all must reply.
        let silent: Vec<NodeId> =
            self.all_nodes().into_iter().filter(|node| !generations.contains_key(node)).collect();
        for node in &silent {
            let purpose = Purpose::Generation(number, *node);
            self.send_admin(*node, GroupId(number), AdminOp::Life, purpose);
        }
        let Some(group) = generations.values().max().copied().filter(|_| silent.is_empty()) else {
            return;
        };
        let list: Vec<NodeId> = voters.iter().copied().collect();
        for node in voters.difference(created) {
            let op = AdminOp::Create(list.clone());
            self.send_admin(*node, group, op, Purpose::Create(number, *node));
        }
        if created == voters {
            self.send_admin(list[0], group, AdminOp::Campaign, Purpose::Step);
            self.lifecycle.creating.remove(&number);
            self.lifecycle.active.insert(number, group);
            self.set_goal(group, voters.clone());
        }
    }
}
