//! Fault injection and healing.

mod crashes;
mod disks;
mod partitions;
pub(crate) mod shuffle;

use raft_core::NodeId;

use crate::cluster::Cluster;
use crate::faults::{ActiveFault, Fault, STEPS};
use crate::node::Node;
use crate::plant::Plant;
use crate::queue::Event;
use crate::{NANOS_PER_MS, Nanos};

/// How long the clients continue after the recovery time.
const SERVE_MS: u64 = 2000;
/// How long the replicas may take to converge after the clients stop.
pub(crate) const SETTLE_MS: u64 = 5000;

impl Cluster {
    /// Injects a random fault, and schedules the next one.
    pub(crate) fn inject_random_fault(&mut self) {
        if self.healed.is_some() {
            return;
        }
        let fault = self.plan.faults[self.rng.index(self.plan.faults.len())];
        let node = self.victim();
        self.inject(fault, node);
        let pause = self.rng.between(1, 2 * self.plan.pause_ms) * NANOS_PER_MS;
        self.queue.push(self.now + pause, Event::Fault);
        self.burst_around(self.now + pause);
    }

    /// Counts, traces and applies a fault.
    pub(crate) fn inject(&mut self, fault: Fault, node: usize) {
        *self.stats.faults.entry(fault).or_default() += 1;
        self.trace.note(self.now, &[5, fault as u64, node as u64], || {
            format!("FAULT {fault:?} at node {}", node + 1)
        });
        self.apply_fault(fault, node);
    }

    /// Chooses the node for a fault, with a bias towards leaders.
    fn victim(&mut self) -> usize {
        let number = 1 + self.rng.below(self.plan.groups);
        let group = self.lifecycle.active.get(&number);
        let leads = |n: &Node| n.host.as_ref().zip(group).is_some_and(|(host, g)| host.leads(*g));
        let any = self.rng.index(self.plan.nodes);
        match self.nodes.iter().position(leads) {
            Some(leader) if self.rng.one_in(2) => leader % self.plan.nodes,
            _ => any,
        }
    }

    /// Returns the place of a random shard of a node.
    pub(crate) fn any_place(&mut self, node: usize) -> usize {
        node + self.plan.nodes * self.rng.index(self.plan.shards_of(node))
    }

    /// Calls `act` on each shard of a node.
    fn each_shard(&mut self, node: usize, act: impl Fn(&mut Node)) {
        self.plan.places(node).for_each(|place| act(&mut self.nodes[place]));
    }

    /// Applies a fault to a node. Some faults also involve a second, random node.
    fn apply_fault(&mut self, fault: Fault, node: usize) {
        let lasts = self.rng.between(10, 3000) * NANOS_PER_MS;
        let nodes = self.plan.nodes;
        let other = (node + 1 + self.rng.index(nodes.max(2) - 1)) % nodes;
        match fault {
            Fault::Kill => self.kill(node, false),
            Fault::Power => self.kill(node, true),
            Fault::KillAtStep => {
                let step = STEPS[self.rng.index(STEPS.len())];
                let passes = self.rng.below(20);
                let place = self.any_place(node);
                self.nodes[place].crash_at = Some((step, passes));
            }
            Fault::Blackout => (0..nodes).for_each(|node| self.kill(node, true)),
            Fault::Pause | Fault::Suspend => self.pause_node(fault, node, lasts),
            Fault::CutWay
            | Fault::Isolate
            | Fault::Split
            | Fault::Bridge
            | Fault::Deafen
            | Fault::Reset
            | Fault::BadWay
            | Fault::Shuffle => self.disturb_network(fault, node, other, lasts),
            Fault::SlowDisk
            | Fault::FullDisk
            | Fault::WriteError
            | Fault::Rot
            | Fault::RottenSnapshot
            | Fault::Misread => self.disturb_disk(fault, node, lasts),
            Fault::Transfer | Fault::Campaign => self.disturb_leaders(fault, node, other),
            Fault::ClockJump => {
                let skew_ms = self.nodes[node].wall_skew_ms;
                let jumped_ms = self.rng.below(10_000);
                self.each_shard(node, |shard| shard.wall_skew_ms = jumped_ms);
                if self.rng.one_in(2) {
                    self.end_fault_after(lasts / 8, ActiveFault::Clock { node, skew_ms });
                }
            }
            // These are scheduled separately: see `replace_disk` and `fail_majority`.
            Fault::NewDisk | Fault::SetBack | Fault::Emptied => {}
        }
    }

