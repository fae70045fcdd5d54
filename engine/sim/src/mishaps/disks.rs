//! Disk faults and disk restoration.

use raft_core::Index;

use crate::cluster::Cluster;
use crate::faults::{Ending, Fault};
use crate::node::Host;
use crate::queue::Event;
use crate::{NANOS_PER_MS, Nanos};

impl Cluster {
    pub(super) fn disturb_disk(&mut self, fault: Fault, node: usize, lasts: Nanos) {
        match fault {
            Fault::SlowDisk => {
                let slowness = self.rng.between(10, 200);
                self.each_shard(node, |shard| shard.disk_slowness = slowness);
                self.mend_later(lasts, Ending::Disk { node });
            }
            Fault::FullDisk => {
                self.each_shard(node, |shard| (shard.disk_full, shard.was_full) = (true, true));
                self.mend_later(lasts, Ending::Disk { node });
            }
            Fault::WriteError => {
                let place = self.any_place(node);
                self.nodes[place].write_fails = true;
            }
            _ => {
                // Force a restart, because a running node rarely reads its disk.
                if self.damage(fault, node) && self.rng.one_in(2) {
                    self.kill(node, true);
                }
                self.mend_later(lasts, Ending::Damage { node });
            }
        }
    }

    /// Whether a disk of the node has corruption that may keep it from serving.
    pub(crate) fn is_suspect(&self, node: usize) -> bool {
        self.plan.places(node).any(|place| self.nodes[place].suspect)
    }

    /// Corrupts a node's disk, if a majority stays intact. Returns whether it did.
    fn damage(&mut self, fault: Fault, node: usize) -> bool {
        let others = (0..self.plan.nodes).filter(|other| *other != node);
        let is_bad = |other: &usize| self.is_suspect(*other) || self.has_new_disk(*other);
        let bad = others.filter(is_bad).count();
        if 2 * (bad + 1) >= self.plan.nodes {
            return false;
        }
        let place = self.any_place(node);
        let (node, rng) = (&mut self.nodes[place], &mut self.rng);
        let damaged = match fault {
            Fault::Rot => {
                let mut disk = node.disk.borrow_mut();
                (0..rng.between(1, 3)).fold(false, |any, _| disk.damage(rng) | any)
            }
            Fault::RottenSnapshot => {
                let log = node.log.as_ref();
                let begins = |group| log.map_or(Index(1), |log| log.first(group));
                let (damaged, needed) = node.shelf.borrow_mut().damage(rng, begins);
                node.suspect |= needed;
                return damaged;
            }
            _ => {
                node.disk.borrow_mut().misreads = rng.between(1, 4);
                true
            }
        };
        node.suspect |= damaged;
        damaged
    }

    /// Undoes the corruption of a node's disks, and restarts the node if it may be affected.
    pub(super) fn repair(&mut self, node: usize) {
        let suspect = self.is_suspect(node);
        for place in self.plan.places(node) {
            let shard = &mut self.nodes[place];
            shard.disk.borrow_mut().restore();
            shard.shelf.borrow_mut().restore();
            shard.suspect = false;
            let stopped = |host: &Host| {
                host.shard.raft().groups().filter(|group| host.shard.has_stopped(*group)).count()
            };
            self.stats.refusals += shard.host.as_ref().map_or(0, stopped) as u64;
        }
        if !suspect {
            return;
        }
        self.trace.note(self.now, &[9, node as u64], || {
            format!("the disk of node {} is restored", node + 1)
        });
        self.kill(node, false);
        self.queue.push(self.now + 100 * NANOS_PER_MS, Event::Start { node });
    }
}
