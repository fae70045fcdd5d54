//! The operator that splits, merges and moves slots, and cancels handoffs.
//!
//! It does not wait for its requests, so jobs overlap and conflict. The membership operator creates
//! the groups that it asks for, and the nodes destroy the retired ones by themselves.

use std::collections::BTreeSet;

use engine::{GroupId, NodeId, Op};
use flaredb::kv::handoff::{Control, Ownership};
use flaredb::slots::{SLOTS, SlotRange, SlotSet};

use super::connection::{Peer, Replies, words};
use super::host::Caller;
use super::model::ok;
use super::ownership::Transition;
use super::{Count, ReshardEvent};
use crate::cluster::Cluster;

const GROUPS_MAX: usize = 5;

/// A job: the source, the slots and the target.
type Job = (GroupId, SlotRange, GroupId);

#[derive(Default)]
pub(super) struct SlotOperator {
    /// The job that reverses the last handoff.
    reverse: Option<Job>,
    /// The last group that has retired. It may be destroyed at any time.
    retired: Option<GroupId>,
    /// The highest group number used.
    last_number: u64,
    awaits_reply: bool,
}

impl SlotOperator {
    pub(super) fn last_moved(&self) -> SlotSet {
        self.reverse.iter().map(|(_, range, _)| *range).collect()
    }
}

impl Cluster {
    pub(super) fn follow_transition(&mut self, transition: &Transition) {
        let Transition { group, step, peer, ref slots, .. } = *transition;
        match (step, peer, slots.ranges().first()) {
            (Count::Owned, Some(from), Some(range)) => {
                self.reshard.operator.reverse = Some((group, *range, from));
                if self.reshard.autopilot.is_none() && self.rng.one_in(4) {
                    // Early enough to meet the sweep.
                    let at = self.now + self.rng.below(8 * self.commit_time());
                    self.schedule(at, ReshardEvent::MoveBack);
                }
            }
            (Count::Start, ..) if self.reshard.autopilot.is_some() && self.is_fault_due(4) => {
                self.reshard.counts.add(Count::Cancels);
                self.control(group, &Control::Cancel, &format!("CANCEL {}", group.0));
            }
            (Count::Retire, ..) if self.lifecycle.has(group) => {
                self.lifecycle.active.remove(&group.number());
                self.lifecycle.destroyed += 1;
                self.operator.remove_goal(group);
                self.reshard.operator.retired = Some(group);
            }
            _ => {}
        }
    }

    fn groups_where(&self, fits: impl Fn(&Ownership) -> bool) -> Vec<GroupId> {
        let check = self.reshard.ownership.borrow();
        let groups =
            check.groups().filter(|(id, ownership)| self.lifecycle.has(*id) && fits(ownership));
        groups.map(|(id, _)| id).collect()
    }

    fn choose_from<T: Copy>(&mut self, all: &[T]) -> Option<T> {
        all.get(self.rng.index(all.len())).copied()
    }

    /// Changes the autopilot's settings through any node, until it is on after healing.
    fn operate_autopilot(&mut self) {
        // The autopilot alone starts too few handoffs to meet many transactions.
        if self.has_transactions() && self.healed.is_none() && self.rng.one_in(2) {
            self.start_job(&[]);
        }
        let command = self.next_autopilot_command();
        // A command in flight may still turn it off.
        if command.is_some() || self.healed.is_none() || self.reshard.operator.awaits_reply {
            let at = self.within_ms(self.reshard_plan().operator_ms);
            self.schedule(at, ReshardEvent::Send(Peer::Operator));
        }
        let Some(command) = command.filter(|_| !self.reshard.operator.awaits_reply) else { return };
        let node = self.rng.index(self.plan.nodes);
        self.send_admin_command(node, &command);
    }

    pub(super) fn operate_slots(&mut self) {
        if self.reshard.autopilot.is_some() {
            return self.operate_autopilot();
        }
        if self.healed.is_some() {
            return;
        }
        let at = self.within_ms(self.reshard_plan().operator_ms);
        self.schedule(at, ReshardEvent::Send(Peer::Operator));
        let empty = self.groups_where(|group| group.partitions.is_empty() && !group.retiring);
        if empty.is_empty()
            && self.lifecycle.creating.is_empty()
            && self.groups().len() < GROUPS_MAX
        {
            self.create_group();
        }
        if self.reshard_plan().moves_replicas && self.rng.one_in(8) {
            let (groups, voters) = (self.groups(), self.any_voters());
            self.stats.wishes += 1;
            self.choose_from(&groups)
                .into_iter()
                .for_each(|group| self.set_goal(group, voters.clone()));
        }
        let busy = self.groups_where(|group| group.outgoing.is_some());
        match self.choose_from(&busy) {
            Some(group) if self.rng.one_in(5) => {
                self.reshard.counts.add(Count::Cancels);
                self.control(group, &Control::Cancel, &format!("CANCEL {}", group.0));
            }
            Some(_) if self.rng.one_in(2) => {}
            _ => self.start_job(&empty),
        }
    }

