//! Flow control on links of limited bandwidth.
//!
//! Real entries, replies and snapshots that fill a link would make runs slow. *Filler* stands for
//! them: frames that travel in their classes, and that the receiver counts and discards.
//!
//! A run without another workload is *calm*: filler saturates one link, and there is no other
//! fault. The other runs add bursts of filler to their usual faults.

use multi_raft::PeerShard;
use net::Bulk;
use net::flow::Class;
use raft_core::{GroupId, Message, NodeId};

use crate::cluster::Cluster;
use crate::counts::counts;
use crate::faults::Plan;
use crate::node::Host;
use crate::plant::Plant;
use crate::queue::Event;
use crate::rng::Rng;
use crate::{NANOS_PER_MS, Nanos, Options, Scenario};

/// The invariants of a saturated link.
pub(crate) const INVARIANTS: &[&str] = &[
    "Bulk Keeps Leaders: A saturated link alone makes no replica start an election.",
    "Bulk Fills Links: Bulk traffic gets at least 60 % of that link's bandwidth.",
];

/// The first byte of a control message that is filler.
pub(crate) const FILLER_TAG: u8 = 0xFF;
/// More than a quarter of a small window, so that it often travels in fragments.
const FILLER_BYTES: u64 = 80_000;
const BULK_CLASSES: [Class; 3] = [Class::Entries, Class::LargeReplies, Class::Snapshots];

/// By then the first elections of a calm run are over.
const SATURATED_FROM: Nanos = 4000 * NANOS_PER_MS;
/// About twice the longest election timeout.
const SATURATED_MS: u64 = 3000;
const USED_PERCENT_MIN: u64 = 60;

counts! {
    /// How often each path of flow control was taken. Displays as one line.
    BandwidthCounts
    "bandwidth" {
        Filler "filler frames",
        LargeReplies "frames of large replies",
        Postponed "postponed reads",
        Chunks "acknowledged chunks",
    }
}

/// An event of the bandwidth scenario.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BandwidthEvent {
    /// A leader's shard sends filler to all its peers.
    Burst,
    /// The filler of a calm run is queued.
    Saturate,
    /// A calm run ends. Its link could have carried `capacity` bytes.
    CheckUse { capacity: u64 },
}

/// The state of the scenario.
#[derive(Debug)]
pub(crate) struct Bandwidth {
    pub(crate) counts: BandwidthCounts,
    plant: Option<Plant>,
    is_calm: bool,
    /// The size from which a reply is large.
    reply_bytes_min: usize,
    /// Reads are postponed while more bytes of large replies wait.
    waiting_bytes_max: usize,
    filler_bytes_received: u64,
}

impl Bandwidth {
    /// Returns `None` unless the scenario limits bandwidth. `has_others` tells whether another
    /// scenario has adapted `plan`.
    pub(crate) fn new(
        scenario: Scenario,
        has_others: bool,
        plan: &mut Plan,
        rng: &mut Rng,
    ) -> Option<Self> {
        if !scenario.bandwidth {
            return None;
        }
        let Options { members, beyond, dies_at, .. } = scenario.options;
        let has_other_bug = scenario.plant().is_some_and(|plant| plant != Plant::NoFlowControl);
        let wants_faults = members || beyond || dies_at.is_some() || has_other_bug;
        let has_workload = has_others || plan.has_forwarding() || scenario.is_on_disk();
        let is_calm = !wants_faults && !has_workload;
        if is_calm {
            (plan.nodes, plan.replicas) = (3, 3);
            (plan.faults, plan.member_change_ms, plan.new_disk) = (Vec::new(), None, false);
            // The run ends before the links are healed.
            plan.faults_for = SATURATED_FROM + 2 * SATURATED_MS * NANOS_PER_MS;
            (plan.clients, plan.think_ms) = (2, 300);
        }
        // A postponed read can fail, which runs without faults do not allow.
        let waiting_bytes_max =
            if plan.faults.is_empty() { usize::MAX } else { [0, 0, 100, 5000][rng.index(4)] };
        Some(Self {
            counts: BandwidthCounts::default(),
            plant: scenario.plant(),
            is_calm,
            reply_bytes_min: [1, 1, 16, 1000][rng.index(4)],
            waiting_bytes_max,
            filler_bytes_received: 0,
        })
    }

    pub(crate) fn has_flow_control(&self) -> bool {
        self.plant != Some(Plant::NoFlowControl)
    }

    /// Call it when a connection has been established.
    pub(crate) fn enable_large_replies(&self, host: &mut Host, peer: PeerShard) {
        if host.links.has_flow_control(peer) {
            host.shard.enable_large_replies(peer, self.reply_bytes_min, self.waiting_bytes_max);
        }
    }

    pub(crate) fn count_filler(&mut self) {
        self.counts.add(Count::Filler);
        self.filler_bytes_received += FILLER_BYTES;
    }

    pub(crate) fn count_large_replies(&mut self) {
        self.counts.add(Count::LargeReplies);
    }

    pub(crate) fn count_postponed(&mut self) {
        self.counts.add(Count::Postponed);
    }

