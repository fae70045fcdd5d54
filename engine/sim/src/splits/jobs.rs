//! Runs the requests of a split or a recovery one after another.
//!
//! Like a call of `ClusterAdmin`, a *job* makes attempts until one succeeds. It plans each from the
//! current state of the nodes. A request may still take effect after its attempt has timed out.

use std::collections::VecDeque;

use engine::{GroupId, NodeId, NodeView, Op, Outcome};

use super::SplitEvent;
use super::host::Caller;
use crate::NANOS_PER_MS;
use crate::boot::{SharedNode, new_view};
use crate::cluster::Cluster;
use crate::queue::Event;

const TIMEOUT_MS: u64 = 700;
const RETRY_MS_MAX: u64 = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Query,
    Reserve,
    Invite,
    Propose,
    Seal,
    Export,
    Destroy,
    Create,
    Upload,
}

/// One request of an attempt.
pub(super) struct Step {
    kind: Kind,
    node: NodeId,
    request: (GroupId, Op),
}

#[derive(Default)]
pub(super) struct Job {
    /// The rest of the current attempt.
    steps: VecDeque<Step>,
    in_flight: Option<Kind>,
    /// Only the timer and the outcome with this number count.
    serial: u64,
}

pub(super) fn index_of(node: NodeId) -> usize {
    node.0 as usize - 1
}

impl Cluster {
    pub(super) fn job_step(
        &self,
        kind: Kind,
        node: NodeId,
        request: impl FnOnce(&NodeView) -> (GroupId, Op),
    ) -> Step {
        let running = self.splits.node(index_of(node)).map(|it| it.view());
        Step {
            kind,
            node,
            request: request(&running.unwrap_or_else(|| new_view(node, &self.plan))),
        }
    }

    /// Returns the voters that run and those that do not, if the former are a majority.
    pub(super) fn running_majority(&self, voters: &[NodeId]) -> Option<(Vec<NodeId>, Vec<NodeId>)> {
        let (present, absent): (Vec<_>, Vec<_>) =
            voters.iter().partition(|node| self.splits.node(index_of(**node)).is_some());
        (present.len() > absent.len()).then_some((present, absent))
    }

    pub(super) fn begin_job(&mut self, group: GroupId) {
        self.splits.jobs.insert(group, Job::default());
        self.continue_job(group, 0);
    }

    pub(super) fn continue_job(&mut self, group: GroupId, serial: u64) {
        let Some(job) = self.splits.jobs.get_mut(&group).filter(|it| it.serial == serial) else {
            return;
        };
        let (has_timed_out, mut steps) =
            (job.in_flight.take().is_some(), std::mem::take(&mut job.steps));
        if has_timed_out || steps.is_empty() {
            let is_split = self.splits.is_pending(group);
            let planned = if is_split { self.plan_split(group) } else { self.plan_recovery() };
            steps = planned.unwrap_or_default().into();
        }
        let Some(Step { kind, node, request }) = steps.pop_front() else {
            return self.pause_job(group, RETRY_MS_MAX);
        };
        self.trace.note(self.now, &[93, group.0, kind as u64, node.0], || {
            format!("JOB for group {group}: {kind:?} on node {node}")
        });
        let serial = serial + 1;
        self.splits.jobs.insert(group, Job { steps, in_flight: Some(kind), serial });
        let timeout = Event::Splits(SplitEvent::Continue { group, serial });
        self.queue.push(self.now + TIMEOUT_MS * NANOS_PER_MS, timeout);
        self.call(index_of(node), request, Caller::Job { group, serial });
    }

    fn pause_job(&mut self, group: GroupId, ms_max: u64) {
        let Some(job) = self.splits.jobs.get_mut(&group) else { return };
        job.serial += 1;
        let serial = job.serial;
        self.splits_within(ms_max, SplitEvent::Continue { group, serial });
    }

    pub(super) fn finish_step(&mut self, group: GroupId, serial: u64, outcome: Outcome) {
        let Some(job) = self.splits.jobs.get_mut(&group).filter(|it| it.serial == serial) else {
            return;
        };
        let (kind, mut steps) = (job.in_flight.take(), std::mem::take(&mut job.steps));
        match (kind, outcome) {
            (_, Err(_)) => steps.clear(),
            (Some(Kind::Query | Kind::Propose), Ok(reply)) => {
                let is_decided = self.receive_verdict(group, &reply);
                if is_decided {
                    steps.clear();
                }
            }
            _ if steps.is_empty() => self.advance_recovery(),
            _ => {}
        }
        let pause_ms = match steps.front().map(|step| step.kind) {
            Some(Kind::Propose) if self.orphan_split(group) => return self.pause_job(group, 1),
            Some(Kind::Propose) => self.disturb_reservation(group),
            Some(_) => 2,
            None => RETRY_MS_MAX,
        };
        self.splits.jobs.entry(group).and_modify(|job| job.steps = steps);
        self.pause_job(group, pause_ms);
    }

    /// Ends the job of a group that has committed an entry of its own. Returns whether it did.
    pub(super) fn finish_job(&mut self, group: GroupId) -> bool {
        let leader = self.leader_of(group).and_then(|node| self.replica_at(node, group));
        let serves = leader.is_some_and(|core| core.status().established);
        if serves {
            self.trace.note(self.now, &[94, group.0], || format!("JOB for group {group} ends"));
            self.splits.jobs.remove(&group);
            self.lifecycle.active.insert(group.number(), group);
        }
        serves
    }
}
