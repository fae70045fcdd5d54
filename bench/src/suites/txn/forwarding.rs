//! Single-key commands through a standalone port, against the same commands sent to the leader.

use std::net::SocketAddr;

use super::report::TxnReport;
use super::table::{P50, RATE};
use super::{CLIENTS, GROUPS, OURS, PIPELINE, TxnArgs, closed_loop, rotated};
use crate::error::BenchError;
use crate::load::{Keys, Measured, Routing, Shape, Target, Workload, key, slot};
use crate::peers::Running;
use crate::report::{Asked, Role};

const DIRECT: (Role, &str) = (Role::Limit, "direct");

#[derive(Clone, Copy, Debug)]
struct Load {
    workload: Workload,
    depth: usize,
    /// Whether it uses the keys of all groups, or only those that one other node leads.
    all_groups: bool,
}

const LOADS: [Load; 4] = [
    Load { workload: Workload::Get, depth: 1, all_groups: false },
    Load { workload: Workload::Set, depth: 1, all_groups: false },
    Load { workload: Workload::Set, depth: PIPELINE, all_groups: false },
    Load { workload: Workload::Set, depth: PIPELINE, all_groups: true },
];

impl Load {
    fn shape(self) -> Shape {
        closed_loop(self.workload, CLIENTS, self.depth)
    }

    fn name(self) -> String {
        let shape = self.shape();
        if self.all_groups {
            format!("standalone {shape}, all groups")
        } else {
            format!("forwarded {shape}")
        }
    }
}

pub(super) fn run(args: &TxnArgs, report: &mut TxnReport) {
    let result = (0..args.rounds).try_for_each(|round| measure_round(args, round, report));
    report.check("forwarding", result);
    for load in LOADS {
        let [rate, _] = [RATE, P50].map(|metric| report.publish(&load.name(), metric));
        report.note_ratio(&rate, DIRECT.1);
        if load.depth == 1 {
            report.ask(rate, Asked::Times(0.6, DIRECT.1));
        }
    }
}

fn measure_round(args: &TxnArgs, round: usize, report: &mut TxnReport) -> Result<(), BenchError> {
    let scratch = args.nodes.scratch("txn")?;
    let nodes = args.nodes.start_with_standalone(&scratch, GROUPS)?;
    let addresses = nodes.standalone_addresses();
    let mut running = nodes.into_running()?;
    args.fill(&mut running)?;
    for load in LOADS {
        for who in rotated([OURS, DIRECT], round) {
            let standalone = (who == OURS).then_some(&addresses[..]);
            let result = running.steadily(|running| measure(args, running, load, standalone));
            report.record(&load.name(), who, CLIENTS, result);
        }
    }
    Ok(())
}

/// Sends the load to the leaders, or through one of the `standalone` ports if they are given.
fn measure(
    args: &TxnArgs,
    running: &Running,
    load: Load,
    standalone: Option<&[(SocketAddr, SocketAddr)]>,
) -> Result<Measured, BenchError> {
    let (mut plan, mut target) = (args.plan(load.shape()), running.target.clone());
    let leader = target.endpoints[0];
    let only = |address| Target {
        endpoints: vec![address],
        routing: Routing::PerClient,
        ..running.target
    };
    if let (Routing::Slots(leaders), false) = (&running.target.routing, load.all_groups) {
        let led = (0..args.load.keys).filter(|number| leaders[slot(&key(*number))] == 0);
        let led = Vec::from_iter(led);
        if led.is_empty() {
            return Err(BenchError::Usage(format!("{leader} leads no key; raise --keys")));
        }
        (plan.keys, target) = (Keys::Listed(led.into()), only(leader));
    }
    if let Some(addresses) = standalone {
        let other = addresses.iter().find(|(cluster, _)| *cluster != leader);
        let missing = || BenchError::Usage("no other node has a standalone port".to_owned());
        target = only(other.ok_or_else(missing)?.1);
    }
    let measured = args.measure(running, &target, &plan)?;
    // A standalone port sends no redirect that would reveal a new leader.
    if measured.errors.count == 0 {
        running.check_leaders()?;
    }
    Ok(measured)
}
