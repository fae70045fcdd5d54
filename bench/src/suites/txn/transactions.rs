//! Atomic operations on two keys, on FlareDB, etcd and Redis.

use std::ops::Range;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::report::TxnReport;
use super::table::{P50, P99, RATE};
use super::{CLIENTS, GROUPS, TxnArgs, closed_loop, rotated};
use crate::error::BenchError;
use crate::load::{self, Keys, OnError, Plan, Reply, SLOTS, Shape, Workload, ask, key, slot};
use crate::peers::{FlaredbOptions, Peer, Running};
use crate::report::{Asked, Role};

/// Enough keys for several pairs per client.
pub(super) const KEYS_MIN: u64 = 1000;
const CONTENDED_CLIENTS: usize = 64;
const CONTENDED_KEYS: usize = 4;
/// How long new nodes may refuse transactions because they do not know each other's version.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
const LONE_SET: &str = "SET";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    Mset,
    LoneMset,
    LoneSet,
    Mget,
    Exec,
    Contended,
}

impl Load {
    const ALL: [Self; 6] =
        [Self::Mset, Self::LoneMset, Self::LoneSet, Self::Mget, Self::Exec, Self::Contended];

    fn shape(self) -> Shape {
        let (workload, clients) = match self {
            Self::Mset => (Workload::Mset, CLIENTS),
            Self::LoneMset => (Workload::Mset, 1),
            Self::LoneSet => (Workload::Set, 1),
            Self::Mget => (Workload::Mget, CLIENTS),
            Self::Exec => (Workload::Exec, CLIENTS),
            Self::Contended => (Workload::Mset, CONTENDED_CLIENTS),
        };
        closed_loop(workload, clients, 1)
    }

    fn name(self) -> String {
        match self {
            Self::LoneSet => format!("one-group {}", self.shape()),
            Self::Contended => format!("two-group {}, {CONTENDED_KEYS} keys", self.shape()),
            _ => format!("two-group {}", self.shape()),
        }
    }

    /// etcd has no increment, and Redis's MGET would measure the load generator.
    fn runs_on(self, peer: Peer) -> bool {
        match self {
            Self::Mget => peer == Peer::Flaredb,
            Self::Exec => peer != Peer::Etcd,
            _ => true,
        }
    }

    /// `group_of` returns the group of a key number.
    fn keys(self, count: u64, group_of: &dyn Fn(u64) -> usize) -> Keys {
        match self {
            Self::LoneSet => Keys::First(count),
            Self::Contended => Keys::SharedPairs(contended_pairs(group_of)),
            // Counters need keys that hold no other value.
            Self::Exec => Keys::PrivatePairs(disjoint_pairs(count..2 * count, group_of)),
            _ => Keys::PrivatePairs(disjoint_pairs(0..count, group_of)),
        }
    }
}

/// Returns the group of a key number in a new cluster, counted from 0.
pub(super) fn initial_group_of(number: u64) -> usize {
    slot(&key(number)) * GROUPS / SLOTS
}

/// Returns pairs of keys in different groups. No key is in two pairs.
fn disjoint_pairs(numbers: Range<u64>, group_of: &dyn Fn(u64) -> usize) -> Arc<[[u64; 2]]> {
    let pairs = (numbers.start..numbers.end - 1).step_by(2).map(|first| [first, first + 1]);
    pairs.filter(|[first, second]| group_of(*first) != group_of(*second)).collect()
}

/// Returns every ordered pair of a few keys, each of which is in another group.
pub(super) fn contended_pairs(group_of: &dyn Fn(u64) -> usize) -> Arc<[[u64; 2]]> {
    let mut keys: Vec<u64> = Vec::new();
    for number in 0..KEYS_MIN {
        let is_new = keys.iter().all(|key| group_of(*key) != group_of(number));
        if is_new && keys.len() < CONTENDED_KEYS {
            keys.push(number);
        }
    }
    let pairs = keys.iter().flat_map(|first| keys.iter().map(|second| [*first, *second]));
    pairs.filter(|[first, second]| first != second).collect()
}

