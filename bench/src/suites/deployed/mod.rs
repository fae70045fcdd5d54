//! `bench deployed`: rates with a delay between nodes, several cores per node, and clients on every
//! node.

mod bullmq;
mod cluster;
mod report;
mod rows;

use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args, ValueEnum, value_parser};
use serde::Serialize;
use serde_json::json;

use self::cluster::Deployment;
use self::report::Entry;
use self::rows::{BULLMQ, ROWS, Row};
use crate::error::BenchError;
use crate::network::Network;
use crate::peers::ServerArgs;
use crate::report::Report;

/// The round-trip time between nodes.
const RTT: Duration = Duration::from_millis(10);
/// The cores of each FlareDB node.
const CORES: usize = 4;
/// FlareDB's group counts: the server's default, and one.
const GROUPS: [Option<usize>; 2] = [None, Some(1)];

const EXAMPLES: &str = "Examples:
  bench deployed --bullmq --dir /var/lib/flaredb
  bench deployed --row mset-own,incr-p16 --order key
  bench deployed --target flaredb,flaredb-leases,redis --row get,mix-95
  bench deployed --target chainfire,etcd";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum System {
    Flaredb,
    /// FlareDB with `read_leases = true`.
    FlaredbLeases,
    Redis,
    Chainfire,
    Etcd,
}

impl System {
    fn is_flaredb(self) -> bool {
        matches!(self, Self::Flaredb | Self::FlaredbLeases)
    }

    fn speaks_resp(self) -> bool {
        self.is_flaredb() || self == Self::Redis
    }

    fn name(self) -> &'static str {
        match self {
            Self::Flaredb => "FlareDB",
            Self::FlaredbLeases => "FlareDB, leases",
            Self::Redis => "Redis",
            Self::Chainfire => "ChainFire",
            Self::Etcd => "etcd",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Order {
    /// Use the server's setting.
    Default,
    /// Send `FLARE.ORDER KEY` first.
    Key,
}

/// Arguments of `bench deployed`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DeployedArgs {
    /// Systems to measure, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "flaredb")]
    target: Vec<System>,
    /// Rows to measure, comma-separated [default: all but bullmq].
    #[arg(long, value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(ROWS.map(|row| row.name)))]
    row: Vec<String>,
    /// Add the row bullmq, which needs Node.js with bullmq and ioredis in NODE_PATH.
    #[arg(long)]
    bullmq: bool,
    /// Order of the commands in a FlareDB client's pipeline.
    #[arg(long, value_enum, default_value = "default")]
    order: Order,
    /// Duration of each row, in seconds.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of load generator threads.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    #[command(flatten)]
    server: ServerArgs,
}

impl DeployedArgs {
    fn selects(&self, system: System, row: &Row) -> bool {
        let (is_implied, is_supported) = match row.name {
            // BullMQ sends no WAIT, so Redis would not wait for its replicas.
            BULLMQ => (self.bullmq, system.is_flaredb()),
            _ => (self.row.is_empty(), system.speaks_resp() || row.etcd_workload().is_some()),
        };
        let is_named = self.row.iter().any(|name| name == row.name);
        is_supported && (is_implied || is_named)
    }
}

pub(crate) fn run(args: &DeployedArgs) -> Result<Report, BenchError> {
    let rows = |system| ROWS.iter().filter(move |row| args.selects(system, row));
    if let Some(system) = args.target.iter().find(|system| rows(**system).next().is_none()) {
        let name = system.name();
        return Err(BenchError::Usage(format!("--row selects no row for {name}")));
    }
    let [rtt, idle] = [RTT, Network::measure_rtt(RTT)?].map(|t| t.as_secs_f64() * 1e3);
    println!("cluster  three nodes, {CORES} cores per FlareDB node");
    println!("RTT      {rtt:.2} ms; measured without load: {idle:.2} ms");
    let (mut report, mut entries) = (Report::default(), Vec::new());
    for &system in &args.target {
        let counts = if system.is_flaredb() { &GROUPS[..] } else { &[None] };
        for &groups in counts {
            let deployment = Deployment::start(args, system, groups)?;
            let groups = deployment.groups()?;
            for row in rows(system) {
                let entry = Entry::new((system, groups), row, deployment.measure(row));
                entry.log(&mut report);
                entries.push(entry);
            }
        }
    }
    report::print(&entries, rtt);
    Ok(report.with_details(json!({ "rtt_ms": rtt, "order": args.order, "rows": entries })))
}
