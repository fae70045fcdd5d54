//! The simulated operator. It polls all nodes, runs the real membership planner and submits its
//! steps. Replies can be delayed or lost, so it acts on stale state and repeats requests in flight.

use std::collections::{BTreeMap, BTreeSet};

use engine::placement::conductor::Conductor;
use engine::placement::goals::{Goal, Goals};
use engine::placement::plan::{Seen, Step};
use engine::{
    AdminOp, ConfChange, ConfStep, GroupId, GroupReport, Index, NodeId, Outcome, Term, shard_of,
};

use crate::NANOS_PER_MS;
use crate::cluster::Cluster;
use crate::plant::Plant;
use crate::queue::Event;

/// Set in the tickets of the operator.
const TICKET: u64 = 1 << 63;
/// The offset of a mistyped generation from the real one. No group is recreated that often.
const GENERATION_OFFSET: u64 = 1 << 20;
/// The voter counts from which membership changes draw.
const SIZES: [usize; 8] = [1, 2, 3, 3, 3, 3, 4, 5];

/// The purpose of an admin request, which determines how its reply is used.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// Lists the replicas of the shard at this place.
    Poll(usize),
    /// Creates an empty replica that joins a group.
    Join(GroupId, NodeId),
    /// Destroys a node's replica of a group.
    Destroy(GroupId, NodeId),
    /// Asks a node for the next generation of a group number.
    Generation(u64, NodeId),
    /// Creates a node's replica of a new group.
    Create(u64, NodeId),
    /// The reply is ignored, because the next poll shows the result.
    Step,
}

/// The operator's goals and its view of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    /// The members that were last requested for each group.
    pub(crate) goals: Goals,
    conductor: Conductor,
    purposes: BTreeMap<u64, Purpose>,
    /// The replies to the latest poll, by place.
    poll_replies: BTreeMap<usize, String>,
    tickets: u64,
}

impl Operator {
    pub(crate) fn remove_goal(&mut self, group: GroupId) {
        self.goals.remove(&group);
        self.conductor = Conductor::new(self.goals.clone());
    }
}

/// Whether a request is the operator's.
pub(crate) fn is_admin(ticket: u64) -> bool {
    ticket & TICKET != 0
}

impl Cluster {
    /// Requests random members for a group, or destroys or creates it. Does not wait for earlier
    /// changes to finish.
    pub(crate) fn change_members(&mut self) {
        let Some(pause_ms) = self.plan.member_change_ms.filter(|_| self.healed.is_none()) else {
            return;
        };
        let pause = self.rng.between(1, 2 * pause_ms) * NANOS_PER_MS;
        self.queue.push(self.now + pause, Event::ChangeMembers);
        let number = 1 + self.rng.below(self.plan.groups);
        let all = self.all_nodes();
        let size = SIZES[self.rng.index(SIZES.len())].min(all.len());
        let mut voters = BTreeSet::new();
        while voters.len() < size {
            voters.insert(NodeId(1 + self.rng.below(all.len() as u64)));
        }
        self.stats.wishes += 1;
        self.send_wrong_generation(number);
        match self.lifecycle.active.get(&number).copied().filter(|_| !self.rng.one_in(6)) {
            Some(group) => self.set_goal(group, voters),
            None => self.destroy_or_create(number, voters),
        }
    }

    /// Sends a request for a generation that never existed, as a typing error would.
    fn send_wrong_generation(&mut self, number: u64) {
        let Some(group) = self.lifecycle.active.get(&number).copied() else { return };
        let node = NodeId(1 + self.rng.below(self.plan.nodes as u64));
        let wrong = GroupId(group.0 + GENERATION_OFFSET * (GroupId::NUMBER_MAX + 1));
        let drop = AdminOp::Drop { epoch: Index(u64::MAX), gone: false };
        let op = if self.rng.one_in(2) { AdminOp::Join } else { drop };
        self.trace.note(self.now, &[17, wrong.0], || format!("MISTYPED {op:?} of {wrong}"));
        self.send_admin(node, wrong, op, Purpose::Step);
    }

    pub(crate) fn all_nodes(&self) -> BTreeSet<NodeId> {
        (1..=self.plan.nodes as u64).map(NodeId).collect()
    }

