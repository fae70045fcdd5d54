//! Server CPU time per pipelined single-key command, against another flaredb binary.

use std::path::Path;

use super::report::TxnReport;
use super::table::CPU;
use super::{CLIENTS, GROUPS, OURS, PIPELINE, TxnArgs, closed_loop, rotated};
use crate::error::BenchError;
use crate::load::{Shape, Workload};
use crate::report::{Asked, Role};

const BASELINE: (Role, &str) = (Role::Peer, "baseline");
/// Measurements per load and binary in each round. The goal's margin is small.
const REPEATS: usize = 3;

fn shapes() -> [Shape; 2] {
    [Workload::Get, Workload::Set].map(|workload| closed_loop(workload, CLIENTS, PIPELINE))
}

fn name(shape: Shape) -> String {
    format!("single-key {shape}")
}

pub(super) fn run(args: &TxnArgs, baseline: &Path, report: &mut TxnReport) {
    let result = (0..args.rounds).try_for_each(|round| measure(args, baseline, round, report));
    report.check("cpu", result);
    for shape in shapes() {
        let what = report.publish(&name(shape), CPU);
        report.note_ratio(&what, BASELINE.1);
        report.ask(what, Asked::Times(1.03, BASELINE.1));
    }
}

/// Starts a cluster of each binary and alternates between them. The other one is idle meanwhile.
fn measure(
    args: &TxnArgs,
    baseline: &Path,
    round: usize,
    report: &mut TxnReport,
) -> Result<(), BenchError> {
    let binaries = [(OURS, args.nodes.clone()), (BASELINE, args.nodes.with_binary(baseline))];
    let mut clusters = Vec::new();
    for (who, nodes) in rotated(binaries, round) {
        let scratch = nodes.scratch("txn")?;
        let mut running = nodes.start(&scratch, GROUPS)?.into_running()?;
        args.fill(&mut running)?;
        clusters.push((who, running, scratch));
    }
    for shape in shapes() {
        let plan = args.plan(shape);
        for _ in 0..REPEATS {
            clusters.reverse();
            for (who, running, _) in &mut clusters {
                let result =
                    running.steadily(|running| args.measure(running, &running.target, &plan));
                report.record(&name(shape), *who, CLIENTS, result);
                if shape.workload == Workload::Set {
                    // Snapshots and segment preallocation outlast a write load.
                    running.come_to_rest();
                }
            }
        }
    }
    Ok(())
}
