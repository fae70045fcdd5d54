//! Pipelines and contended keys on the standalone port, against one Redis.

use std::net::SocketAddr;
use std::ops::Range;

use super::report::TxnReport;
use super::table::{P50, RATE};
use super::transactions::{contended_pairs, initial_group_of, wait_for_transactions};
use super::{CLIENTS, GROUPS, PIPELINE, TxnArgs, closed_loop, rotated};
use crate::error::BenchError;
use crate::load::{Keys, Plan, Routing, Target, Workload};
use crate::peers::{FlaredbOptions, Peer};
use crate::report::{Asked, Role};

const COUNTERS: u64 = 1000;
const SCRIPT_CLIENTS: usize = 20;
const CONTENDERS: usize = 8;
const LONG_PIPELINE: usize = 500;
/// The share of Redis's rate that each load must reach.
const REDIS_SHARE: f64 = 0.15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Load {
    workload: Workload,
    clients: usize,
    depth: usize,
    /// The clients are spread over all nodes, as behind a load balancer.
    is_spread: bool,
}

const fn load(workload: Workload, clients: usize, depth: usize) -> Load {
    Load { workload, clients, depth, is_spread: false }
}

/// The loads that also run on Redis.
const LOADS: [Load; 11] = [
    load(Workload::Set, CLIENTS, PIPELINE),
    load(Workload::Get, CLIENTS, PIPELINE),
    load(Workload::Incr, CLIENTS, PIPELINE),
    load(Workload::MsetTen, CLIENTS, 1),
    load(Workload::Mset, CLIENTS, 1),
    load(Workload::Script, SCRIPT_CLIENTS, 1),
    load(Workload::TaggedScript, SCRIPT_CLIENTS, 1),
    load(Workload::SetGet, 1, LONG_PIPELINE),
    load(Workload::RateLimit, 1, LONG_PIPELINE),
    Load { is_spread: true, ..load(Workload::Mset, CLIENTS, 1) },
    Load { is_spread: true, ..load(Workload::Script, SCRIPT_CLIENTS, 1) },
];

impl Load {
    fn name(self) -> String {
        let shape = closed_loop(self.workload, self.clients, self.depth);
        format!("{} {shape}", if self.is_spread { "all nodes:" } else { "one node:" })
    }

    fn is_contended(self) -> bool {
        matches!(self.workload, Workload::Mset | Workload::Script)
    }

    /// A load on FlareDB that must not be slower than another, and what to call that one.
    fn comparison(self) -> Option<(Self, Self, &'static str)> {
        if self.depth > 1 {
            return Some((self, Self { depth: 1, ..self }, "no pipeline"));
        }
        let one = Self { clients: 1, is_spread: false, ..self };
        self.is_contended().then_some((Self { clients: CONTENDERS, ..self }, one, "one client"))
    }

    /// The first `count` keys have values. Each kind of counter has its own keys after them.
    fn keys(self, count: u64) -> Keys {
        let range = |nth: u64| count + nth * COUNTERS..count + (nth + 1) * COUNTERS;
        let pair = |keys: Range<u64>| {
            let all = contended_pairs(&|number| initial_group_of(keys.start + number));
            Keys::SharedPairs([all[0].map(|number| keys.start + number)].into())
        };
        match self.workload {
            Workload::Incr => Keys::Listed(range(0).collect()),
            Workload::RateLimit => Keys::Listed(range(1).collect()),
            Workload::Mset => pair(range(2)),
            Workload::Script | Workload::TaggedScript => pair(range(3)),
            _ => Keys::First(count),
        }
    }
}

/// The loads of a system. FlareDB also runs those that only its own are compared with.
fn loads_of(peer: Peer) -> Vec<Load> {
    let mut all = Vec::from(LOADS);
    let compared = LOADS.iter().filter_map(|load| load.comparison());
    for load in compared.flat_map(|(load, other, _)| [load, other]) {
        if peer == Peer::Flaredb && !all.contains(&load) {
            all.push(load);
        }
    }
    all
}

pub(super) fn run(args: &TxnArgs, report: &mut TxnReport) {
    for round in 0..args.rounds {
        for peer in rotated([Peer::Flaredb, Peer::Redis], round) {
            let result = measure(args, peer, report);
            report.check(&format!("batches, {}", peer.name()), result);
        }
    }
    for load in loads_of(Peer::Flaredb) {
        [RATE, P50].into_iter().for_each(|metric| drop(report.publish(&load.name(), metric)));
    }
    for load in LOADS {
        report.note_ratio(&load.name(), Peer::Redis.name());
        if !load.is_spread {
            report.ask(load.name(), Asked::Times(REDIS_SHARE, Peer::Redis.name()));
        }
        if let Some((load, other, name)) = load.comparison() {
            let rounds = report.rounds(&other.name(), RATE);
            report.add(&load.name(), (Role::Limit, name), RATE.unit, rounds);
            report.ask(load.name(), Asked::Times(1.0, name));
        }
    }
}

/// Starts one system with empty data, and runs its loads.
fn measure(args: &TxnArgs, peer: Peer, report: &mut TxnReport) -> Result<(), BenchError> {
    let scratch = args.nodes.scratch("txn")?;
    let (mut running, ports): (_, Vec<SocketAddr>) = if peer == Peer::Flaredb {
        let nodes = args.nodes.start_with_standalone(&scratch, GROUPS)?;
        let ports = nodes.standalone_addresses().iter().map(|(_, port)| *port).collect();
        let running = nodes.into_running()?;
        wait_for_transactions(&running, contended_pairs(&initial_group_of)[0])?;
        (running, ports)
    } else {
        let running = peer.start(scratch.path(), &FlaredbOptions::default())?;
        let ports = running.target.endpoints.clone();
        (running, ports)
    };
    args.fill(&mut running)?;
    for load in loads_of(peer) {
        let endpoints = ports[..if load.is_spread { ports.len() } else { 1 }].to_vec();
        let target = Target { endpoints, routing: Routing::PerClient, ..running.target };
        let shape = closed_loop(load.workload, load.clients, load.depth);
        let plan = Plan { keys: load.keys(args.load.keys), ..args.plan(shape) };
        let result = args.measure(&running, &target, &plan);
        report.record(&load.name(), (peer.role(), peer.name()), load.clients, result);
    }
    Ok(())
}
