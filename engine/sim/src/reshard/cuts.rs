//! Takes consistent cuts during the resharding workload, and checks each of them.
//!
//! Commands are numbered in the order in which their first replica applies them. A valid cut is a
//! prefix of that order, and includes all that was applied when it was requested. It may lack the
//! commands that only followers have applied, because the leader's disk is full or slow. These have
//! not been acknowledged.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{Cut, GroupId, Index, LogId, Op, Outcome};

use super::host::Caller;
use super::{Count, Reshard, ReshardEvent};
use crate::Nanos;
use crate::cluster::Cluster;
use crate::cut_requests::{PAUSE, PIN, PROBE, RESUME, encode, release_of_cut, words};
use crate::plant::Plant;

/// The invariants of cuts.
pub(crate) const INVARIANTS: &[&str] = &[
    "Cut Instant: A cut is a prefix of the order in which commands were first applied, and \
     includes all that leaders had applied when it was requested.",
    "Cut Settled: A cut shows no slots in transit.",
];

/// The longest pause between two cuts.
const INTERVAL_MS: u64 = 400;
/// The longest delay of a coordinator's request.
const DELAY_MS: u64 = 20;

/// An applied command.
struct Applied {
    index: Index,
    /// Its position in the order of all groups, from 1.
    number: u64,
    is_settled: bool,
}

/// The commands of all groups.
#[derive(Default)]
pub(super) struct CutCheck {
    enabled: bool,
    plant: Option<Plant>,
    logs: BTreeMap<GroupId, Vec<Applied>>,
    applied: u64,
}

impl CutCheck {
    pub(super) fn enable(&mut self) {
        self.enabled = true;
    }

    /// The first replica has applied a command.
    pub(super) fn note(&mut self, group: GroupId, index: Index, is_settled: bool) {
        self.applied += 1;
        self.logs.entry(group).or_default().push(Applied {
            index,
            number: self.applied,
            is_settled,
        });
    }

    pub(super) fn accepts_unsettled(&self) -> bool {
        self.plant == Some(Plant::UnsettledCutAccepted)
    }

    /// `requested` is the number of commands that were applied when the cut was requested. Returns
    /// the length of the prefix. `stalled` tells whether a group's leader is still at a position.
    fn check(
        &self,
        cut: &Cut,
        requested: u64,
        stalled: impl Fn(GroupId, LogId) -> bool,
    ) -> Result<u64, String> {
        let (mut last_inside, mut first_outside) = (requested, (u64::MAX, GroupId(0)));
        for at in cut.groups() {
            let log = self.logs.get(&at.group).map_or(&[][..], Vec::as_slice);
            let (inside, outside) = log.split_at(log.partition_point(|c| c.index <= at.last.index));
            if inside.last().is_some_and(|command| !command.is_settled) {
                return Err(format!("Cut Settled: group {} has slots in transit", at.group));
            }
            last_inside = last_inside.max(inside.last().map_or(0, |command| command.number));
            if let Some(command) = outside.first().filter(|_| !stalled(at.group, at.last)) {
                first_outside = first_outside.min((command.number, at.group));
            }
        }
        let (number, group) = first_outside;
        if number <= last_inside {
            return Err(format!(
                "Cut Instant: the cut lacks command {number} of group {group}, but is as late as \
                 command {last_inside}"
            ));
        }
        Ok(last_inside)
    }

    /// Applies the planted bug to a request.
    fn tamper(&self, request: &[u8]) -> Bytes {
        let mut words = words(request);
        match (self.plant, words[1]) {
            (Some(Plant::CutWithoutPause), PAUSE) => words[1] = PIN,
            (Some(Plant::ExpiredPauseAccepted), PAUSE) => words[3] = 0,
            (Some(Plant::CutWithoutPause | Plant::ExpiredPauseAccepted), RESUME) => {
                words[1] = PROBE;
            }
            _ => {}
        }
        encode(&words)
    }
}

impl Reshard {
    pub(crate) fn enable_cuts(&mut self, plant: Option<Plant>) {
        let cuts = &mut self.ownership.borrow_mut().cuts;
        (cuts.enabled, cuts.plant) = (true, plant);
    }
}

impl Cluster {
    pub(super) fn schedule_cut(&mut self) {
        if self.reshard.ownership.borrow().cuts.enabled && self.has_traffic() {
            let at = self.within_ms(INTERVAL_MS);
            self.schedule(at, ReshardEvent::TakeCut);
        }
    }

    pub(super) fn take_cut(&mut self) {
        self.schedule_cut();
        let node = self.rng.index(self.plan.nodes);
        if self.reshard.context(node).is_some() {
            let (address, request) = Cut::request(self.rng.between(0, 2));
            let requested = self.reshard.ownership.borrow().cuts.applied;
            let caller = Caller::Cut { node, requested, started: self.now };
            self.forward_from(node, address, Op::Read(request), caller);
        }
    }

    /// Spreads the requests of a round over time, so that commands commit between them.
    pub(super) fn delay_cut_request(
        &mut self,
        place: usize,
        ticket: u64,
        group: GroupId,
        request: &[u8],
    ) {
        let request = self.reshard.ownership.borrow().cuts.tamper(request);
        let node = place % self.plan.nodes;
        let Some(process) = self.reshard.context(node).map(|context| context.process) else {
            return;
        };
        let at = self.within_ms(DELAY_MS);
        self.schedule(at, ReshardEvent::SendCutRequest { place, process, ticket, group, request });
    }

    /// Whether the leader that has reported a position has applied nothing since.
    fn has_stalled_leader(&self, group: GroupId, last: LogId) -> bool {
        let leader = self.leader_of(group).and_then(|node| self.replica_at(node, group));
        leader.is_some_and(|raft| raft.term() == last.term && raft.status().applied == last.index)
    }

    pub(super) fn cut_taken(
        &mut self,
        node: usize,
        requested: u64,
        started: Nanos,
        outcome: Outcome,
    ) {
        let Some((cut, reply)) = outcome.ok().and_then(|r| Some((Cut::parse(&r).ok()?, r))) else {
            return self.reshard.counts.add(Count::FailedCuts);
        };
        self.reshard.counts.add(Count::Cuts);
        let stalled = |group, last| self.has_stalled_leader(group, last);
        let checked = self.reshard.ownership.borrow().cuts.check(&cut, requested, stalled);
        match checked {
            Ok(position) if self.has_transactions() => self.keep_cut(&cut, started, position),
            Ok(_) => {}
            Err(what) => return self.fail(what),
        }
        if self.reshard.context(node).is_some() {
            let (address, release) = release_of_cut(&reply);
            self.forward_from(node, address, release, Caller::Operator);
        }
    }
}
