//! The simulated operator. It polls all nodes, runs the real membership planner and submits its
//! steps. Replies can be delayed or lost, so it acts on stale state and repeats requests in flight.

use std::collections::{BTreeMap, BTreeSet};

use engine::{
    AdminOp, ConfChange, ConfStep, GroupId, GroupReport, Index, NodeId, Outcome, Term, shard_of,
};
use flaredb::admin::conductor::Conductor;
use flaredb::admin::goals::{Goal, Goals};
use flaredb::admin::plan::{Seen, Step};

use crate::NANOS_PER_MS;
use crate::cluster::Cluster;
use crate::plant::Plant;
use crate::queue::Event;

/// Set in the tickets of the operator.
const TICKET: u64 = 1 << 63;
/// The offset of a mistyped generation from the real one. No group is recreated that often.
const LIVES_OFF: u64 = 1 << 20;
/// The voter counts from which membership changes draw.
const SIZES: [usize; 8] = [1, 2, 3, 3, 3, 3, 4, 5];

/// The purpose of an admin request, which determines how its reply is used.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Asked {
    /// Lists the replicas of the shard at this place.
    Look(usize),
    /// Creates an empty replica that joins a group.
    Join(GroupId, NodeId),
    /// Destroys a node's replica of a group.
    End(GroupId, NodeId),
    /// Asks a node for the next generation of a group number.
    Life(u64, NodeId),
    /// Creates a node's replica of a new group.
    Make(u64, NodeId),
    /// The reply is ignored, because the next poll shows the result.
    Step,
}

/// The operator's goals and its view of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    /// The members that were last requested for each group.
    pub(crate) goals: Goals,
    conductor: Conductor,
    asked: BTreeMap<u64, Asked>,
    /// The replies to the latest poll, by place.
    heard: BTreeMap<usize, String>,
    tickets: u64,
}

impl Operator {
    pub(crate) fn wants_nothing_of(&mut self, group: GroupId) {
        self.goals.remove(&group);
        self.conductor = Conductor::new(self.goals.clone());
    }
}

/// Whether a request is the operator's.
pub(crate) fn is_order(ticket: u64) -> bool {
    ticket & TICKET != 0
}

impl Cluster {
    /// Requests random members for a group, or destroys or creates it. Does not wait for earlier
    /// changes to finish.
    pub(crate) fn wish(&mut self) {
        let Some(pause_ms) = self.plan.wish_ms.filter(|_| self.healed.is_none()) else { return };
        let pause = self.rng.between(1, 2 * pause_ms) * NANOS_PER_MS;
        self.queue.push(self.now + pause, Event::Wish);
        let number = 1 + self.rng.below(self.plan.groups);
        let all = self.all_nodes();
        let size = SIZES[self.rng.place(SIZES.len())].min(all.len());
        let mut voters = BTreeSet::new();
        while voters.len() < size {
            voters.insert(NodeId(1 + self.rng.below(all.len() as u64)));
        }
        self.stats.wishes += 1;
        self.mistype(number);
        match self.lives.living.get(&number).copied().filter(|_| !self.rng.one_in(6)) {
            Some(group) => self.want(group, voters),
            None => self.turn_over(number, voters),
        }
    }

    /// Sends a request for a generation that never existed, as a typing error would.
    fn mistype(&mut self, number: u64) {
        let Some(group) = self.lives.living.get(&number).copied() else { return };
        let node = NodeId(1 + self.rng.below(self.plan.nodes as u64));
        let wrong = GroupId(group.0 + LIVES_OFF * (GroupId::NUMBER_MAX + 1));
        let drop = AdminOp::Drop { epoch: Index(u64::MAX), gone: false };
        let order = if self.rng.one_in(2) { AdminOp::Join } else { drop };
        self.trace.note(self.now, &[17, wrong.0], || format!("MISTYPED {order:?} of {wrong}"));
        self.order_at(node, wrong, order, Asked::Step);
    }

    pub(crate) fn all_nodes(&self) -> BTreeSet<NodeId> {
        (1..=self.plan.nodes as u64).map(NodeId).collect()
    }

    /// Sets the goal that exactly these nodes are the voters of a group.
    pub(crate) fn want(&mut self, group: GroupId, with: BTreeSet<NodeId>) {
        self.trace.note(self.now, &[11, group.0, with.len() as u64], || {
            format!("WISH group {group} on {with:?}")
        });
        let without = self.all_nodes().difference(&with).copied().collect();
        self.operator.goals.insert(group, Goal { with, without });
        self.operator.conductor = Conductor::new(self.operator.goals.clone());
    }

