//! Wall clocks, and the bounds on partition clocks that follow from them.

use super::ReshardEvent;
use crate::cluster::Cluster;
use crate::faults::ActiveFault;
use crate::node::WALL_START_MS;
use crate::queue::Event;
use crate::{NANOS_PER_MS, Nanos};

/// A larger backward step makes a partition clock run ahead of every wall clock.
const STEP_MS: u64 = 60_000;
const MILLION: u64 = 1_000_000;

/// What is known about all wall clocks so far.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    /// The largest deviation of a clock's rate, in millionths.
    drift: u64,
    /// The largest offset that any clock has had.
    skew_ms: u64,
    /// The largest offset that each node's clock has had.
    node_skews_ms: Vec<u64>,
}

impl Clocks {
    /// A command sent at `time` runs at this partition clock or later.
    pub(super) fn floor_ms(&self, time: Nanos) -> u64 {
        WALL_START_MS + time * (MILLION - self.drift) / MILLION / NANOS_PER_MS
    }

    /// No partition clock is later than this at `time`.
    pub(super) fn ceiling_ms(&self, time: Nanos) -> u64 {
        if self.has_leapt() {
            return u64::MAX;
        }
        WALL_START_MS + self.skew_ms + time * (MILLION + self.drift) / MILLION / NANOS_PER_MS
    }

    pub(super) fn has_leapt(&self) -> bool {
        self.skew_ms > STEP_MS
    }

    /// The time whose acknowledged writes a READONLY read sent at `time` must see.
    pub(super) fn stale_since(&self, time: Nanos, staleness_ms: u64) -> Nanos {
        let uncertainty_ms = self.ceiling_ms(time) - self.floor_ms(time);
        time.saturating_sub(uncertainty_ms.saturating_add(staleness_ms + 2).saturating_mul(MILLION))
    }
}

impl Cluster {
    /// Sets the clocks. Where they agree closely, so do the bounds on expiry and staleness.
    pub(super) fn start_clocks(&mut self) {
        let plan = self.reshard_plan();
        let drift = plan.skew_ms * 25;
        self.reshard.clocks.drift = drift;
        for node in 0..self.plan.nodes {
            let rate = self.rng.between(MILLION - drift, MILLION + drift);
            let skew_ms = self.rng.below(plan.skew_ms);
            for place in self.plan.places(node) {
                (self.nodes[place].rate, self.nodes[place].wall_skew_ms) = (rate, skew_ms);
            }
        }
        if plan.has_clock_leap {
            let at = self.rng.below(self.plan.faults_for);
            self.schedule(at, ReshardEvent::ClockLeap);
        }
    }

    /// Must run whenever a node may read its clock.
    pub(super) fn note_clocks(&mut self) {
        let skews = self.nodes.iter().map(|node| node.wall_skew_ms);
        self.reshard.clocks.skew_ms = skews.fold(self.reshard.clocks.skew_ms, u64::max);
        let peaks = &mut self.reshard.clocks.node_skews_ms;
        peaks.resize(self.plan.nodes, 0);
        for (peak, node) in peaks.iter_mut().zip(&self.nodes) {
            *peak = node.wall_skew_ms.max(*peak);
        }
    }

    /// The wall clock of `node` has never been later than this.
    pub(super) fn wall_ceiling_ms(&self, node: usize) -> u64 {
        let (peak_ms, node) = (self.reshard.clocks.node_skews_ms[node], &self.nodes[node]);
        node.wall_ms(self.now) - node.wall_skew_ms + peak_ms
    }

    /// Sets the clock of a leader far ahead for a moment.
    pub(super) fn leap_clock(&mut self) {
        let groups = self.groups();
        let group = groups[self.rng.index(groups.len())];
        let node = self.leader_of(group).unwrap_or_default();
        let (skew_ms, leap_ms) = (self.nodes[node].wall_skew_ms, self.rng.between(80_000, 200_000));
        self.trace.note(self.now, &[40, node as u64], || {
            format!("FAULT the clock of node {} leaps {leap_ms} ms ahead", node + 1)
        });
        self.plan.places(node).for_each(|place| self.nodes[place].wall_skew_ms = leap_ms);
        let at = self.within_ms(1000);
        self.queue.push(at, Event::EndFault(ActiveFault::Clock { node, skew_ms }));
    }
}
