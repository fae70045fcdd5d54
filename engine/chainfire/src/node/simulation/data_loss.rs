//! Quarantines a node's log or puts an old copy of its disk back, with and without planted bugs.

use std::panic::catch_unwind;

use linearizability::{Verdict, check};
use test_support::settings::seeds;

use super::tests::observable;
use super::*;
use crate::node::incarnations::Incarnations;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    VotesAfterQuarantine,
    IgnoresOldCopy,
    ForgetsMarkerAtRestart,
}

#[derive(Default)]
pub(super) struct DataLoss {
    bug: Option<Bug>,
    incarnations: [Incarnations; NODES as usize],
    /// The latest incarnation of each node. Every peer is assumed to have seen it.
    seen: [u64; NODES as usize],
    /// A copy of a stopped node's directory.
    copy: Option<(usize, MemStorage, Incarnations, u64)>,
}

impl World {
    /// Damages a stopped node, unless another one is still recovering.
    pub(super) fn inject_data_loss(&mut self) {
        if self.data_loss.is_some() && self.rng.below(60) == 0 {
            // Further crashes, so that the loss often meets a member that is behind.
            let index = self.rng.below(NODES) as usize;
            self.kill(index);
        }
        let Some(loss) = &mut self.data_loss else { return };
        let index = self.rng.below(NODES) as usize;
        let is_old = |index: usize| {
            let mut started = loss.incarnations[index].clone();
            started.record_start(u64::MAX);
            started.is_older_than(loss.seen[index])
        };
        let is_recovering = |index: usize| {
            let node = &self.nodes[index];
            node.log_lost
                || node.replica.as_ref().is_some_and(Replica::is_log_lost)
                || is_old(index)
        };
        if self.nodes[index].replica.is_some() || (0..NODES as usize).any(is_recovering) {
            return;
        }
        let node = &mut self.nodes[index];
        match self.rng.below(30) {
            0 => {
                *node.disk.borrow_mut() = MemStorage::new((1..=NODES).map(NodeId));
                node.log_lost = loss.bug != Some(Bug::VotesAfterQuarantine);
            }
            1 if loss.copy.is_none() => {
                let (disk, file) = (node.disk.borrow().clone(), loss.incarnations[index].clone());
                loss.copy = Some((index, disk, file, loss.seen[index]));
            }
            2..=9 => {
                let is_outdated =
                    |copy: &mut (usize, _, _, u64)| copy.0 == index && copy.3 < loss.seen[index];
                if let Some((_, disk, file, _)) = loss.copy.take_if(is_outdated) {
                    (*node.disk.borrow_mut(), loss.incarnations[index]) = (disk, file);
                }
            }
            _ => {}
        }
    }

    /// Does what the host does at startup and on a greeting.
    pub(super) fn restrict_voting(&mut self, index: usize) {
        let (Some(loss), node) = (&mut self.data_loss, &mut self.nodes[index]) else { return };
        let (replica, incarnation) = (node.replica.as_mut().unwrap(), self.now + 1);
        loss.incarnations[index].record_start(incarnation);
        let seen = std::mem::replace(&mut loss.seen[index], incarnation);
        if node.log_lost {
            replica.start_with_lost_log();
        } else if loss.incarnations[index].is_older_than(seen)
            && loss.bug != Some(Bug::IgnoresOldCopy)
        {
            replica.mark_log_lost();
        }
    }

    pub(super) fn lift_restriction(&mut self, index: usize) {
        let (Some(loss), node) = (&mut self.data_loss, &mut self.nodes[index]) else { return };
        let Some(replica) = &mut node.replica else { return };
        replica.check_caught_up(Tick(self.now + 100), || {
            loss.incarnations[index].record_caught_up();
            true
        });
        node.log_lost = replica.is_log_lost() && loss.bug != Some(Bug::ForgetsMarkerAtRestart);
    }
}

/// Returns whether the run stayed linearizable. Panics on a fault or diverged replicas.
fn is_correct(seed: u64, bug: Option<Bug>) -> bool {
    let mut world = World::new(seed);
    world.data_loss = Some(DataLoss { bug, ..DataLoss::default() });
    (0..NODES as usize).for_each(|index| world.restrict_voting(index));
    // The cluster forms before any data is lost.
    while world.now < 200 {
        world.now += 1;
        world.pass();
    }
    check(&observable(world.run().0), 0, 2_000_000) == Verdict::Linearizable
}

#[test]
fn lost_logs_and_old_copies_lose_no_write() {
    seeds(20).for_each(|seed| assert!(is_correct(seed, None), "seed {seed}"));
}

#[test]
fn planted_bugs_are_found() {
    for bug in [Bug::VotesAfterQuarantine, Bug::IgnoresOldCopy, Bug::ForgetsMarkerAtRestart] {
        let fails = |seed: &u64| match catch_unwind(|| is_correct(*seed, Some(bug))) {
            Ok(is_correct) => !is_correct,
            // A cluster that stalls does not count: only lost entries do.
            Err(panic) => panic
                .downcast_ref::<String>()
                .is_some_and(|text| text.contains("CommittedConflict")),
        };
        let seed = (0..100).find(fails);
        println!("{bug:?}: seed {seed:?}");
        assert!(seed.is_some(), "{bug:?} was not found");
    }
}
