//! Stalled shards: slow entries and reads, the watchdog's busy notices, and short time slices.
//!
//! In a *calm* run stalls are the only fault, so no election timeout may expire until a shard
//! hangs. The other runs add stalls to their faults.

use std::collections::BTreeMap;

use raft_core::{GroupId, Message, NodeId, Role, Tick};

use crate::cluster::Cluster;
use crate::faults::{Fault, Plan};
use crate::node::{Host, Input};
use crate::plant::Plant;
use crate::queue::Event;
use crate::rng::Rng;
use crate::{NANOS_PER_MS, Nanos, Scenario};

/// The invariants of stalls.
pub(crate) const INVARIANTS: &[&str] = &[
    "Stalls Keep Leaders: Stalls alone cause no election.",
    "Lagging Replicas Decline: A replica with a backlog of entries to apply declines leadership.",
    "Hung Shards Lose Leaders: A hung shard loses its leaders after the grace period.",
];

const SECOND: Nanos = 1000 * NANOS_PER_MS;
/// The interval of the watchdog.
const CHECK: Nanos = 100 * NANOS_PER_MS;
/// How much longer than usual the peers wait for a busy node.
const GRACE: Nanos = 8 * SECOND;
/// A leader and then its followers can stall this long within the grace period.
const STALL_MS_MAX: u64 = 3500;
/// By then the first elections and leader transfers of a calm run are over.
const CALM_FROM: Nanos = 5 * SECOND;
/// A shard of a calm run hangs from the first stall after this time, until the faults end.
const HANG_FROM: Nanos = 15 * SECOND;
/// By then a hung shard has lost its leaders: the grace period and a few election timeouts.
const HANG: Nanos = GRACE + 5 * SECOND;

/// How long a time slice takes on a slow node.
const SLOW_SLICE: Nanos = 10 * NANOS_PER_MS;

/// An event of the stall scenario.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StallEvent {
    /// Chooses the next stalls.
    Plan,
    Begin {
        place: usize,
        lasts: Nanos,
    },
    /// The watchdog of a node checks a stall that began at `since`.
    Check {
        place: usize,
        since: Nanos,
    },
    /// A busy notice reaches a node.
    Notice {
        from: NodeId,
        node: usize,
    },
    /// The hung shard must have lost its leaders.
    CheckHung {
        place: usize,
    },
}

/// The state of the stall scenario.
#[derive(Debug)]
pub(crate) struct Stalls {
    plant: Option<Plant>,
    /// The entries and reads per time slice.
    slice_steps: u32,
    is_calm: bool,
    has_hung: bool,
    /// When the latest stall of each place ends.
    ends: BTreeMap<usize, Nanos>,
}

impl Stalls {
    /// Returns `None` unless the scenario has stalls.
    pub(crate) fn new(scenario: Scenario, plan: &mut Plan, rng: &mut Rng) -> Option<Self> {
        if !scenario.stalls {
            return None;
        }
        let is_plain = !plan.has_forwarding() && !scenario.repair && !scenario.cores;
        let is_calm = is_plain && rng.one_in(2);
        if is_calm {
            plan.faults.clear();
            (plan.member_change_ms, plan.new_disk) = (None, false);
            plan.faults_for = HANG_FROM + 3 * STALL_MS_MAX * NANOS_PER_MS + HANG;
            plan.think_ms = 200;
        }
        let (plant, slice_steps) = (scenario.plant(), rng.between(1, 3) as u32);
        Some(Self { plant, slice_steps, is_calm, has_hung: false, ends: BTreeMap::new() })
    }
}

impl Host {
    /// Counts `node`, or every peer, as busy at tick `at`. A disconnected peer is never busy.
    pub(crate) fn mark_peers_busy(&mut self, node: Option<NodeId>, at: Tick, clock: Nanos) {
        for peer in self.links.extend_timeouts(node, clock, GRACE) {
            self.shard.peer_busy(peer, at);
        }
    }
}

