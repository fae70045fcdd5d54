//! The `--autopilot` workload: every node runs the real autopilot, in place of the slot operator.
//!
//! During the faults, an operator changes the settings, and one node goes down for long. After
//! healing, its replicas must be replaced, it must be refilled when it returns, a deleted replica
//! must be rebuilt, and then the autopilot must stop. `checks` has the invariants.

mod checks;

use std::collections::{BTreeMap, BTreeSet};

use engine::internal::bare::RequestOptions;
use engine::{AdminOp, GroupId, Index, NodeId, Op, Outcome};
use flaredb::autopilot::{Autopilot, Record};

use super::host::Caller;
use super::{Count, ReshardEvent, STARTUP};
use crate::cluster::Cluster;
use crate::operator::Purpose;
use crate::oracle::CheckResult;
use crate::{NANOS_PER_MS, Nanos};

/// The invariants that `checks` adds.
pub(crate) const INVARIANTS: &[&str] = &[
    "Voters Kept: No group has fewer voters than at first, except by one while a replica is \
     rebuilt.",
    "Record Fenced: No write of the autopilot's record undoes an earlier one.",
    "Numbers Unique: No two splits take the same group number.",
    "Grace Period: A node is declared dead only after the grace period without a heartbeat.",
    "Dead Node Replaced: After healing, the node that stays down is removed from every group.",
    "Replicas Restored: At the end, every group has the configured number of replicas, all voters.",
    "Zones Spread: At the end, the replicas of a group are in different zones.",
    "Nodes Balanced: At the end, the nodes of a zone have about equally many replicas.",
    "Autopilot Settles: After healing, the record stops changing within a bounded number of moves.",
];

const SECOND: Nanos = 1000 * NANOS_PER_MS;
const GRACE: Nanos = 5 * SECOND;
/// The autopilot has settled when its record is unchanged for this long.
const QUIET: Nanos = 5 * SECOND;

/// What the run waits for after healing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The replicas of the node that is down are replaced.
    Outage,
    /// That node has returned, and the cluster settles.
    Refill,
    /// A replica or a data directory has been deleted, and the cluster settles again.
    Repair,
}

/// The state of the workload.
pub(super) struct Workload {
    has_zones: bool,
    /// The node that goes down for good, and when.
    outage: Option<(usize, Nanos)>,
    is_down: bool,
    stage: Stage,
    /// The moves for balance that have begun since healing.
    late_moves: usize,
    /// The latest record, its version, and when it was written or the stage began.
    record: Record,
    version: u64,
    changed_at: Nanos,
    /// The groups that have ever existed, and the numbers that splits have taken.
    groups: BTreeSet<GroupId>,
    numbers: BTreeSet<u64>,
    /// By node: when its last answered heartbeat was sent, and when its last long silence ended.
    heartbeats: BTreeMap<usize, (Nanos, Option<Nanos>)>,
}

impl Workload {
    pub(super) fn keeps_down(&self, node: usize) -> bool {
        self.is_down && self.outage.is_some_and(|(victim, _)| victim == node)
    }

    pub(super) fn zone(&self, node: usize) -> Option<String> {
        self.has_zones.then(|| format!("zone-{}", node % 3))
    }
}

impl Cluster {
    pub(crate) fn enable_autopilot(&mut self) {
        // A second of transactions takes longer to simulate.
        let (least, most) = if self.has_transactions() { (14, 20) } else { (20, 30) };
        self.plan.faults_for = STARTUP + self.rng.between(least, most) * SECOND;
        self.plan.pause_ms = self.plan.pause_ms.max(2500);
        let outage = (self.rng.index(self.plan.nodes), self.rng.between(8, 20) * SECOND);
        self.reshard.autopilot = Some(Workload {
            has_zones: self.rng.one_in(2),
            outage: (self.plan.nodes > 3 && !self.plan.faults.is_empty()).then_some(outage),
            is_down: false,
            stage: Stage::Outage,
            late_moves: 0,
            record: Record::default(),
            version: 0,
            changed_at: 0,
            groups: self.groups().into_iter().collect(),
            numbers: BTreeSet::new(),
            heartbeats: BTreeMap::new(),
        });
    }

    fn workload(&mut self) -> &mut Workload {
        self.reshard.autopilot.as_mut().unwrap_or_else(|| unreachable!("the autopilot is off"))
    }

    pub(super) fn poll_autopilot(&mut self, node: usize, process: u64) {
        if self.quiet || !self.runs(node, process) {
            return;
        }
        let (next, paused_until) =
            (ReshardEvent::PollAutopilot { node, process }, self.nodes[node].paused_until);
        if paused_until > self.now {
            return self.schedule(paused_until, next);
        }
        let now_ms = self.nodes[node].clock(self.now) / NANOS_PER_MS;
        let Some(context) = self.reshard.context_mut(node) else { return };
        let requests = context.autopilot.poll(&context.server, &context.view, now_ms);
        let pause = context.autopilot.pause_ms(now_ms) * NANOS_PER_MS;
        self.schedule(self.now + pause, next);
        for (ticket, group, op) in requests {
            self.trace.note(self.now, &[90, node as u64, ticket, group.0], || match &op {
                Op::Read(_) => format!("node {} autopilot {ticket}: read group {group}", node + 1),
                op => format!("node {} autopilot {ticket}: group {group} {op:?}", node + 1),
            });
            let has_report = Autopilot::is_report(NodeId(node as u64 + 1), &op);
            let reported_at = has_report.then_some(self.now);
            // A write or a step may take effect long after it was planned.
            let is_read = matches!(&op, Op::Read(_)) || op == Op::Admin(AdminOp::Groups.into());
            let is_late = !is_read && self.is_fault_due(6);
            let at = if is_late { self.within_ms(2000) } else { self.now };
            let caller = Caller::Autopilot { node, ticket, reported_at };
            let options = RequestOptions::default().forward(true);
            let submission = self.reshard.submission(group, op, options, caller);
            let place = self.plan.place_of(node, group);
            self.schedule(at, ReshardEvent::Submit { place, process, submission });
        }
    }