pub(super) fn run(args: &TxnArgs, report: &mut TxnReport) {
    for round in 0..args.rounds {
        for peer in rotated([Peer::Flaredb, Peer::Etcd, Peer::Redis], round) {
            let result = measure(args, peer, report);
            report.check(&format!("transactions, {}", peer.name()), result);
        }
    }
    for load in Load::ALL {
        let [rate, p50, _] = [RATE, P50, P99].map(|metric| report.publish(&load.name(), metric));
        if load == Load::Mset {
            report.note_ratio(&rate, Peer::Etcd.name());
            report.note_ratio(&rate, Peer::Redis.name());
            report.ask(rate, Asked::Times(2.0, Peer::Etcd.name()));
        } else if load == Load::LoneMset {
            let set = report.rounds(&Load::LoneSet.name(), P50);
            report.add(&p50, (Role::Limit, LONE_SET), P50.unit, set);
            report.note_ratio(&p50, LONE_SET);
            report.ask(p50, Asked::Times(4.0, LONE_SET));
        }
    }
}

/// Starts one system with empty data, and runs its loads.
fn measure(args: &TxnArgs, peer: Peer, report: &mut TxnReport) -> Result<(), BenchError> {
    let scratch = args.nodes.scratch("txn")?;
    let (mut running, first_slots) = if peer == Peer::Flaredb {
        let nodes = args.nodes.start(&scratch, GROUPS)?;
        let groups = nodes.groups(1).filter(|groups| groups.len() == GROUPS);
        let groups = groups.ok_or_else(|| BenchError::Answer("INFO lacks a group".to_owned()))?;
        let first_slots = groups.values().map(|group| group.slots.0).collect();
        let mut running = nodes.into_running()?;
        args.fill(&mut running)?;
        (running, first_slots)
    } else {
        let running = peer.start(scratch.path(), &FlaredbOptions::default())?;
        // A new etcd can stall for a second under its first load. FlareDB's first is the fill.
        let warmup =
            Plan { on_error: OnError::Stop, ..args.plan(closed_loop(Workload::Set, CLIENTS, 1)) };
        load::run(&running.target, &warmup, || 0.0)?;
        running.come_to_rest();
        // The peers have no groups; these ranges only make their pairs like FlareDB's.
        (running, Vec::from_iter((0..GROUPS).map(|group| group * SLOTS / GROUPS)))
    };
    let group_of = |number| {
        let slot = slot(&key(number));
        first_slots.iter().filter(|first| **first <= slot).count()
    };
    if peer == Peer::Flaredb {
        wait_for_transactions(&running, contended_pairs(&group_of)[0])?;
    }
    for load in Load::ALL.into_iter().filter(|load| load.runs_on(peer)) {
        let plan = Plan { keys: load.keys(args.load.keys, &group_of), ..args.plan(load.shape()) };
        let result = running.steadily(|running| args.measure(running, &running.target, &plan));
        report.record(&load.name(), (peer.role(), peer.name()), plan.clients, result);
    }
    Ok(())
}

/// Waits until every node serves a command on two groups.
pub(super) fn wait_for_transactions(running: &Running, pair: [u64; 2]) -> Result<(), BenchError> {
    let (started, [first, second]) = (Instant::now(), pair.map(key));
    for &node in &running.target.endpoints {
        while let Reply::Error(text) = ask(node, &[b"MGET", &first, &second])? {
            if started.elapsed() > READY_TIMEOUT {
                return Err(BenchError::Answer(format!("MGET of two groups: {text}")));
            }
            thread::sleep(Duration::from_millis(50));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_span_two_groups() {
        let group_of = |number| number as usize / 3;
        assert_eq!(*disjoint_pairs(0..11, &group_of), [[2, 3], [8, 9]]);
        let contended = contended_pairs(&group_of);
        assert_eq!(contended.len(), 12);
        assert!(contended.iter().flatten().all(|key| [0, 3, 6, 9].contains(key)));
    }
}
