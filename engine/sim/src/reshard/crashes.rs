//! Faults that hit the source or target of a handoff at a chosen protocol step.
//!
//! The summary counts each step and the crashes at it. `start`, `ack`, `throttle`, `release`,
//! `sweep`, `cancel` and `retire` are the source's; `offer`, `batch`, `catch-up`, `owned` and
//! `discard` are the target's. `catch-up` is a batch after the last existing key.

use engine::GroupId;

use super::ownership::Transition;
use super::{Count, ReshardEvent};
use crate::cluster::Cluster;
use crate::faults::{Fault, Step};
use crate::{NANOS_PER_MS, Nanos};

/// Each step, the count of its crashes, and the odds against a crash. Frequent steps have longer
/// odds, so that rare ones are hit too.
const STEPS: [(Count, Count, u64); 12] = [
    (Count::Start, Count::AtStart, 10),
    (Count::Offer, Count::AtOffer, 12),
    (Count::Batch, Count::AtBatch, 25),
    (Count::Ack, Count::AtAck, 60),
    (Count::CatchUp, Count::AtCatchUp, 50),
    (Count::Throttle, Count::AtThrottle, 6),
    (Count::Release, Count::AtRelease, 5),
    (Count::Owned, Count::AtOwned, 6),
    (Count::Sweep, Count::AtSweep, 12),
    (Count::Cancel, Count::AtCancel, 5),
    (Count::Discard, Count::AtDiscard, 5),
    (Count::Retire, Count::AtRetire, 3),
];

/// The odds against a fault between two parts of a staged write.
const PART_ODDS: u64 = 20;

#[derive(Default)]
pub(super) struct Crashes {
    /// The cluster gets until this time to make progress.
    next_at: Nanos,
}

impl Cluster {
    /// Handles what the shard at `place` was the first to apply in the turn that is ending.
    pub(crate) fn check_handoffs(&mut self, place: usize) {
        if self.plan.reshard.is_none() {
            return;
        }
        self.note_clocks();
        self.check_autopilot();
        let findings = self.reshard.ownership.borrow_mut().take_findings();
        self.reshard.counts.merge(&findings.counts);
        if let Some(group) = findings.staging.filter(|_| self.is_fault_due(PART_ODDS)) {
            let is_crash = self.inject_near(place, group, group);
            self.reshard.counts.add_if(is_crash, Count::AtPart);
        }
        for transition in findings.transitions {
            let Transition { group, step, ref detail, .. } = transition;
            self.trace.note(self.now, &[48, group.0, step as u64], || {
                format!(
                    "HANDOFF group {group} on node {}: {step:?} {detail}",
                    self.plan.name(place)
                )
            });
            self.reshard.counts.add(step);
            self.wake_clients();
            self.follow_transition(&transition);
            self.maybe_crash(place, &transition);
        }
        findings.violations.into_iter().for_each(|what| self.fail(what));
        self.check_locks(place);
        self.carry_node_messages();
    }

    fn maybe_crash(&mut self, place: usize, transition: &Transition) {
        let Some((_, count, odds)) = STEPS.iter().find(|(step, ..)| *step == transition.step)
        else {
            return;
        };
        if self.is_fault_due(*odds) {
            let Transition { group, peer, .. } = *transition;
            let is_crash = self.inject_near(place, group, peer.unwrap_or(group));
            self.reshard.counts.add_if(is_crash, *count);
        }
    }

    pub(super) fn is_fault_due(&mut self, odds: u64) -> bool {
        let is_calm = self.plan.faults.is_empty() || self.healed.is_some();
        !is_calm && self.now >= self.reshard.crashes.next_at && self.rng.one_in(odds)
    }

    /// Injects a fault into `group`, whose replica at `place` has just applied a step, or into its
    /// `peer` in that protocol. Returns whether a node crashes.
    pub(super) fn inject_near(&mut self, place: usize, group: GroupId, peer: GroupId) -> bool {
        self.reshard.crashes.next_at = self.now + self.rng.between(100, 2000) * NANOS_PER_MS;
        let node = place % self.plan.nodes;
        let (fault, victims) = match self.rng.below(12) {
            0..=2 => {
                // In this very turn, before or after its messages leave.
                let step =
                    [Step::BeforeSubmit, Step::BeforeSend, Step::AfterSend][self.rng.index(3)];
                self.nodes[place].crash_at = Some((step, 0));
                return true;
            }
            3 | 4 => (Fault::Kill, Vec::from_iter(self.leader_of(peer))),
            5 => (Fault::Kill, self.leader_of(peer).into_iter().chain([node]).collect()),
            6 => (Fault::Power, self.replicas_of(group)),
            7 => (Fault::Kill, self.replicas_of(peer)),
            8 => (Fault::Transfer, vec![node]),
            9 => (Fault::Isolate, vec![node]),
            // A follower misses the step.
            10 => (Fault::Isolate, vec![self.rng.index(self.plan.nodes)]),
            _ => (Fault::Pause, Vec::from_iter(self.leader_of(peer))),
        };
        let is_crash = matches!(fault, Fault::Kill | Fault::Power) && !victims.is_empty();
        let at = self.now + self.rng.below(2 * self.plan.write_nanos);
        for node in victims {
            self.schedule(at, ReshardEvent::Crash { fault, node });
        }
        is_crash
    }

    pub(super) fn crash(&mut self, fault: Fault, node: usize) {
        if self.healed.is_none() {
            self.inject(fault, node);
        }
    }
}