    /// Sets the goal that exactly these nodes are the voters of a group.
    pub(crate) fn set_goal(&mut self, group: GroupId, with: BTreeSet<NodeId>) {
        self.trace.note(self.now, &[11, group.0, with.len() as u64], || {
            format!("GOAL group {group} on {with:?}")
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
        let seen = self.take_reports();
        let operator = &mut self.operator;
        if operator.conductor.left() == 0 {
            // All goals are reached. Restart the planner, so that it notices a later deviation.
            operator.conductor = Conductor::new(operator.goals.clone());
        }
        for (group, step) in operator.conductor.round(&seen).steps {
            self.trace
                .note(self.now, &[12, group.0], || format!("OPERATOR group {group}: {step:?}"));
            self.submit_step(group, step);
        }
        self.advance_lifecycle();
        for place in self.used_places() {
            let shard = GroupId((place / self.plan.nodes) as u64);
            self.send_admin_to_shard(place, shard, AdminOp::Groups, Purpose::Poll(place));
        }
        let pause = self.rng.between(50, 300) * NANOS_PER_MS;
        self.queue.push(self.now + pause, Event::Operate);
    }

    /// Takes the poll's reports, by group. A node counts only if all its shards have replied.
    fn take_reports(&mut self) -> BTreeMap<GroupId, Seen> {
        let poll_replies = std::mem::take(&mut self.operator.poll_replies);
        let nodes = 0..self.plan.nodes;
        let answers =
            |node: &usize| self.plan.places(*node).all(|place| poll_replies.contains_key(&place));
        let up: Vec<usize> = nodes.filter(answers).collect();
        let reachable = up.iter().map(|node| self.nodes[*node].id()).collect();
        let blank = Seen { reachable, ..Seen::default() };
        let mut all: BTreeMap<GroupId, Seen> = BTreeMap::new();
        for place in up.into_iter().flat_map(|node| self.plan.places(node)) {
            for report in poll_replies[&place].lines().filter_map(GroupReport::parse) {
                let seen = all.entry(report.group).or_insert_with(|| blank.clone());
                seen.reports.insert(self.nodes[place].id(), report);
            }
        }
        all
    }

    /// Submits a step of the planner, as `flaredb admin` does.
    fn submit_step(&mut self, group: GroupId, step: Step) {
        if let (Step::Change(_, _, steps), Some(Plant::DropTooEarly)) = (&step, self.plant) {
            for step in steps.iter().filter(|step| matches!(step, ConfStep::Remove(_))) {
                let op = AdminOp::Drop { epoch: Index(u64::MAX), gone: false };
                self.send_admin(step.node(), group, op, Purpose::Step);
            }
        }
        let (node, op) = match step {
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
        let joins = matches!(op, AdminOp::Join);
        let purpose = if joins { Purpose::Join(group, node) } else { Purpose::Step };
        self.send_admin(node, group, op, purpose);
    }

    pub(crate) fn send_admin(
        &mut self,
        node: NodeId,
        group: GroupId,
        op: AdminOp,
        purpose: Purpose,
    ) {
        let place = self.plan.place_of(node.0 as usize - 1, group);
        self.send_admin_to_shard(place, group, op, purpose);
    }

    fn send_admin_to_shard(&mut self, place: usize, group: GroupId, op: AdminOp, purpose: Purpose) {
        debug_assert!(shard_of(group, self.plan.shards_of(place)) == place / self.plan.nodes);
        self.operator.tickets += 1;
        let ticket = TICKET | self.operator.tickets;
        self.operator.purposes.insert(ticket, purpose);
        let at = self.client_delay();
        if !self.rng.one_in(32) {
            self.queue.push(at, Event::AdminRequest { node: place, ticket, group, op });
        }
    }

    /// Handles the reply to an admin request.
    pub(crate) fn receive_admin_reply(&mut self, ticket: u64, outcome: Outcome) {
        let Some(purpose) = self.operator.purposes.remove(&ticket) else { return };
        let text = outcome.ok().and_then(|bytes| String::from_utf8(bytes.to_vec()).ok());
        let Some(text) = text else { return };
        match purpose {
            Purpose::Poll(place) => {
                self.operator.poll_replies.insert(place, text);
            }
            Purpose::Join(group, node) => {
                if let Ok(began) = text.parse() {
                    self.operator.conductor.note_joined(group, node, Term(began));
                }
            }
            Purpose::Destroy(group, node) => {
                if let Some(left) = self.lifecycle.destroying.get_mut(&group) {
                    left.remove(&node);
                }
                self.lifecycle.destroying.retain(|_, left| !left.is_empty());
            }
            Purpose::Generation(number, node) => {
                if let (Some(creation), Ok(id)) =
                    (self.lifecycle.creating.get_mut(&number), text.parse())
                {
                    creation.generations.insert(node, GroupId(id));
                }
            }
            Purpose::Create(number, node) => {
                if let Some(creation) = self.lifecycle.creating.get_mut(&number) {
                    creation.created.insert(node);
                }
            }
            Purpose::Step => {}
        }
    }
}