    pub(super) fn autopilot_outcome(
        &mut self,
        node: usize,
        ticket: u64,
        reported_at: Option<Nanos>,
        outcome: Outcome,
    ) {
        if let Some(at) = reported_at.filter(|_| outcome.is_ok()) {
            let now = self.now;
            let (last, silence) = self.workload().heartbeats.entry(node).or_default();
            if checks::is_long_silence(at - *last) {
                *silence = Some(now);
            }
            *last = at;
        }
        if let Some(context) = self.reshard.context_mut(node) {
            context.autopilot.outcome(ticket, outcome);
        }
    }

    /// Starts the outage when it is due, and returns the operator's next `FLARE.ADMIN` command.
    pub(super) fn next_autopilot_command(&mut self) -> Option<String> {
        let (now, is_healed) = (self.now, self.healed.is_some());
        let workload = self.workload();
        let is_due = |(_, at): &(usize, Nanos)| *at <= now && workload.version > 0 && !is_healed;
        if let Some((node, _)) = workload.outage.filter(is_due).filter(|_| !workload.is_down) {
            workload.is_down = true;
            self.trace.note(now, &[91, node as u64], || format!("OUTAGE of node {}", node + 1));
            self.kill(node, true);
        }
        let (version, mut record) = (self.workload().version, self.workload().record.clone());
        if is_healed && record.enabled {
            return None;
        }
        let policy = &mut record.policy;
        if version == 0 {
            (policy.grace_ms, policy.cooldown_ms) = (GRACE / NANOS_PER_MS, 1000);
            (policy.split_bytes, policy.split_ops) = (0, 1 << 40);
        }
        // Marks this write. No group is that hot.
        policy.split_ops += 1;
        match if version == 0 { 0 } else { self.rng.below(24) } {
            0 | 1 => (policy.min_groups, policy.merge_bytes) = (self.rng.between(4, 6), 1),
            2 | 3 => (policy.min_groups, policy.merge_bytes) = (self.rng.between(1, 3), 1 << 30),
            4 if self.rng.one_in(2) => record.holds += 1,
            _ => {}
        }
        record.enabled = is_healed || !self.rng.one_in(16);
        Some(format!("AUTOPILOT SET {version} {}", record.encode()))
    }

    /// Sometimes isolates the target of a change that has just been recorded, or the coordinator.
    fn disturb_change(&mut self, target: u64) {
        if !self.is_fault_due(3) {
            return;
        }
        let coordinator = self.leader_of(GroupId(1)).filter(|_| self.rng.one_in(3));
        let (node, lasts) = (coordinator.unwrap_or(target as usize - 1), self.rng.between(3, 7));
        self.disturb_network(crate::Fault::Isolate, node, node, lasts * SECOND);
    }

    /// Moves on to the next stage once the current one has ended. Succeeds after the last.
    pub(super) fn advance_autopilot(&mut self) -> CheckResult {
        let Some(workload) = &self.reshard.autopilot else { return Ok(()) };
        let (stage, now) = (workload.stage, self.now);
        let victim = workload.outage.map(|(node, _)| node).filter(|_| workload.is_down);
        match (stage, victim) {
            (Stage::Outage, Some(node)) => {
                // A voter that is being rebuilt, together with this node, can be a majority.
                let is_late = self.healed.is_some_and(|at| now > at + 30 * SECOND);
                if !(is_late && self.groups().iter().any(|g| self.leader_of(*g).is_none())) {
                    self.is_replaced(node)?;
                    self.reshard.counts.add(Count::NodesReplaced);
                }
                self.queue.push(now, crate::queue::Event::Start { node });
            }
            (Stage::Outage, None) => {}
            (Stage::Refill, _) if self.repair.is_enabled() => {
                self.is_autopilot_settled()?;
                self.empty_after_healing()?;
            }
            (Stage::Refill, _) => {
                self.is_autopilot_settled()?;
                self.delete_replica();
            }
            (Stage::Repair, _) => return self.is_autopilot_settled(),
        }
        let workload = self.workload();
        workload.stage = if stage == Stage::Outage { Stage::Refill } else { Stage::Repair };
        (workload.is_down, workload.changed_at) = (false, now);
        Err("Autopilot Settles: a stage has just begun".to_owned())
    }

    /// Deletes a follower's replica of an idle group, without removing it from the group, and
    /// creates one on a node that is not a member.
    fn delete_replica(&mut self) {
        let groups = self.groups();
        let group = groups[self.rng.index(groups.len())];
        let (leader, replicas) = (self.leader_of(group), self.replicas_of(group));
        let last = |node: &usize| self.replica_at(*node, group).map(|raft| raft.status().last);
        let is_idle = replicas.iter().all(|node| last(node) == last(&replicas[0]));
        if let Some(node) = replicas.iter().find(|node| is_idle && Some(**node) != leader) {
            let op = AdminOp::Drop { epoch: Index(u64::MAX), gone: false };
            self.send_admin(NodeId(*node as u64 + 1), group, op, Purpose::Step);
        }
        if let Some(node) = (0..self.plan.nodes).find(|node| !replicas.contains(node)) {
            self.send_admin(NodeId(node as u64 + 1), group, AdminOp::Join, Purpose::Step);
        }
    }
}
