//! `bench cluster`: the same load on FlareDB and its peers, in alternating rounds on fresh data.

mod args;
mod charts;
mod figures;
mod table;

use std::path::PathBuf;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::error::BenchError;
use crate::limits::{self, DiskRate, Loopback};
use crate::load::{self, Access, LoadArgs, Measured, Plan, Shape};
use crate::machine::Machine;
use crate::peers::{FlaredbOptions, Peer};
use crate::process::Scratch;
use crate::report::{Figures, Verdict, judge, print_goals};
use crate::suites::limits::print_disk;
pub(crate) use args::ClusterArgs;

/// Seconds that the limits are measured in each round.
const LIMITS: Duration = Duration::from_secs(1);

/// What to measure.
#[derive(Clone, Debug)]
pub(crate) struct ClusterPlan {
    pub(crate) peers: Vec<Peer>,
    pub(crate) flaredb: FlaredbOptions,
    pub(crate) shapes: Vec<Shape>,
    pub(crate) access: Option<Access>,
    pub(crate) load: LoadArgs,
    pub(crate) measured: Duration,
    pub(crate) rounds: usize,
    pub(crate) folder: PathBuf,
}

/// One run of one peer.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Run {
    /// Who was measured.
    pub(crate) peer: Peer,
    /// The load.
    #[serde(flatten)]
    pub(crate) shape: Shape,
    /// Which round, from 1.
    pub(crate) round: usize,
    /// Operations per second.
    pub(crate) per_second: f64,
    /// Median latency, in milliseconds.
    pub(crate) p50_millis: f64,
    /// 99th percentile of the latency, in milliseconds.
    pub(crate) p99_millis: f64,
    /// Processors that the servers kept busy on average.
    pub(crate) server_cores: f64,
    /// Operations per processor second of all servers together.
    pub(crate) per_cpu_second: f64,
    /// Processors that the load generator kept busy on average.
    pub(crate) client_cores: f64,
    /// Processors that everything else on the machine kept busy on average.
    pub(crate) other_cores: f64,
    /// Processors that the hypervisor took away on average.
    pub(crate) stolen_cores: f64,
    /// Every latency, in nanoseconds.
    #[serde(skip)]
    pub(crate) latency: Histogram<u64>,
}

/// Everything `bench cluster` found.
#[derive(Debug, Serialize)]
pub(crate) struct ClusterReport {
    machine: Machine,
    disk: Vec<DiskRate>,
    loopback: Vec<Loopback>,
    pub(crate) runs: Vec<Run>,
    pub(crate) invalid: Vec<String>,
    pub(crate) figures: Figures,
    pub(crate) verdicts: Vec<Verdict>,
}

impl ClusterReport {
    /// Whether every run that was asked for has a figure.
    pub(crate) fn is_valid(&self) -> bool {
        self.invalid.is_empty()
    }
}

/// Measures and prints.
pub(crate) fn run(plan: &ClusterPlan) -> Result<ClusterReport, BenchError> {
    let machine = Machine::look();
    machine.print();
    println!();
    let (mut disk, mut loopback) = (Vec::new(), Vec::new());
    let (mut runs, mut invalid) = (Vec::new(), Vec::new());
    for round in 1..=plan.rounds {
        let scratch = Scratch::new(&plan.folder, "disk")?;
        let rate = limits::disk(scratch.path(), 1, LIMITS)?;
        print!("round {round}  ");
        print_disk(&rate);
        disk.push(rate);
        loopback.push(limits::loopback(LIMITS / 4)?);
        for turn in 0..plan.peers.len() {
            // Each round somebody else first.
            let peer = plan.peers[(turn + round - 1) % plan.peers.len()];
            measure(plan, peer, round, &mut runs, &mut invalid);
        }
    }
    table::print(&runs, &disk);
    for invalid in &invalid {
        println!("no result: {invalid}");
    }
    let figures = figures::of(&runs, &disk, &loopback);
    let verdicts = judge(&figures, &figures::goals(&runs, &figures));
    print_goals(&verdicts);
    Ok(ClusterReport { machine, disk, loopback, runs, invalid, figures, verdicts })
}

/// One peer, started fresh, under every load. What goes wrong with one of them is no figure.
fn measure(
    plan: &ClusterPlan,
    peer: Peer,
    round: usize,
    runs: &mut Vec<Run>,
    invalid: &mut Vec<String>,
) {
    let mut refuse = |what: String, error: BenchError| {
        println!("round {round}  {what:<54} INVALID: {error}");
        invalid.push(format!("{what}: {error}"));
    };
    let started = Scratch::new(&plan.folder, "cluster")
        .and_then(|scratch| Ok((peer.start(scratch.path(), &plan.flaredb)?, scratch)));
    let (mut running, _scratch) = match started {
        Ok(started) => started,
        Err(error) => return refuse(peer.title().to_owned(), error),
    };
    running.come_to_rest();
    let mut filled = false;
    for &shape in &plan.shapes {
        let what = format!("{:<26} {shape}", peer.title());
        if peer == Peer::Nats && shape.workload.reads() {
            println!("round {round}  {what:<54} skipped: only writes are measured");
            continue;
        }
        let there = filled || !shape.workload.reads();
        let run = running.steadily(|running| {
            if !there {
                load::fill(&running.target, &plan.load(shape))?;
            }
            let label = format!("round {round}  {:<26}", peer.title());
            let once = || load::run(&running.target, &plan.load(shape), || running.cpu_seconds());
            Ok(figures(peer, shape, round, plan.load.undisturbed(&label, once)?))
        });
        match run {
            Ok(run) => {
                println!(
                    "round {round}  {what:<54} {:>9.0}/s  p50 {:>7.3} ms  p99 {:>7.3} ms",
                    run.per_second, run.p50_millis, run.p99_millis
                );
                filled |= shape.workload.reads();
                runs.push(run);
            }
            Err(error) => refuse(what, error),
        }
    }
}

impl ClusterPlan {
    fn load(&self, shape: Shape) -> Plan {
        let warmup = (self.measured / 2).min(Duration::from_secs(1));
        let plan = self.load.plan(shape, warmup, self.measured);
        Plan { access: self.access.unwrap_or(plan.access), ..plan }
    }
}

fn figures(peer: Peer, shape: Shape, round: usize, measured: Measured) -> Run {
    let seconds = measured.elapsed.as_secs_f64();
    Run {
        peer,
        shape,
        round,
        per_second: measured.per_second(),
        p50_millis: measured.millis(0.5),
        p99_millis: measured.millis(0.99),
        server_cores: measured.server_cpu / seconds,
        // Nobody here knows what servers elsewhere take.
        per_cpu_second: match measured.server_cpu {
            0.0 => 0.0,
            cpu => measured.ops as f64 / cpu,
        },
        client_cores: measured.client_cpu / seconds,
        other_cores: measured.other_cpu / seconds,
        stolen_cores: measured.steal / seconds,
        latency: measured.latency,
    }
}
