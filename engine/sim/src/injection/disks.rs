//! Disk faults and disk restoration.

use raft_core::Index;

use crate::cluster::Cluster;
use crate::faults::{ActiveFault, Fault};
use crate::node::Host;
use crate::queue::Event;
use crate::{NANOS_PER_MS, Nanos};

impl Cluster {
    pub(super) fn disturb_disk(&mut self, fault: Fault, node: usize, lasts: Nanos) {
        match fault {
            Fault::SlowDisk => {
                let slowness = self.rng.between(10, 200);
                self.each_shard(node, |shard| shard.disk_slowness = slowness);
                self.end_fault_after(lasts, ActiveFault::Disk { node });
            }
            Fault::FullDisk => {
                self.each_shard(node, |shard| (shard.disk_full, shard.was_full) = (true, true));
                self.end_fault_after(lasts, ActiveFault::Disk { node });
            }
            Fault::WriteError => {
                let place = self.any_place(node);
                self.nodes[place].write_fails = true;
            }
            _ => {
                // Force a restart, because a running node rarely reads its disk.
                if self.corrupt_disk(fault, node) && self.rng.one_in(2) {
                    self.kill(node, true);
                }
                self.end_fault_after(lasts, ActiveFault::Corruption { node });
            }
        }
    }

    /// Whether a disk of the node has corruption that may keep it from serving.
    pub(crate) fn has_corrupt_disk(&self, node: usize) -> bool {
        self.plan.places(node).any(|place| self.nodes[place].is_corrupt)
    }

    /// Corrupts a node's disk, if a majority stays intact. Returns whether it did.
    fn corrupt_disk(&mut self, fault: Fault, node: usize) -> bool {
        let others = (0..self.plan.nodes).filter(|other| *other != node);
        let is_bad = |other: &usize| self.has_corrupt_disk(*other) || self.has_new_disk(*other);
        let bad = others.filter(is_bad).count();
        if 2 * (bad + 1) >= self.plan.nodes {
            return false;
        }
        let place = self.any_place(node);
        let (node, rng) = (&mut self.nodes[place], &mut self.rng);
        let corrupted = match fault {
            Fault::Rot => {
                let mut disk = node.disk.borrow_mut();
                (0..rng.between(1, 3)).fold(false, |any, _| disk.corrupt(rng) | any)
            }
            Fault::RottenSnapshot => {
                let log = node.log.as_ref();
                let begins = |group| log.map_or(Index(1), |log| log.first(group));
                let (corrupted, needed) = node.store.borrow_mut().corrupt(rng, begins);
                node.is_corrupt |= needed;
                return corrupted;
            }
            _ => {
                node.disk.borrow_mut().misreads = rng.between(1, 4);
                true
            }
        };
        node.is_corrupt |= corrupted;
        corrupted
    }

    /// Undoes the corruption of a node's disks, and restarts the node if it may be affected.
    pub(super) fn restore_disks(&mut self, node: usize) {
        let is_corrupt = self.has_corrupt_disk(node);
        for place in self.plan.places(node) {
            let shard = &mut self.nodes[place];
            shard.disk.borrow_mut().restore();
            shard.store.borrow_mut().restore();
            shard.is_corrupt = false;
            let stopped = |host: &Host| {
                host.shard.raft().groups().filter(|group| host.shard.has_stopped(*group)).count()
            };
            self.stats.refusals += shard.host.as_ref().map_or(0, stopped) as u64;
        }
        if !is_corrupt {
            return;
        }
        self.trace.note(self.now, &[9, node as u64], || {
            format!("the disk of node {} is restored", node + 1)
        });
        self.kill(node, false);
        self.queue.push(self.now + 100 * NANOS_PER_MS, Event::Start { node });
    }
}