    /// Pauses or suspends a node. In runs that test reads, it is an isolated leader.
    fn pause_node(&mut self, fault: Fault, mut node: usize, mut lasts: Nanos) {
        let tests_reads =
            fault == Fault::Suspend && self.plan.has_forwarding() && self.rng.one_in(2);
        if self.plan.leases || tests_reads {
            // A stale read needs a leader that has been replaced. It would learn that before it
            // gets any request, unless it is isolated.
            let nodes = self.plan.nodes;
            let mut others = (0..nodes).map(|far| (node + far) % nodes);
            node = others.find(|node| self.leads_any(*node)).unwrap_or(node);
            lasts = lasts.max(2500 * NANOS_PER_MS);
            self.disturb_network(Fault::Isolate, node, node, lasts + 500 * NANOS_PER_MS);
            self.kv.attract_readers(node);
        }
        self.freeze(fault, node, lasts);
    }

    /// Pauses a node. A suspension also stops its monotonic clock.
    pub(crate) fn freeze(&mut self, fault: Fault, node: usize, lasts: Nanos) {
        let (now, plant) = (self.now, self.plant);
        self.each_shard(node, |shard| {
            // Overlapping suspensions stop the clock only once.
            if fault == Fault::Suspend && shard.sleeps_until <= now {
                shard.suspended += lasts;
                shard.sleeps_until = now + lasts;
            }
            let planted = plant == Some(Plant::LeaseOutlivesStall) && shard.paused_until <= now;
            if let Some(host) = shard.host.as_mut().filter(|_| planted) {
                host.ticked += lasts;
            }
            shard.paused_until = shard.paused_until.max(now + lasts);
        });
        for place in self.plan.places(node) {
            self.wake(place, now + lasts);
        }
    }

    /// Whether a node has a replica in the leader role, possibly of an old term.
    fn leads_any(&self, node: usize) -> bool {
        self.groups().into_iter().any(|group| self.leads(node, group))
    }

    /// Makes the node transfer the groups that it leads, or campaign in those that it does not.
    pub(crate) fn disturb_leaders(&mut self, fault: Fault, node: usize, other: usize) {
        for group in self.groups() {
            let place = self.plan.place_of(node, group);
            let Some(host) = &mut self.nodes[place].host else { return };
            let leads = host.leads(group);
            let raft = host.shard.raft_mut();
            // Raft may refuse either request, which is not an error here.
            if fault == Fault::Transfer && leads && other != node {
                let _ = raft.transfer_leader(group, NodeId(other as u64 + 1));
            } else if fault == Fault::Campaign && !leads {
                let _ = raft.campaign(group);
            }
            self.wake(place, self.now);
        }
    }

    /// Schedules the end of a temporary fault.
    pub(crate) fn end_fault_after(&mut self, lasts: Nanos, fault: ActiveFault) {
        self.queue.push(self.now + lasts, Event::EndFault(fault));
    }

    pub(crate) fn end_fault(&mut self, fault: ActiveFault) {
        match fault {
            ActiveFault::Link { from, to } => {
                self.network.heal(self.now, from, to, &mut self.queue);
            }
            ActiveFault::Clock { node, skew_ms } => {
                self.each_shard(node, |node| node.wall_skew_ms = skew_ms);
            }
            ActiveFault::Corruption { node } => self.restore_disks(node),
            ActiveFault::Disk { node } => {
                self.each_shard(node, |node| (node.disk_slowness, node.disk_full) = (1, false));
            }
        }
    }

    /// Ends all faults, restarts crashed nodes, and schedules the final checks.
    pub(crate) fn heal(&mut self) {
        self.healed = Some(self.now);
        self.trace.note(self.now, &[7], || "all faults end".to_owned());
        self.heal_strangers();
        let never_redials = self.plant == Some(Plant::NeverRedial);
        for node in 0..self.plan.nodes {
            self.end_fault(ActiveFault::Disk { node });
            self.end_fault(ActiveFault::Corruption { node });
            let now = self.now;
            self.each_shard(node, |node| {
                (node.crash_at, node.write_fails) = (None, false);
                node.resume(now);
                if let Some(host) = &mut node.host {
                    host.links.never_redials = never_redials;
                    host.shuffle.until = 0;
                }
            });
            for to in (0..self.plan.nodes).filter(|to| *to != node) {
                self.end_fault(ActiveFault::Link { from: node, to });
            }
            self.queue.push(self.now, Event::Start { node });
            for place in self.plan.places(node) {
                self.wake(place, self.now);
            }
        }
        if self.plan.reshard.is_some() {
            return self.await_settled();
        }
        if self.plan.splits_groups() {
            // These workloads end the run themselves.
            return;
        }
        self.create_missing_groups();
        let served = self.now + (self.plan.recovery_ms + SERVE_MS) * NANOS_PER_MS;
        self.queue.push(served, Event::StopClients);
        self.queue.push(served + SETTLE_MS * NANOS_PER_MS, Event::FinalChecks);
    }
}
