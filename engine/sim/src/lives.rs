//! Group lifecycle: destroys groups and recreates them with the same number and a new generation.
//! It follows the steps of `flaredb admin group create` and `destroy`, retrying requests that get
//! no reply.

use std::collections::{BTreeMap, BTreeSet};

use engine::{AdminOp, GroupId, Index, NodeId};

use crate::cluster::Cluster;
use crate::operator::Asked;

/// A group that is being made.
#[derive(Clone, Debug)]
pub(crate) struct Coming {
    voters: BTreeSet<NodeId>,
    /// In which life each node would make it.
    pub(crate) lives: BTreeMap<NodeId, GroupId>,
    /// Who has its replica.
    pub(crate) made: BTreeSet<NodeId>,
}

/// What becomes of the groups, by number.
#[derive(Debug, Default)]
pub(crate) struct Lives {
    /// Those that clients use.
    pub(crate) living: BTreeMap<u64, GroupId>,
    /// Those that are being destroyed, and the nodes that have not said so.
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
    /// Somebody wants a group to be destroyed, or one of this number to be made if there is none.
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

    /// After the faults every number has its group.
    pub(crate) fn make_all(&mut self) {
        for number in (1..=self.plan.groups).filter(|n| !self.lives.living.contains_key(n)) {
            let voters = self.all_nodes();
            let (lives, made) = (BTreeMap::new(), BTreeSet::new());
            self.lives.coming.entry(number).or_insert(Coming { voters, lives, made });
        }
    }

    /// Asks again for what is not done.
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
        // A number lives on in the tombstones of every node: each must answer.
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
