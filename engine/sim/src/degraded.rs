//! Health checks, relayed connections, and faults that last.
//!
//! A run without another workload has one lasting fault, and is checked while the fault is there.
//! The other runs add the health checks and relays to their usual faults.

mod node_table;

use std::collections::BTreeMap;
use std::time::Duration;

use engine::Outcome;
use raft_core::{GroupId, Term};

use crate::cluster::Cluster;
use crate::faults::Plan;
use crate::node::Host;
use crate::plant::Plant;
use crate::queue::Event;
use crate::rng::Rng;
use crate::{NANOS_PER_MS, Nanos, Scenario};

/// The invariants of lasting faults.
pub(crate) const INVARIANTS: &[&str] = &[
    "Reachable Leaders Serve: From 10 s after a lasting fault, a healthy node completes writes to \
     each group whose leader is at most two hops away. A group has a leader if a voter is that \
     close to a quorum.",
    "Impaired Nodes Do Not Lead: By then, a node with a slow disk or packet loss leads no group.",
    "Stable Leaders: Leaders then stay in place. Equally slow disks move none at all.",
    "Node Tables Agree: Healthy nodes with a working link have equal node tables 2 s after a \
     change. At the end, all nodes do.",
];

const SECOND: Nanos = 1000 * NANOS_PER_MS;
/// By then the first elections and transfers are over.
const FAULT_AT: Nanos = 8 * SECOND;
const SETTLED_AT: Nanos = FAULT_AT + 10 * SECOND;
const HEALED_AT: Nanos = SETTLED_AT + 9 * SECOND;
/// The interval between rounds of probes, and the time in which each must complete.
const ROUND: Nanos = 2 * SECOND;
/// The elections per group that leader balancing may still cause after [`SETTLED_AT`].
const LATE_ELECTIONS_MAX: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastingFault {
    CutLinks,
    SlowDisk(usize),
    HungDisk(usize),
    PacketLoss(usize),
    AllDisksSlow,
}

impl LastingFault {
    fn impaired_node(self) -> Option<usize> {
        match self {
            Self::CutLinks | Self::AllDisksSlow => None,
            Self::SlowDisk(node) | Self::HungDisk(node) | Self::PacketLoss(node) => Some(node),
        }
    }
}

/// A write that one node sends to one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Probe {
    pub(crate) node: usize,
    pub(crate) group: GroupId,
}

/// The state of the scenario.
#[derive(Debug)]
pub(crate) struct Degraded {
    plant: Option<Plant>,
    fault: Option<LastingFault>,
    /// The probes of this round that have not succeeded, each with its state.
    unserved: BTreeMap<Probe, String>,
    /// The term of each group at the first round.
    terms: BTreeMap<GroupId, Term>,
}

impl Degraded {
    /// Returns `None` unless the scenario has health checks.
    pub(crate) fn new(scenario: Scenario, plan: &mut Plan, rng: &mut Rng) -> Option<Self> {
        use LastingFault::{AllDisksSlow, CutLinks, HungDisk, PacketLoss, SlowDisk};

        if !scenario.degraded {
            return None;
        }
        let has_others = scenario.repair || scenario.cores || scenario.stalls;
        let is_plain = !plan.has_forwarding() && !has_others && !scenario.options.beyond;
        let fault = is_plain.then(|| {
            (plan.nodes, plan.replicas) = [(3, 3), (3, 3), (4, 3), (5, 3), (5, 5)][rng.index(5)];
            (plan.shards, plan.groups) = (plan.shards.min(2), rng.between(2, 8));
            (plan.faults, plan.faults_for) = (Vec::new(), HEALED_AT);
            (plan.member_change_ms, plan.new_disk, plan.write_nanos) =
                (None, false, 4 * NANOS_PER_MS);
            plan.add_messaging(None, rng);
            plan.use_default_limits();
            // The probes do the checking, so the other clients can be few.
            (plan.clients, plan.think_ms, plan.recovery_ms) = (2, 300, 5000);
            let node = rng.index(plan.nodes);
            let others = [SlowDisk(node), HungDisk(node), PacketLoss(node), AllDisksSlow];
            others.get(rng.index(10)).copied().unwrap_or(CutLinks)
        });
        let (unserved, terms) = Default::default();
        Some(Self { plant: scenario.plant(), fault, unserved, terms })
    }
}

impl Cluster {
    pub(crate) fn has_lasting_fault(&self) -> bool {
        self.lasting_fault().is_some()
    }

    fn lasting_fault(&self) -> Option<LastingFault> {
        self.degraded.as_ref()?.fault
    }

    pub(crate) fn start_degraded(&mut self) {
        if self.has_lasting_fault() {
            self.queue.push(FAULT_AT, Event::LastingFault);
            // With the smallest WAL batches, slow disks write 20 KB a second and build up queues.
            let is_slow = self.lasting_fault() == Some(LastingFault::AllDisksSlow);
            let round = if is_slow { 2 * ROUND } else { ROUND };
            for at in (SETTLED_AT..HEALED_AT).step_by(round as usize) {
                self.queue.push(at, Event::ProbeRound);
            }
        }
    }

