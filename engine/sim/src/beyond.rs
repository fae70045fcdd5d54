//! Faults outside Raft's fault model: a majority of the disks is corrupted, rolled back or wiped.
//!
//! Corruption is detectable, so every invariant still holds: nodes refuse to start, and no data is
//! missing once the disks are restored. A rolled-back or wiped disk looks healthy to its node, so
//! acknowledged writes are lost undetectably. After that the run only checks that nothing panics or
//! livelocks, each request gets one reply, no entry is applied twice, and a node with an intact
//! disk stops its replica rather than discard committed entries.

use std::collections::BTreeSet;

use crate::cluster::Cluster;
use crate::disk::Disk;
use crate::faults::{ActiveFault, Fault};
use crate::queue::Event;
use crate::snapshots::SnapshotStore;
use crate::{NANOS_PER_MS, Nanos};

/// A copy of a shard's durable state, to which it can be rolled back.
struct Image {
    disk: Disk,
    store: SnapshotStore,
    incarnation: u64,
}

/// The state of a run outside Raft's fault model.
#[derive(Default)]
pub(crate) struct Beyond {
    images: Vec<Image>,
    /// A majority was rolled back or wiped, so acknowledged writes may be lost.
    pub(crate) lost: bool,
}

/// The invariants that hold even after a majority has lost data.
const ALWAYS: [&str; 5] = ["panic", "One Answer", "Apply Once", "Committed Is Final", "Progress"];

impl Beyond {
    /// Whether this violation fails the run.
    pub(crate) fn counts(&self, what: &str) -> bool {
        !self.lost || ALWAYS.iter().any(|invariant| what.starts_with(invariant))
    }
}

impl Cluster {
    /// Schedules the copying of the disks, and then the failure of a majority.
    pub(crate) fn plan_beyond(&mut self) {
        let first = self.rng.between(1000, 4000) * NANOS_PER_MS;
        let second = first + self.rng.between(10, 3000) * NANOS_PER_MS;
        self.queue.push(first, Event::CopyDisks);
        self.queue.push(second, Event::FailMajority);
    }

    /// Copies every disk for a later rollback.
    pub(crate) fn take_images(&mut self) {
        let Some(beyond) = &mut self.beyond else { return };
        for node in &self.nodes {
            let (disk, store) =
                (node.disk.borrow().without_corruption(), node.store.borrow().clone());
            beyond.images.push(Image { disk, store, incarnation: node.incarnation });
        }
    }

    /// Corrupts, rolls back or wipes a majority of the disks.
    pub(crate) fn fail_majority(&mut self) {
        let all = self.plan.nodes;
        let many = self.rng.between(all as u64 / 2 + 1, all as u64) as usize;
        let mut nodes = BTreeSet::new();
        while nodes.len() < many {
            nodes.insert(self.rng.index(all));
        }
        let fault = [Fault::Rot, Fault::SetBack, Fault::Emptied][self.rng.index(3)];
        *self.stats.faults.entry(fault).or_default() += 1;
        self.trace.note(self.now, &[10, fault as u64, many as u64], || {
            let nodes: Vec<usize> = nodes.iter().map(|node| node + 1).collect();
            format!("BEYOND {fault:?} at nodes {nodes:?}")
        });
        // Crash all of them before any disk changes.
        nodes.iter().for_each(|node| self.kill(*node, true));
        for node in nodes {
            if fault == Fault::Rot {
                self.rot(node);
                continue;
            }
            self.oracle.record_data_loss(node, |_| true);
            for place in self.plan.places(node) {
                self.forget_disk(place, fault == Fault::SetBack);
            }
        }
    }

    fn rot(&mut self, node: usize) {
        let place = self.any_place(node);
        let (shard, rng) = (&mut self.nodes[place], &mut self.rng);
        let times = rng.between(1, 5);
        let mut disk = shard.disk.borrow_mut();
        shard.is_corrupt |= (0..times).fold(false, |any, _| disk.corrupt(rng) | any);
        drop(disk);
        let lasts: Nanos = self.rng.between(500, 5000) * NANOS_PER_MS;
        self.queue.push(self.now + lasts, Event::EndFault(ActiveFault::Corruption { node }));
    }

    fn forget_disk(&mut self, place: usize, back: bool) {
        let Some(beyond) = &mut self.beyond else { return };
        beyond.lost = true;
        let node = &mut self.nodes[place];
        let nothing =
            Image { disk: Disk::default(), store: SnapshotStore::default(), incarnation: 0 };
        let image = if back { beyond.images.get(place) } else { None }.unwrap_or(&nothing);
        *node.disk.borrow_mut() = image.disk.clone();
        *node.store.borrow_mut() = image.store.clone();
        node.incarnation = image.incarnation;
        (node.log, node.is_corrupt) = (None, false);
    }
}
