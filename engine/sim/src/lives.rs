//! Group lifecycle: destroys groups and recreates them with the same number and a new generation.
//! It follows the steps of `flaredb admin group create` and `destroy`, retrying requests that get
//! no reply.

use std::collections::{BTreeMap, BTreeSet};

use engine::{AdminOp, GroupId, Index, NodeId};

use crate::cluster::Cluster;
use crate::operator::Asked;

/// A group that is being created.
#[derive(Clone, Debug)]
pub(crate) struct Coming {
    voters: BTreeSet<NodeId>,
    /// The generation that each node has proposed for it.
    pub(crate) lives: BTreeMap<NodeId, GroupId>,
    /// The nodes that have created their replica.
    pub(crate) made: BTreeSet<NodeId>,
}

/// The groups that exist, are being destroyed or are being created.
#[derive(Debug, Default)]
pub(crate) struct Lives {
    /// The groups that clients use, by number.
    pub(crate) living: BTreeMap<u64, GroupId>,
    /// The groups being destroyed, each with the nodes that have not confirmed that yet.
    pub(crate) ending: BTreeMap<GroupId, BTreeSet<NodeId>>,
    pub(crate) coming: BTreeMap<u64, Coming>,
    pub(crate) destroyed: u64,
}

impl Lives {
    pub(crate) fn new(groups: u64) -> Self {
        let living = (1..=groups).map(|number| (number, GroupId(number))).collect();
        Self { living, ..Self::default() }
    }

    pub(crate) fn has(&self, group: GroupId) -> bool {
        self.living.get(&group.number()) == Some(&group)
    }
}

impl Cluster {
    /// Starts to destroy the group with this number, or to create one if there is none.
    pub(crate) fn turn_over(&mut self, number: u64, voters: BTreeSet<NodeId>) {
        if self.lives.coming.contains_key(&number) {
            return;
        }
        let Some(group) = self.lives.living.remove(&number) else {
            self.trace.note(self.now, &[13, number], || format!("WISH a group {number}"));
            let (lives, made) = (BTreeMap::new(), BTreeSet::new());
            self.lives.coming.insert(number, Coming { voters, lives, made });
            return;
        };
        self.trace.note(self.now, &[14, group.0], || format!("WISH no group {group}"));
        self.lives.destroyed += 1;
        self.lives.ending.insert(group, self.all_nodes());
        self.operator.wants_nothing_of(group);
        self.abandon(group);
    }

    /// Starts to create a group for each unused number. Called when the faults end.
    pub(crate) fn make_all(&mut self) {
        for number in (1..=self.plan.groups).filter(|n| !self.lives.living.contains_key(n)) {
            let voters = self.all_nodes();
            let (lives, made) = (BTreeMap::new(), BTreeSet::new());
            self.lives.coming.entry(number).or_insert(Coming { voters, lives, made });
        }
    }

    /// Sends or resends the outstanding requests to destroy and create groups.
    pub(crate) fn go_on_with_lives(&mut self) {
        for (group, nodes) in self.lives.ending.clone() {
            for node in nodes {
                let order = AdminOp::Drop { epoch: Index(0), gone: true };
                self.order_at(node, group, order, Asked::End(group, node));
            }
        }
        let ends =
            |lives: &Lives, number| lives.ending.keys().any(|group| group.number() == number);
        for (number, coming) in self.lives.coming.clone() {
            if !ends(&self.lives, number) {
                self.go_on_making(number, &coming);
            }
        }
    }

    fn go_on_making(&mut self, number: u64, coming: &Coming) {
        let Coming { voters, lives, made } = coming;
        // Any node may hold a tombstone of the latest generation, so all must reply.
        let silent: Vec<NodeId> =
            self.all_nodes().into_iter().filter(|node| !lives.contains_key(node)).collect();
        for node in &silent {
            self.order_at(*node, GroupId(number), AdminOp::Life, Asked::Life(number, *node));
        }
        let Some(group) = lives.values().max().copied().filter(|_| silent.is_empty()) else {
            return;
        };
        let list: Vec<NodeId> = voters.iter().copied().collect();
        for node in voters.difference(made) {
            let order = AdminOp::Create(list.clone());
            self.order_at(*node, group, order, Asked::Make(number, *node));
        }
        if made == voters {
            self.order_at(list[0], group, AdminOp::Campaign, Asked::Step);
            self.lives.coming.remove(&number);
            self.lives.living.insert(number, group);
            self.want(group, voters.clone());
        }
    }
}