    pub(crate) fn count_chunk(&mut self) {
        self.counts.add(Count::Chunks);
    }
}

impl Cluster {
    pub(crate) fn start_bandwidth(&mut self) {
        let Some(Bandwidth { is_calm, .. }) = self.bandwidth else { return };
        if is_calm {
            let megabits = [20, 20, 50, 100][self.rng.index(4)];
            let round_trip = [1, 10, 50][self.rng.index(3)] * NANOS_PER_MS;
            self.network.use_deep_buffers(megabits * 1000 / 8, round_trip / 2);
            self.queue.push(SATURATED_FROM, Event::Bandwidth(BandwidthEvent::Saturate));
        } else if !self.plan.faults.is_empty() {
            self.queue.push(1000 * NANOS_PER_MS, Event::Bandwidth(BandwidthEvent::Burst));
        }
    }

    pub(crate) fn bandwidth_event(&mut self, event: BandwidthEvent) {
        match event {
            BandwidthEvent::Burst if self.healed.is_some() => {}
            BandwidthEvent::Burst => self.send_filler_burst(),
            BandwidthEvent::Saturate => self.saturate_link(),
            BandwidthEvent::CheckUse { capacity } => {
                let received = self.bandwidth.as_ref().map_or(0, |it| it.filler_bytes_received);
                let percent = 100 * received / capacity;
                if percent < USED_PERCENT_MIN {
                    self.fail(format!("Bulk Fills Links: bulk traffic got {percent} %"));
                }
                self.end();
            }
        }
    }

    /// Checks a Raft message. Every election timeout leads to a pre-vote, even if that then fails.
    pub(crate) fn check_saturated(&mut self, from: NodeId, message: &Message) {
        let is_calm = self.bandwidth.as_ref().is_some_and(|it| it.is_calm);
        if is_calm && self.now >= SATURATED_FROM && matches!(message, Message::PreVote(_)) {
            self.fail(format!("Bulk Keeps Leaders: node {from} started an election"));
        }
    }

    /// Overfills a window on each connection of a leader, and slows its links until they are
    /// healed. The other classes then pass that backlog.
    fn send_filler_burst(&mut self) {
        let next = self.now + self.rng.between(100, 1500) * NANOS_PER_MS;
        self.queue.push(next, Event::Bandwidth(BandwidthEvent::Burst));
        let groups = self.groups();
        let Some(&group) = groups.get(self.rng.index(groups.len())) else { return };
        let Some(from) = self.leader_of(group) else { return };
        for to in (0..self.plan.nodes).filter(|to| *to != from) {
            let link = self.network.link(from, to);
            link.bandwidth = link.bandwidth.min(self.rng.between(1000, 4000));
            let class = BULK_CLASSES.get(self.rng.index(4)).copied().unwrap_or(Class::Requests);
            let bytes = self.rng.between(300_000, 600_000);
            self.send_filler(self.plan.place_of(from, group), to, class, bytes);
        }
    }

    /// Queues as much filler as the link from a leader to a follower can carry until the run ends.
    /// All shards of the node send an equal part, in one or more classes.
    fn saturate_link(&mut self) {
        let Some(from) = self.leader_of(GroupId(1)) else {
            if self.now == SATURATED_FROM {
                // A leadership transfer may be in progress. Any other election fails the run.
                let later = self.now + 500 * NANOS_PER_MS;
                return self.queue.push(later, Event::Bandwidth(BandwidthEvent::Saturate));
            }
            return self.fail("Bulk Keeps Leaders: group 1 has no first leader".to_owned());
        };
        let to = (from + 1 + self.rng.index(self.plan.nodes - 1)) % self.plan.nodes;
        let capacity = self.network.link(from, to).bandwidth * SATURATED_MS;
        let mask = self.rng.between(1, 7);
        let bytes = capacity / u64::from(mask.count_ones()) / self.plan.shards as u64;
        for (bit, class) in BULK_CLASSES.into_iter().enumerate() {
            if mask & (1 << bit) != 0 {
                self.plan.places(from).for_each(|place| self.send_filler(place, to, class, bytes));
            }
        }
        let end = self.now + SATURATED_MS * NANOS_PER_MS;
        self.queue.push(end, Event::Bandwidth(BandwidthEvent::CheckUse { capacity }));
    }

    fn send_filler(&mut self, place: usize, to: usize, class: Class, bytes: u64) {
        let to = self.nodes[to].id();
        let Some(host) = &mut self.nodes[place].host else { return };
        self.trace.note(self.now, &[80, place as u64, to.0, bytes], || {
            let name = self.plan.name(place);
            format!("node {name} queues {bytes} bytes of filler for node {to} as {class:?}")
        });
        let filler = Bulk::Note(vec![FILLER_TAG; FILLER_BYTES as usize].into());
        for _ in 0..bytes.div_ceil(FILLER_BYTES) {
            host.links.push_in_class(|peer| peer.node() == to, class, &filler);
        }
        self.wake(place, self.now);
    }
}
