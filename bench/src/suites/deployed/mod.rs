//! `bench deployed`: rates and round trips with a delay between nodes, several cores per node, and
//! clients on every node.

mod bullmq;
mod cluster;
mod report;
mod rows;

use std::collections::BTreeSet;

use clap::builder::PossibleValuesParser;
use clap::{Args, ValueEnum, value_parser};
use serde::Serialize;
use serde_json::json;

use self::cluster::Deployment;
use self::report::Entry;
pub(super) use self::rows::serial_plan;
use self::rows::{BULLMQ, ROWS, Row};
use crate::error::BenchError;
use crate::load::SLOTS;
use crate::network::Network;
use crate::peers::{NetworkArgs, NodesArgs};
use crate::report::Report;

const EXAMPLES: &str = "Examples:
  bench deployed --table rates --bullmq --dir /var/lib/flaredb
  bench deployed --table latency --rtt 20 --groups default
  bench deployed --row mset-own,incr-p16 --order key --counters commands,proposals
  bench deployed --target flaredb,flaredb-leases,redis --table rates --row get,mix-95
  bench deployed --target chainfire,etcd --nodes 5 --rtt 0.5";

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
enum Table {
    /// Many closed-loop clients.
    Rates,
    /// One client, on each node in turn.
    Latency,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Order {
    /// Use the server's setting.
    Default,
    /// Send `FLARE.ORDER KEY` first.
    Key,
}

/// A group count, or `None` for the server's default.
#[derive(Clone, Copy, Debug)]
struct Groups(Option<usize>);

fn parse_groups(text: &str) -> Result<Groups, String> {
    match text.parse() {
        Ok(count @ 1..=SLOTS) => Ok(Groups(Some(count))),
        _ if text == "default" => Ok(Groups(None)),
        _ => Err(format!("expected `default` or a number from 1 to {SLOTS}")),
    }
}

/// Arguments of `bench deployed`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DeployedArgs {
    /// Systems to measure, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "flaredb")]
    target: Vec<System>,
    /// Tables to measure, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "rates,latency")]
    table: Vec<Table>,
    /// Rows to measure, comma-separated [default: all but bullmq].
    #[arg(long, value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(BTreeSet::from(ROWS.map(|row| row.name))))]
    row: Vec<String>,
    /// Add the row bullmq, which needs Node.js with bullmq and ioredis in NODE_PATH.
    #[arg(long)]
    bullmq: bool,
    #[command(flatten)]
    network: NetworkArgs,
    /// Cores per FlareDB node.
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u16).range(1..))]
    cores: u16,
    /// FlareDB's group counts, comma-separated; `default` is the server's default.
    #[arg(long, value_delimiter = ',', default_value = "default,1", value_parser = parse_groups)]
    groups: Vec<Groups>,
    /// Order of the commands in a FlareDB client's pipeline.
    #[arg(long, value_enum, default_value = "default")]
    order: Order,
    /// FlareDB metrics whose increase per row, node and core is printed, comma-separated.
    #[arg(long, value_delimiter = ',')]
    counters: Vec<String>,
    /// Number of clients in the rates table.
    #[arg(long, default_value_t = 48, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Duration of each row of the rates table, in seconds.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Warm-up before each row of the rates table, in seconds.
    #[arg(long, default_value_t = 1)]
    warmup: u64,
    /// Requests per node in each row of the latency table.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u16).range(1..))]
    samples: u16,
    /// Number of load generator threads.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    #[command(flatten)]
    nodes: NodesArgs,
}

impl DeployedArgs {
    fn selects(&self, system: System, row: &Row) -> bool {
        let (is_implied, is_supported) = match row.name {
            // BullMQ sends no WAIT, so Redis would not wait for its replicas.
            BULLMQ => (self.bullmq, system.is_flaredb()),
            _ => (self.row.is_empty(), system.speaks_resp() || row.etcd_workload().is_some()),
        };
        let is_named = self.row.iter().any(|name| name == row.name);
        self.table.contains(&row.table) && is_supported && (is_implied || is_named)
    }
}

pub(crate) fn run(args: &DeployedArgs) -> Result<Report, BenchError> {
    let rows = |system| ROWS.iter().filter(move |row| args.selects(system, row));
    if let Some(system) = args.target.iter().find(|system| rows(**system).next().is_none()) {
        let name = system.name();
        return Err(BenchError::Usage(format!("--table and --row select no row for {name}")));
    }
    let NetworkArgs { nodes, rtt, .. } = args.network;
    let [rtt, idle] = [rtt, Network::measure_rtt(rtt)?].map(|t| t.as_secs_f64() * 1e3);
    println!("cluster  {nodes} nodes, {} cores per FlareDB node", args.cores);
    println!("RTT      {rtt:.2} ms; measured without load: {idle:.2} ms");
    let (mut report, mut entries) = (Report::default(), Vec::new());
    for &system in &args.target {
        let counts = if system.is_flaredb() { &args.groups[..] } else { &[Groups(None)] };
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