impl Cluster {
    pub(crate) fn has_stall_plant(&self, plant: Plant) -> bool {
        self.stalls.as_ref().is_some_and(|stalls| stalls.plant == Some(plant))
    }

    pub(crate) fn start_stalls(&mut self) {
        if let Some(stalls) = &self.stalls {
            self.reshard.expect_short_slices();
            let at = if stalls.is_calm { CALM_FROM } else { SECOND };
            self.queue.push(at, Event::Stall(StallEvent::Plan));
        }
    }

    /// Call it when a shard has started.
    pub(crate) fn limit_slices(&mut self, place: usize) {
        if let Some((stalls, host)) = self.stalls.as_ref().zip(self.nodes[place].host.as_mut()) {
            host.shard.limit_slices(stalls.slice_steps);
        }
    }

    /// Makes the slices of the first node slow until the faults end, so that its replicas lag. Only
    /// runs with pipelines have enough entries for that.
    pub(crate) fn charge_slice(&mut self, place: usize) {
        let node = &self.nodes[place];
        let is_slow = self.stalls.is_some() && self.plan.has_forwarding() && node.node == 0;
        let Some(host) = node.host.as_ref().filter(|_| is_slow && self.healed.is_none()) else {
            return;
        };
        if self.groups().into_iter().any(|group| host.shard.has_backlog(group)) {
            let end = node.paused_until.max(self.now + SLOW_SLICE);
            self.nodes[place].paused_until = end;
            self.wake(place, end);
        }
    }

    /// Checks a Raft message. Leader transfers need no pre-vote, but all timeouts lead to one.
    pub(crate) fn check_calm(&mut self, from: NodeId, message: &Message) {
        let is_calm = self.stalls.as_ref().is_some_and(|stalls| stalls.is_calm && !stalls.has_hung);
        if is_calm && self.now >= CALM_FROM && matches!(message, Message::PreVote(_)) {
            self.fail(format!("Stalls Keep Leaders: node {from} started an election"));
        }
    }

    /// Checks a replica that was a follower before it received `TimeoutNow`.
    pub(crate) fn check_transfer_target(&mut self, host: &Host, group: GroupId) {
        let Some(stalls) = &self.stalls else { return };
        let Some(status) = host.shard.raft().status(group) else { return };
        let unapplied = status.hard.commit.0.saturating_sub(status.applied.0);
        let is_lagging = unapplied > stalls.slice_steps.into() && host.shard.has_backlog(group);
        if is_lagging && status.soft.role == Role::Candidate {
            self.fail(format!(
                "Lagging Replicas Decline: node {} accepted group {group} with {unapplied} \
                 entries left to apply",
                status.id
            ));
        }
    }

    pub(crate) fn stall_event(&mut self, event: StallEvent) {
        if self.healed.is_some() {
            return;
        }
        match event {
            StallEvent::Plan => self.plan_stalls(),
            StallEvent::Begin { place, lasts } => self.begin_stall(place, lasts),
            StallEvent::Check { place, since } => self.watch_stall(place, since),
            StallEvent::Notice { from, node } if self.nodes[node].paused_until > self.now => {
                let at = self.nodes[node].paused_until;
                self.queue.push(at, Event::Stall(StallEvent::Notice { from, node }));
            }
            StallEvent::Notice { from, node } => self.tell_busy(node, Some(from)),
            StallEvent::CheckHung { place } => {
                // Slower clients might send some group no request after the faults end.
                self.plan.think_ms = 20;
                self.check_hung(place);
            }
        }
    }

