//! Disk replacement: a node restarts with an empty disk and without `--join`.
//!
//! The scenario builds the worst case. Some nodes lag, so new commits are only on the doomed disk
//! and the remaining nodes. Those remaining nodes are then partitioned away. The lagging nodes and
//! the empty node form a majority, but must not elect a leader: that would lose committed entries
//! after a single disk failure.

use std::rc::Rc;

use raft_core::NodeId;

use crate::cluster::Cluster;
use crate::disk::{Disk, NodeLog};
use crate::faults::Fault;
use crate::queue::Event;
use crate::snapshots::SnapshotStore;
use crate::{NANOS_PER_MS, Nanos};

/// How long the lagging nodes are partitioned away before the disk fails.
const LAGS_MS: u64 = 1500;
/// How long the replacement takes. By then a leader without a quorum has stepped down, and a
/// candidate with a vote from the old disk has timed out.
const REPLACED_MS: u64 = 2500;
/// How long the lagging nodes and the restarted node then stay partitioned from the rest.
const ALONE_MS: u64 = 3000;

/// A node whose disk was replaced.
pub(crate) struct NewDisk {
    node: usize,
    /// When it restarts.
    at: Nanos,
}

/// The contents of a shard's lost disk. Its entries still count towards the quorums that
/// committed them.
pub(crate) struct LostDisk {
    pub(crate) node: NodeId,
    pub(crate) log: Option<Rc<NodeLog>>,
    pub(crate) store: SnapshotStore,
}

impl Cluster {
    /// Gives a stopped shard other contents, and records the old ones as lost.
    pub(crate) fn swap_disk(&mut self, place: usize, disk: Disk, store: SnapshotStore) {
        let shard = &mut self.nodes[place];
        *shard.disk.borrow_mut() = disk;
        let store = shard.store.replace(store);
        self.lost_disks.push(LostDisk { node: shard.id(), log: shard.log.take(), store });
    }

    /// Schedules the scenario, if the plan includes it.
    pub(crate) fn plan_new_disk(&mut self) {
        if self.plan.new_disk {
            self.queue.push(self.rng.between(1000, 1500) * NANOS_PER_MS, Event::Lag);
        }
    }

    /// Partitions some nodes away so that they lag, and schedules the disk failure.
    pub(crate) fn fall_behind(&mut self) {
        let (node, nodes) = (self.rng.index(self.plan.nodes), self.plan.nodes);
        self.partition_lagging(node, false, LAGS_MS);
        let at = self.now + (LAGS_MS + 1) * NANOS_PER_MS;
        self.trace.note(self.now, &[15, node as u64], || {
            format!("{} nodes after node {} lag", nodes / 2, node + 1)
        });
        self.queue.push(at, Event::NewDisk { node });
    }

    /// Partitions the lagging nodes from the rest. They are the `nodes / 2` nodes that follow
    /// `node` in cyclic order. `with_them` puts `node` on their side.
    pub(crate) fn partition_lagging(&mut self, node: usize, with_them: bool, lasts_ms: u64) {
        let nodes = self.plan.nodes;
        let lags = |far: usize| far <= nodes / 2 && (far > 0 || with_them);
        for (a, b) in (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b))) {
            if lags(a) != lags(b) {
                let (from, to) = ((node + a) % nodes, (node + b) % nodes);
                self.cut(from, to, lasts_ms * NANOS_PER_MS);
            }
        }
    }

    /// Crashes a node, empties its disk, and schedules its restart.
    pub(crate) fn replace_disk(&mut self, node: usize) {
        *self.stats.faults.entry(Fault::NewDisk).or_default() += 1;
        self.trace.note(self.now, &[16, node as u64], || {
            format!("FAULT node {} loses its disk and gets a new one", node + 1)
        });
        self.kill(node, true);
        self.oracle.record_data_loss(node, |_| true);
        for place in self.plan.places(node) {
            self.swap_disk(place, Disk::default(), SnapshotStore::default());
            self.nodes[place].is_corrupt = false;
        }
        let at = self.now + REPLACED_MS * NANOS_PER_MS;
        self.new_disk = Some(NewDisk { node, at });
        self.partition_lagging(node, true, REPLACED_MS + ALONE_MS);
        self.queue.push(at, Event::Start { node });
    }

    /// Whether a node waits for its new disk.
    pub(crate) fn waits_for_disk(&self, node: usize) -> bool {
        self.new_disk.as_ref().is_some_and(|new| new.node == node && self.now < new.at)
    }

    /// Whether the node's disk was replaced. It then counts towards the limit on corrupt disks.
    pub(crate) fn has_new_disk(&self, node: usize) -> bool {
        self.new_disk.as_ref().is_some_and(|new| new.node == node)
    }
}