    /// Submits the steps that follow from the last poll, and starts the next poll.
    pub(crate) fn operate(&mut self) {
        if self.quiet {
            return;
        }
        let seen = self.seen();
        let operator = &mut self.operator;
        if operator.conductor.left() == 0 {
            // All goals are reached. Restart the planner, so that it notices a later deviation.
            operator.conductor = Conductor::new(operator.goals.clone());
        }
        for (group, step) in operator.conductor.round(&seen).steps {
            self.trace
                .note(self.now, &[12, group.0], || format!("OPERATOR group {group}: {step:?}"));
            self.take(group, step);
        }
        self.go_on_with_lives();
        for place in self.used_places() {
            let shard = GroupId((place / self.plan.nodes) as u64);
            self.order(place, shard, AdminOp::Groups, Asked::Look(place));
        }
        let pause = self.rng.between(50, 300) * NANOS_PER_MS;
        self.queue.push(self.now + pause, Event::Operate);
    }

    /// Takes the poll's reports, by group. A node counts only if all its shards have replied.
    fn seen(&mut self) -> BTreeMap<GroupId, Seen> {
        let heard = std::mem::take(&mut self.operator.heard);
        let nodes = 0..self.plan.nodes;
        let answers =
            |node: &usize| self.plan.places(*node).all(|place| heard.contains_key(&place));
        let up: Vec<usize> = nodes.filter(answers).collect();
        let reachable = up.iter().map(|node| self.nodes[*node].id()).collect();
        let blank = Seen { reachable, ..Seen::default() };
        let mut all: BTreeMap<GroupId, Seen> = BTreeMap::new();
        for place in up.into_iter().flat_map(|node| self.plan.places(node)) {
            for report in heard[&place].lines().filter_map(GroupReport::parse) {
                let seen = all.entry(report.group).or_insert_with(|| blank.clone());
                seen.reports.insert(self.nodes[place].id(), report);
            }
        }
        all
    }

    /// Submits a step of the planner, as `flaredb admin` does.
    fn take(&mut self, group: GroupId, step: Step) {
        if let (Step::Change(_, _, steps), Some(Plant::DropTooEarly)) = (&step, self.plant) {
            for step in steps.iter().filter(|step| matches!(step, ConfStep::Remove(_))) {
                let order = AdminOp::Drop { epoch: Index(u64::MAX), gone: false };
                self.order_at(step.node(), group, order, Asked::Step);
            }
        }
        let (node, order) = match step {
            Step::Join(node) => (node, AdminOp::Join),
            Step::Drop(node, epoch) => (node, AdminOp::Drop { epoch, gone: false }),
            Step::Leave(leader) => {
                (leader, AdminOp::Change { change: ConfChange::Leave, epoch: None })
            }
            Step::Transfer(leader, to) => (leader, AdminOp::Transfer(to)),
            Step::Change(leader, epoch, steps) => {
                let change = ConfChange::new(steps);
                (leader, AdminOp::Change { change, epoch: Some(epoch) })
            }
            Step::Done | Step::Wait(_) | Step::Blocked(_) => return,
        };
        let joins = matches!(order, AdminOp::Join);
        let asked = if joins { Asked::Join(group, node) } else { Asked::Step };
        self.order_at(node, group, order, asked);
    }

    pub(crate) fn order_at(&mut self, node: NodeId, group: GroupId, order: AdminOp, asked: Asked) {
        let place = self.plan.place_of(node.0 as usize - 1, group);
        self.order(place, group, order, asked);
    }

    fn order(&mut self, place: usize, group: GroupId, order: AdminOp, asked: Asked) {
        debug_assert!(shard_of(group, self.plan.shards_of(place)) == place / self.plan.nodes);
        self.operator.tickets += 1;
        let ticket = TICKET | self.operator.tickets;
        self.operator.asked.insert(ticket, asked);
        let at = self.client_delay();
        if !self.rng.one_in(32) {
            self.queue.push(at, Event::Order { node: place, ticket, group, order });
        }
    }

    /// Handles the reply to an admin request.
    pub(crate) fn told(&mut self, ticket: u64, outcome: Outcome) {
        let Some(asked) = self.operator.asked.remove(&ticket) else { return };
        let said = outcome.ok().and_then(|bytes| String::from_utf8(bytes.to_vec()).ok());
        let Some(text) = said else { return };
        match asked {
            Asked::Look(place) => {
                self.operator.heard.insert(place, text);
            }
            Asked::Join(group, node) => {
                if let Ok(began) = text.parse() {
                    self.operator.conductor.note_joined(group, node, Term(began));
                }
            }
            Asked::End(group, node) => {
                if let Some(left) = self.lives.ending.get_mut(&group) {
                    left.remove(&node);
                }
                self.lives.ending.retain(|_, left| !left.is_empty());
            }
            Asked::Life(number, node) => {
                if let (Some(coming), Ok(life)) = (self.lives.coming.get_mut(&number), text.parse())
                {
                    coming.lives.insert(node, GroupId(life));
                }
            }
            Asked::Make(number, node) => {
                if let Some(coming) = self.lives.coming.get_mut(&number) {
                    coming.made.insert(node);
                }
            }
            Asked::Step => {}
        }
    }
}
