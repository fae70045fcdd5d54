//! `bench cost`: instructions and simulated cache misses per request, counted by cachegrind.

mod cachegrind;
mod ranges;
mod report;
mod runs;

use std::fmt;
use std::path::PathBuf;

use clap::{Args, ValueEnum, value_parser};
use serde::{Deserialize, Serialize};

use crate::error::BenchError;
use crate::report::Report;
use report::CostReport;
use runs::Runner;

/// The runs whose median decides on a suspected regression. One run can be several percent off.
const CONFIRMING_RUNS: u64 = 5;
/// FlareDB's default number of groups for each core of the cluster.
const GROUPS_PER_CORE: u64 = 2;

const EXAMPLES: &str = "Examples:
  bench cost --dir /var/lib/flaredb --json cost.json
  bench cost --system library --request write --groups 3000 --functions 40
  bench cost --system standalone --cores 4
  bench cost --check bench/cost/recorded.json

Build first: cargo build --release -p bench -p bench-cost";

/// The system under test. Its nodes, three unless stated, run in one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum System {
    /// The engine with a counter as its state machine.
    Library,
    /// The same counter behind the on-disk interface, without I/O.
    Disk,
    /// The crate `ranges` with six ranges, and a hash map in place of its database.
    Ranges,
    /// FlareDB with pipelines of 16 on the cluster port. The clients' work is not counted.
    Flaredb,
    /// FlareDB with 48 unpipelined clients on the cluster port.
    Cluster,
    /// FlareDB with 48 unpipelined clients on the standalone port.
    Standalone,
    /// FlareDB with pipelines of 16 on the standalone port.
    Pipelined,
    /// One FlareDB node of one core, with pipelines of 16 on the cluster port.
    SingleCluster,
    /// One FlareDB node of one core, with pipelines of 16 on the standalone port.
    SingleStandalone,
}

impl System {
    fn is_library(self) -> bool {
        matches!(self, Self::Library | Self::Disk)
    }

    fn is_unpipelined(self) -> bool {
        matches!(self, Self::Cluster | Self::Standalone)
    }

    fn uses_standalone_port(self) -> bool {
        matches!(self, Self::Standalone | Self::Pipelined | Self::SingleStandalone)
    }

    fn nodes(self) -> u64 {
        if matches!(self, Self::SingleCluster | Self::SingleStandalone) { 1 } else { 3 }
    }

    /// The group counts to measure.
    fn groups(self, args: &CostArgs) -> Vec<u64> {
        let default = |cores: &u64| cores * self.nodes() * GROUPS_PER_CORE;
        match self {
            Self::Library | Self::Disk | Self::Flaredb => args.groups.clone(),
            Self::Ranges | Self::SingleCluster | Self::SingleStandalone => vec![default(&1)],
            _ => args.cores.iter().map(default).collect(),
        }
    }

    fn supports(self, request: Request) -> bool {
        self == Self::Ranges || matches!(request, Request::Write | Request::Read)
    }

    /// The requests by which a run is longer than its base.
    fn requests(self, request: Request) -> u64 {
        match request {
            Request::Scan | Request::Transfer => 6_000,
            _ if self.is_unpipelined() => 20_000,
            _ => 60_000,
        }
    }

    /// The cores per node that go with this many groups.
    fn cores(self, groups: u64) -> u64 {
        match self {
            Self::Library | Self::Disk | Self::Flaredb => 1,
            _ => groups / (self.nodes() * GROUPS_PER_CORE),
        }
    }
}

/// The kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Request {
    /// A durable write of 128 bytes; SET in FlareDB.
    Write,
    /// A linearizable read; GET in FlareDB.
    Read,
    /// The same with read leases; ranges only.
    LeasedRead,
    /// A scan of 50 keys; ranges only.
    Scan,
    /// An atomic write of two keys in different ranges; ranges only.
    Transfer,
}

/// One row of the results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Point {
    system: System,
    request: Request,
    groups: u64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { system, request, groups } = *self;
        let (kind, command, call) = match request {
            Request::Write => ("write", "SET", "put"),
            Request::Read => ("read", "GET", "get"),
            Request::LeasedRead => ("", "", "leased get"),
            Request::Scan => ("", "", "scan"),
            Request::Transfer => ("", "", "transfer"),
        };
        let cores = system.cores(groups);
        f.pad(&match system {
            System::Library => format!("library {kind}, {groups} groups"),
            System::Disk => format!("disk {kind}, {groups} groups"),
            System::Ranges => format!("ranges {call}"),
            System::Flaredb => format!("FlareDB {command}, {groups} groups"),
            System::Cluster => format!("cluster {command}, {cores} cores"),
            System::Standalone => format!("standalone {command}, {cores} cores"),
            System::Pipelined => format!("pipelined standalone {command}, {cores} cores"),
            System::SingleCluster => format!("pipelined cluster {command}, one node"),
            System::SingleStandalone => format!("pipelined standalone {command}, one node"),
        })
    }
}

/// Arguments of `bench cost`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CostArgs {
    /// Systems to measure, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',')]
    #[arg(default_value = "library,disk,ranges,flaredb,cluster,standalone,pipelined,\
                           single-cluster,single-standalone")]
    system: Vec<System>,
    /// Requests to measure, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',')]
    #[arg(default_value = "write,read,leased-read,scan,transfer")]
    request: Vec<Request>,
    /// Group counts for library, disk and flaredb, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "6,300,3000")]
    #[arg(value_parser = value_parser!(u64).range(3..=16_384))]
    groups: Vec<u64>,
    /// Cores per node for cluster, standalone and pipelined, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "1,4")]
    #[arg(value_parser = value_parser!(u64).range(1..=64))]
    cores: Vec<u64>,
    /// Number of runs of each measurement; the median is reported.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    runs: u64,
    /// Number of functions to list for each measurement.
    #[arg(long, default_value_t = 12)]
    functions: usize,
    /// Exit with code 2 if a count is more than 5% above the one in this file from --json.
    /// The median of at least five runs decides.
    #[arg(long, value_name = "FILE")]
    check: Option<PathBuf>,
    /// Directory of the programs of bench-cost [default: that of this executable].
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Directory for temporary data, on a disk (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

pub(crate) fn run(args: &CostArgs) -> Result<Report, BenchError> {
    let recorded = args.check.as_deref().map(report::read_rows).transpose()?;
    let runner = Runner::new(args.programs.as_deref(), &args.dir)?;
    let mut report = CostReport::default();
    for run in 1..=args.runs {
        for &system in &args.system {
            for groups in system.groups(args) {
                let mut base = None;
                for &request in args.request.iter().filter(|it| system.supports(**it)) {
                    let point = Point { system, request, groups };
                    let functions = if run == 1 { args.functions } else { 0 };
                    report.add(point, &runner.measure(point, &mut base)?, functions);
                }
            }
        }
    }
    for point in recorded.as_deref().map(|rows| report.points_above(rows)).unwrap_or_default() {
        for _ in args.runs..CONFIRMING_RUNS {
            report.add(point, &runner.measure(point, &mut None)?, 0);
        }
    }
    Ok(report.finish(recorded.as_deref()))
}
