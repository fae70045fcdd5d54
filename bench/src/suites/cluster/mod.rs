//! `bench cluster`: the same load on FlareDB and its peers, in alternating rounds on fresh data.

mod figures;

use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::json;

use crate::error::BenchError;
use crate::limits;
use crate::load::{LoadArgs, Shape, Workload};
use crate::peers::{Cluster, FlaredbMode, Peer, ServerArgs, Setup};
use crate::process::Scratch;
use crate::report::{Report, distinct};
use crate::rounds::rotated;
use crate::rows::{Results, Row, Runner, Sample};

const EXAMPLES: &str = "Examples:
  bench cluster --target all --clients 50 --pipeline 1,16 --seconds 5 --rounds 3
  bench cluster --target flaredb,redis --op get --json figures.json
  bench cluster --target chainfire,etcd --clients 1,64,256 --pipeline 1
  bench cluster --target replicated --clients 256 --pipeline 1,16";

/// How long the disk is measured in each round.
const LIMITS: Duration = Duration::from_secs(1);

fn target_names() -> PossibleValuesParser {
    let peers = Peer::value_variants().iter().filter_map(Peer::to_possible_value);
    PossibleValuesParser::new(
        peers.chain([
            PossibleValue::new("all").help("Same as `flaredb,redis,etcd`"),
            PossibleValue::new("replicated")
                .help("Same as `flaredb,redis-waitaof,valkey-waitaof,nats,etcd`"),
        ]),
    )
}

/// `bench cluster`
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ClusterArgs {
    /// Systems to measure, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "all", value_parser = target_names())]
    target: Vec<String>,
    /// Workloads, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "set")]
    op: Vec<Workload>,
    /// Client counts, comma-separated; a cluster client connects to every node.
    #[arg(long, value_delimiter = ',', default_value = "50")]
    clients: Vec<usize>,
    /// Pipeline depths (operations per batch), comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "1,16")]
    pipeline: Vec<usize>,
    /// Duration of each measurement, in seconds, after a warm-up of up to 1 s.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Number of rounds; each starts every system with empty data.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    server: ServerArgs,
}

impl ClusterArgs {
    fn validate(&self) -> Result<(), BenchError> {
        if self.clients.contains(&0) || self.pipeline.contains(&0) || self.seconds == 0 {
            let zero = "--clients, --pipeline and --seconds must be positive";
            return Err(BenchError::Usage(zero.to_owned()));
        }
        Ok(())
    }

    fn selects(&self, peer: Peer) -> bool {
        self.target.iter().any(|name| match name.as_str() {
            "all" => matches!(peer, Peer::Flaredb | Peer::Redis | Peer::Etcd),
            "replicated" => peer == Peer::Flaredb || Peer::REPLICATED.contains(&peer),
            name => Peer::from_str(name, false) == Ok(peer),
        })
    }

    fn setup(&self, peer: Peer) -> Setup {
        if peer == Peer::FlaredbStandalone {
            // `flaredb dev` has as many cores, but chooses its standalone port itself.
            let cores = std::thread::available_parallelism().map_or(1, |cpus| cpus.get().min(4));
            let flaredb = FlaredbMode::Processes(format!("cores = {cores}"));
            return Setup { flaredb, has_standalone: true, ..self.server.setup(peer) };
        }
        self.server.setup(peer)
    }

    /// Returns every combination of the listed workloads, clients and pipelines.
    fn shapes(&self) -> Vec<Shape> {
        let mut shapes = Vec::new();
        for &workload in &self.op {
            for &clients in &self.clients {
                let shape = |&depth| Shape::closed_loop(workload, clients, depth);
                shapes.extend(self.pipeline.iter().map(shape));
            }
        }
        shapes
    }
}

/// One round of one load on one system.
#[derive(Debug, Serialize)]
struct Run {
    peer: Peer,
    #[serde(flatten)]
    shape: Shape,
    round: usize,
    #[serde(flatten)]
    sample: Sample,
}

pub(crate) fn run(args: &ClusterArgs) -> Result<Report, BenchError> {
    args.validate()?;
    let peers = Vec::from_iter(Peer::value_variants().iter().filter(|peer| args.selects(**peer)));
    let (mut report, mut results) = (Report::default(), Results::default());
    let (mut disk, mut loopback, mut runs) = (Vec::new(), Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        let rate = limits::disk(Scratch::new(args.server.dir(), "disk")?.path(), 1, LIMITS)?;
        println!("round {round}: {:.0} serial durable 4 KiB disk writes/s", rate.per_second);
        disk.push(rate);
        loopback.push(limits::loopback(LIMITS / 4)?);
        for &&peer in rotated(&peers, round) {
            runs.extend(measure(args, peer, round, &mut results, &mut report));
        }
    }
    results.finish(&mut report);
    let shapes = distinct(runs.iter().map(|run| run.shape));
    for &shape in &shapes {
        figures::add(shape, &results, &disk, &loopback, &mut report);
    }
    Ok(report.with_details(json!({ "disk": disk, "loopback": loopback, "runs": runs })))
}

/// Starts one system and measures every load. A failure invalidates only this round of a load.
fn measure(
    args: &ClusterArgs,
    peer: Peer,
    round: usize,
    results: &mut Results,
    report: &mut Report,
) -> Vec<Run> {
    let mut runner = Runner::new(args.load, args.seconds);
    runner.warmup = (runner.measured / 2).min(Duration::from_secs(1));
    let (mut runs, mut is_filled) = (Vec::new(), false);
    let cluster = Cluster::start_idle(args.setup(peer));
    let Some(mut cluster) = report.check(peer.name(), cluster) else { return runs };
    for shape in args.shapes() {
        let (row, what) = (Row::new("{}", shape), format!("{}, {shape}", peer.name()));
        if shape.workload.reads() && peer == Peer::Nats {
            println!("{what} skipped: only writes are measured");
            continue;
        }
        let needs_fill = shape.workload.reads() && !is_filled;
        let filled = if needs_fill { cluster.fill(&runner.plan(shape)) } else { Ok(()) };
        let result = filled.and_then(|()| runner.measure(&mut cluster, &row));
        results.keep_lower_bound(&row.name(), peer.who(), &result);
        let Some(measured) = report.check(&what, result) else { continue };
        is_filled |= needs_fill;
        results.add(&row.name(), peer.who(), &measured);
        let sample = Sample::new(&measured);
        runs.push(Run { peer, shape, round, sample });
    }
    runs
}