    /// Stalls one shard, or one of each node at overlapping times, as a slow entry does.
    fn plan_stalls(&mut self) {
        let Some(stalls) = &mut self.stalls else { return };
        let (now, is_calm) = (self.now, stalls.is_calm);
        stalls.has_hung = is_calm && now >= HANG_FROM;
        let has_hung = stalls.has_hung;
        let first = self.rng.index(self.plan.nodes);
        let place = self.any_place(first);
        if has_hung {
            self.queue.push(now + HANG, Event::Stall(StallEvent::CheckHung { place }));
            return self.begin_stall(place, self.plan.faults_for);
        }
        let lasts = self.rng.between(20, STALL_MS_MAX) * NANOS_PER_MS;
        self.begin_stall(place, lasts);
        if self.rng.one_in(2) {
            for node in (0..self.plan.nodes).filter(|node| *node != first) {
                let (place, at) = (self.any_place(node), now + self.rng.below(lasts));
                self.queue.push(at, Event::Stall(StallEvent::Begin { place, lasts }));
            }
        } else if !is_calm {
            // Without notices the others elect a leader, which the stalled one does not hear of.
            self.disturb_network(Fault::Isolate, first, first, lasts + SECOND / 2);
            if self.plan.leases {
                self.kv.attract_readers(first);
            }
        }
        let next = now + 2 * lasts + self.rng.between(300, 2000) * NANOS_PER_MS;
        self.queue.push(next, Event::Stall(StallEvent::Plan));
    }

    fn begin_stall(&mut self, place: usize, lasts: Nanos) {
        let (since, end) = (self.now, self.now + lasts);
        let Some(stalls) = &mut self.stalls else { return };
        if self.nodes[place].paused_until > since {
            return;
        }
        self.trace.note(since, &[40, place as u64, lasts], || {
            format!("node {} stalls for {} ms", self.plan.name(place), lasts / NANOS_PER_MS)
        });
        stalls.ends.insert(place, end);
        self.nodes[place].paused_until = end;
        self.wake(place, end);
        let seen = since + CHECK + self.rng.below(CHECK);
        self.queue.push(seen, Event::Stall(StallEvent::Check { place, since }));
    }

    fn watch_stall(&mut self, place: usize, since: Nanos) {
        let (shard, now) = (&self.nodes[place], self.now);
        let end = self.stalls.as_ref().and_then(|stalls| stalls.ends.get(&place));
        // A longer pause is one of the whole process, including its watchdog.
        let is_stalled = end.is_some_and(|end| now < *end && *end == shard.paused_until);
        let is_hung = now > since + GRACE
            && !engine::internal::plant_switch::is_enabled(&engine::plant::Plant::UnboundedGrace);
        if !is_stalled || is_hung || shard.host.is_none() {
            return;
        }
        let (from, own, is_first) = (shard.id(), shard.node, shard.shard == 0);
        for node in (0..self.plan.nodes).filter(|node| *node != own) {
            let (there, back) = (*self.network.link(own, node), *self.network.link(node, own));
            if !there.cut && !back.cut && !self.has_stall_plant(Plant::NoBusyNotices) {
                let at = now + 2 * there.delay + back.delay;
                self.queue.push(at, Event::Stall(StallEvent::Notice { from, node }));
            }
        }
        if is_first
            && now >= since + 2 * CHECK
            && !self.has_stall_plant(Plant::UnreadNoticesIgnored)
        {
            self.tell_busy(own, None);
        }
        self.queue.push(now + CHECK, Event::Stall(StallEvent::Check { place, since }));
    }

    fn tell_busy(&mut self, node: usize, peer: Option<NodeId>) {
        for place in self.plan.places(node) {
            self.push_input(place, Input::PeerBusy(peer));
        }
    }

    /// Checks that the groups of a hung shard have other leaders, if they have a quorum without it.
    fn check_hung(&mut self, hung: usize) {
        for group in self.groups().into_iter().filter(|_| self.plan.replicas >= 3) {
            let places = (0..self.plan.nodes).map(|node| self.plan.place_of(node, group));
            let mut hosts = places.filter(|p| *p != hung).flat_map(|p| &self.nodes[p].host);
            let is_elsewhere = self.plan.place_of(hung % self.plan.nodes, group) != hung;
            if !is_elsewhere && !hosts.any(|host| host.leads(group)) {
                return self
                    .fail(format!("Hung Shards Lose Leaders: group {group} has no new leader"));
            }
        }
    }
}