    /// Does what the real host does for the shard's monitor in each turn.
    pub(crate) fn watch_health(&mut self, host: &mut Host, clock: Nanos) {
        let Some(Degraded { plant, .. }) = self.degraded else { return };
        let (now, durable) =
            (Duration::from_nanos(clock), host.log.log.borrow().writer().durable());
        host.shard.monitor().disk().durable(durable.0, now);
        if !host.shard.monitor().is_due(now) {
            return;
        }
        if host.writes.is_empty() {
            host.shard.monitor().disk().cancel();
        }
        let mut segments = host.links.segments(&self.network);
        segments.retain(|_, _| plant != Some(Plant::LossNotMeasured));
        let reports = host
            .with_shard(|shard, io| shard.check_health(now, |id| segments.get(&id).copied(), io));
        for (id, mut report) in reports {
            let is_planted = plant == Some(Plant::RelayBitmapShifted);
            if let Some(bitmap) = report.last_chunk_mut().filter(|_| is_planted) {
                *bitmap = (u64::from_le_bytes(*bitmap) >> 1).to_le_bytes();
            }
            host.links.push_report(id, report);
        }
        if plant != Some(Plant::NoRelays) {
            let closed = host.links.check_paths(host.shard.monitor(), clock, &mut self.wire());
            closed.into_iter().for_each(|peer| host.link_down(peer));
        }
    }

    pub(crate) fn begin_lasting_fault(&mut self) {
        let Some(fault) = self.lasting_fault() else { return };
        self.trace.note(self.now, &[41], || format!("FAULT {fault:?}, until the end"));
        let (nodes, share) = (self.plan.nodes, self.rng.between(150, 600));
        for (a, b) in (0..nodes).flat_map(|a| (0..a).map(move |b| (a, b))) {
            if fault == LastingFault::CutLinks && self.rng.per_mille(share) {
                self.trace.note(self.now, &[42], || format!("link {}-{} is cut", a + 1, b + 1));
                let directions = self.rng.between(1, 3);
                self.network.link(a, b).cut = directions & 1 != 0;
                self.network.link(b, a).cut = directions & 2 != 0;
            } else if [a, b].map(LastingFault::PacketLoss).contains(&fault) {
                self.network.link(a, b).loss = 200;
                self.network.link(b, a).loss = 200;
            }
        }
        for shard in &mut self.nodes {
            if [LastingFault::SlowDisk(shard.node), LastingFault::AllDisksSlow].contains(&fault) {
                shard.disk_slowness = 25;
            }
        }
        if fault == LastingFault::AllDisksSlow {
            self.groups().into_iter().for_each(|group| self.check_stable(group, 0));
        }
        self.change_node_table();
    }

    /// Returns when the disk of a shard completes its writes, if it hangs now.
    pub(crate) fn disk_hangs_until(&self, place: usize) -> Option<Nanos> {
        let hangs = self.lasting_fault() == Some(LastingFault::HungDisk(self.nodes[place].node));
        (hangs && (FAULT_AT..HEALED_AT).contains(&self.now)).then_some(HEALED_AT)
    }

    /// Checks the last round of probes and the leaders, and starts the next round.
    pub(crate) fn probe_round(&mut self) {
        let Some(Degraded { fault: Some(fault), unserved, .. }) = &mut self.degraded else {
            return;
        };
        let (fault, unserved) = (*fault, std::mem::take(unserved));
        for (Probe { node, group }, state) in unserved {
            // The leader may have moved out of reach since.
            if self.must_serve(node, group) {
                let node = node + 1;
                self.fail(format!("Reachable Leaders Serve: node {node}, group {group}: {state}"));
            }
        }
        if self.now + ROUND >= HEALED_AT {
            // Slower clients might send some group no request after the fault ends.
            self.plan.think_ms = 40;
        }
        self.require(self.check_node_tables());
        self.change_node_table();
        let impaired = fault.impaired_node();
        for group in self.groups() {
            let is_uniform = fault == LastingFault::AllDisksSlow;
            self.check_stable(group, if is_uniform { 0 } else { LATE_ELECTIONS_MAX });
            if self.leader_of(group).is_some_and(|node| Some(node) == impaired) {
                self.fail(format!("Impaired Nodes Do Not Lead: group {group} with {fault:?}"));
            }
            let is_probed = |node: &usize| Some(*node) != impaired && self.must_serve(*node, group);
            for node in Vec::from_iter((0..self.plan.nodes).filter(is_probed)) {
                self.note_probe(Probe { node, group }, Some("no reply".to_owned()));
                self.send_probe(Probe { node, group });
            }
        }
    }

    pub(crate) fn finish_probe(&mut self, probe: Probe, outcome: &Outcome) {
        self.note_probe(probe, outcome.as_ref().err().map(ToString::to_string));
    }

    fn note_probe(&mut self, probe: Probe, failure: Option<String>) {
        let Some(Degraded { unserved, .. }) = &mut self.degraded else { return };
        unserved.remove(&probe);
        unserved.extend(failure.map(|failure| (probe, failure)));
    }

    fn check_stable(&mut self, group: GroupId, elections_max: u64) {
        let leader = self.leader_of(group).and_then(|node| self.replica_at(node, group));
        let Some(term) = leader.map(|raft| raft.term()) else { return };
        let Some(degraded) = &mut self.degraded else { return };
        let elections = term.0.saturating_sub(degraded.terms.entry(group).or_insert(term).0);
        if elections > elections_max {
            self.fail(format!("Stable Leaders: group {group} has had {elections} more elections"));
        }
    }

    /// Without a leader, a node must serve if it is close to every voter that could be elected.
    fn must_serve(&self, node: usize, group: GroupId) -> bool {
        let nodes = || 0..self.plan.nodes;
        let is_close = |a, b| {
            nodes().any(|via| self.network.connects(a, via) && self.network.connects(via, b))
        };
        if let Some(leader) = self.leader_of(group) {
            return is_close(node, leader);
        }
        let voters = || self.replicas_of(group).into_iter();
        let has_quorum =
            |a: &usize| 2 * voters().filter(|b| is_close(*a, *b)).count() > voters().count();
        let electable = Vec::from_iter(voters().filter(has_quorum));
        !electable.is_empty() && electable.iter().all(|voter| is_close(node, *voter))
    }
}