    fn any_voters(&mut self) -> BTreeSet<NodeId> {
        let (size, mut voters) = ([1, 2, 3, 3, 3, 3, 3, 3][self.rng.index(8)], BTreeSet::new());
        // A smaller group does not survive the loss of a disk.
        while voters.len() < if self.repair.is_enabled() { 3 } else { size } {
            voters.insert(NodeId(self.rng.between(1, self.plan.nodes as u64)));
        }
        voters
    }

    /// Creates a group with a new number, or the next generation of a destroyed one.
    fn create_group(&mut self) {
        let is_running = self.nodes.iter().all(|n| n.host.is_some() || !self.plan.uses(n));
        let is_reusable = |group: &GroupId| {
            group.number() > self.plan.groups
                && !self.lifecycle.active.contains_key(&group.number())
                && is_running
                && self.replicas_of(*group).is_empty()
        };
        let reused = self.reshard.operator.retired.filter(is_reusable).map(GroupId::number);
        let last_number = &mut self.reshard.operator.last_number;
        let number = reused.unwrap_or(self.plan.groups.max(*last_number) + 1);
        *last_number = number.max(*last_number);
        let voters = self.any_voters();
        self.destroy_or_create(number, voters);
    }

    /// A slot of an object in use, or its neighbour.
    fn any_boundary(&mut self) -> u16 {
        let history = &self.reshard.history;
        let mut slots = self.reshard.transactions.active_slots();
        slots.extend(self.reshard.collections.active_slots());
        slots.extend(history.active.iter().map(|object| history.objects[*object].slot));
        let slot = slots[self.rng.index(slots.len())];
        (slot + self.rng.below(3) as u16).saturating_sub(1).min(SLOTS - 1)
    }

    fn start_job(&mut self, empty: &[GroupId]) {
        let owners = self.groups_where(|group| !group.partitions.is_empty());
        let Some(from) = self.choose_from(&owners) else { return };
        let mut targets = self.groups();
        targets.extend(self.reshard.operator.retired.filter(|_| self.rng.one_in(4)));
        targets.retain(|group| *group != from);
        let Some(to) = self.choose_from(&targets) else { return };
        let (one, other) = (self.any_boundary(), self.any_boundary());
        let upper = SlotRange { first: one, last: SLOTS - 1 };
        let middle = SlotRange { first: one.min(other), last: one.max(other) };
        // Group 1 holds the autopilot's record.
        let may_merge = owners.len() > 1 && (self.reshard.autopilot.is_none() || from.0 != 1);
        let (kind, job) =
            match (self.rng.below(8), self.choose_from(empty), self.reshard.operator.reverse) {
                (0 | 1, Some(empty), _) => (Count::Splits, (from, upper, empty)),
                (2 | 3, _, Some(reverse)) => (Count::MovesBack, reverse),
                (4, ..) if may_merge => (Count::Merges, (from, SlotRange::ALL, to)),
                _ => (Count::Moves, (from, middle, to)),
            };
        let batch_bytes = [64, 64, 128, 128, 256, 600, 4000][self.rng.index(7)];
        self.request_job(kind, job, batch_bytes);
    }

    pub(super) fn move_back(&mut self) {
        if let (Some(job), None) = (self.reshard.operator.reverse, self.healed) {
            self.request_job(Count::MovesBack, job, 4000);
        }
    }

    fn request_job(&mut self, kind: Count, (from, range, to): Job, batch_bytes: u32) {
        self.reshard.counts.add(kind);
        let retire = kind == Count::Merges;
        let (first, last, suffix) = (range.first, range.last, if retire { " RETIRE" } else { "" });
        let command = format!("HANDOFF {} {first} {last} {}{suffix}", from.0, to.0);
        self.control(from, &Control::Start { to, range, retire, batch_bytes }, &command);
    }

    /// Sends a command through any node: as `control`, which sets the batch size, or over RESP.
    fn control(&mut self, group: GroupId, control: &Control, command: &str) {
        let node = self.rng.index(self.plan.nodes);
        self.trace.note(self.now, &[49, group.0, node as u64], || {
            format!("OPERATOR through node {}, group {group}: {control:?}", node + 1)
        });
        if self.reshard.operator.awaits_reply || !self.rng.one_in(5) {
            // Version 9 has one handoff per partition.
            let entry = control.encode();
            self.forward_from(node, group, Op::Write(entry), Caller::Operator);
        } else {
            self.send_admin_command(node, command);
        }
    }

    fn send_admin_command(&mut self, node: usize, command: &str) {
        if let Some(connection) = self.connect(Peer::Operator, node) {
            self.reshard.operator.awaits_reply = true;
            self.send_pipeline(connection, &[vec![words(&format!("FLARE.ADMIN {command}"))]]);
        }
    }

    pub(super) fn operator_answered(&mut self, replies: &Replies) {
        self.reshard.operator.awaits_reply = false;
        let is_accepted = replies.first().is_some_and(|(_, reply)| *reply == ok());
        self.reshard.counts.add_if(is_accepted, Count::AdminCommands);
    }
}
