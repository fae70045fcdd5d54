//! Read leases: the setting and clock rate of each node, and the count of local reads.
//!
//! A lease lasts a third of an election timeout, so independent faults rarely test it. Runs with
//! `--leases` add the compound faults of `episodes`, which `key_value::probes` checks.

mod episodes;

use std::collections::BTreeMap;

use raft_core::NodeId;

pub(crate) use self::episodes::LeaseEvent;
use crate::cluster::Cluster;
use crate::faults::Plan;
use crate::node::Node;
use crate::plant::Plant;
use crate::queue::Event;
use crate::{NANOS_PER_MS, Nanos, Scenario};

/// The rate of the slowest clock, in millionths. It is that of other runs, so that the bounds on
/// recovery times still hold.
const RATE_MIN: u64 = 950_000;
/// Leases tolerate clock rates that differ by a factor of two.
const RATE_MAX: u64 = 2 * RATE_MIN;
/// The length of a promise on the slowest clock.
const PROMISE: Nanos = 560 * NANOS_PER_MS;
/// By then the clients of every workload have started.
const FIRST_EPISODE: Nanos = 2700 * NANOS_PER_MS;

/// The part that one node takes in leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseSetting {
    On,
    Off,
    /// Off since the first start. Most restarts leave it so.
    NeverOn,
}

/// The state of the lease scenario.
#[derive(Debug)]
pub(crate) struct Leases {
    /// The user asked for leases. The resharding workload also turns them on for some seeds, but
    /// then adds no faults.
    is_requested: bool,
    /// The checks of the autopilot and of strangers assume nearly equal clock rates.
    allows_drift: bool,
    plant: Option<Plant>,
    /// The nodes that have turned leases off, and when their last promises end.
    delayed_starts: BTreeMap<usize, Nanos>,
    /// The local reads of the processes that have ended.
    earlier_reads: u64,
}

impl Leases {
    pub(crate) fn new(scenario: Scenario) -> Self {
        let options = scenario.options;
        Self {
            is_requested: options.leases,
            allows_drift: !scenario.autopilot && !scenario.strangers,
            plant: scenario.plant(),
            delayed_starts: BTreeMap::new(),
            earlier_reads: 0,
        }
    }

    /// Call it before a shard crashes.
    pub(crate) fn keep_counts(&mut self, shard: &Node) {
        self.earlier_reads += shard.local_reads();
    }
}

impl Plan {
    fn lease_setting(&self, node: NodeId) -> LeaseSetting {
        let common = if self.leases { LeaseSetting::On } else { LeaseSetting::Off };
        self.lease_settings.get(node.0 as usize - 1).copied().unwrap_or(common)
    }

    pub(crate) fn uses_leases(&self, node: NodeId) -> bool {
        self.lease_setting(node) == LeaseSetting::On
    }

    /// Whether every node uses leases throughout the run. READONLY reads are then linearizable.
    pub(crate) fn has_leases_everywhere(&self) -> bool {
        self.leases && self.lease_settings.is_empty()
    }

    /// Whether connections have forwarding streams, which also carry the messages of leases.
    pub(crate) fn has_streams(&self) -> bool {
        self.has_forwarding() || self.leases
    }
}

impl Node {
    fn local_reads(&self) -> u64 {
        let Some(host) = &self.host else { return 0 };
        host.view.shards()[self.shard].leases().local_reads.read()
    }
}

impl Cluster {
    /// Draws the clock rates and settings, and schedules the first episode. A run without the
    /// usual faults gets none of these.
    pub(crate) fn start_leases(&mut self) {
        if !self.leases.is_requested || self.plan.faults.is_empty() || self.beyond.is_some() {
            return;
        }
        if self.leases.allows_drift && !self.rng.one_in(3) {
            for node in 0..self.plan.nodes {
                let rates = [RATE_MIN, RATE_MAX, self.rng.between(RATE_MIN, RATE_MAX)];
                let rate = rates[self.rng.index(rates.len())];
                for shard in self.nodes.iter_mut().filter(|shard| shard.node == node) {
                    shard.monotonic_rate = Some(rate);
                }
            }
        }
        if self.rng.one_in(4) {
            self.plan.lease_settings = vec![LeaseSetting::On; self.plan.nodes];
            if self.rng.one_in(2) {
                let node = self.rng.index(self.plan.nodes);
                self.plan.lease_settings[node] = LeaseSetting::NeverOn;
            }
        }
        self.queue.push(FIRST_EPISODE, Event::Lease(LeaseEvent::Begin));
    }

    /// In a run whose nodes differ, may change the setting of a starting node. Returns whether it
    /// can start now: like a real node, it first waits if leases were turned off.
    pub(crate) fn configure_leases(&mut self, node: usize) -> bool {
        if let Some(&at) = self.leases.delayed_starts.get(&node) {
            if at <= self.now {
                self.leases.delayed_starts.remove(&node);
            }
            return at <= self.now;
        }
        let setting = self.plan.lease_settings.get_mut(node).filter(|_| self.healed.is_none());
        let Some(setting) = setting else { return true };
        let may_have_promised = *setting == LeaseSetting::On && self.now > 0;
        if *setting != LeaseSetting::NeverOn || self.rng.one_in(3) {
            *setting = if self.rng.one_in(4) { LeaseSetting::Off } else { LeaseSetting::On };
        }
        self.trace.print(self.now, || format!("node {} has leases {setting:?}", node + 1));
        let must_wait = may_have_promised && *setting == LeaseSetting::Off;
        if must_wait {
            self.leases.delayed_starts.insert(node, self.now + PROMISE);
            self.queue.push(self.now + PROMISE, Event::Start { node });
        }
        !must_wait
    }

    /// Whether a sequential client reads on any replica. The others use the lease of a leader.
    pub(crate) fn reads_locally(&self, client: usize) -> bool {
        self.plan.leases && !client.is_multiple_of(3) && self.may_forward()
    }

    /// For a planted bug: whether this turn follows a pause, but uses the time from before it.
    pub(crate) fn has_outdated_clock(&self, place: usize) -> bool {
        self.leases.plant == Some(Plant::ClockBeforeSocket)
            && self.nodes[place].paused_until == self.now
    }

    /// Returns the number of reads so far that needed no message.
    pub(crate) fn local_reads(&self) -> u64 {
        self.leases.earlier_reads + self.nodes.iter().map(Node::local_reads).sum::<u64>()
    }
}
