//! Command-line interface: one subcommand per suite.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::error::BenchError;
use crate::machine::Machine;
use crate::report::Report;
use crate::suites::{
    catchup, cluster, core, cost, deployed, reshard, scale, shards, txn, types, wal, ycsb,
};

const EXAMPLES: &str = "Examples:
  bench cluster --target all --clients 50 --pipeline 1,16
  bench scale --dir /var/lib/flaredb --svg charts
  bench core --quick
  bench wal --dir /var/lib/flaredb
  bench idle --groups 1000,10000,100000 --dir /var/lib/flaredb
  bench failover --groups 15000 --dir /var/lib/flaredb

Build first: cargo build --release -p flaredb -p chainfire -p bench --features bench/peers";

/// Benchmark FlareDB against comparable systems and this machine's hardware limits.
#[derive(Debug, Parser)]
#[command(version, after_help = EXAMPLES)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) suite: Suite,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Suite {
    /// Measure client throughput and latency of FlareDB, ChainFire, Redis, Valkey, NATS and etcd.
    Cluster(WithJson<cluster::ClusterArgs>),
    /// Measure rates with a delay between nodes and clients on every node.
    Deployed(WithJson<deployed::DeployedArgs>),
    /// Measure the rate and cost of writes by active groups, and the footprint of one node.
    Scale(WithJson<scale::ScaleArgs>),
    /// Count instructions and cache misses per write and per read, with valgrind.
    Cost(WithJson<cost::CostArgs>),
    /// Measure write latency while a restarted node catches up, or the rates of repair and move.
    Catchup(WithJson<catchup::CatchupArgs>),
    /// Measure write latency and copy rate while a group splits, against Valkey.
    Reshard(WithJson<reshard::ReshardArgs>),
    /// Measure cross-group transactions, forwarding and batches.
    Txn(WithJson<txn::TxnArgs>),
    /// Measure the write rate of lists, sets and sorted sets, against Redis.
    Types(WithJson<types::TypesArgs>),
    /// Measure YCSB and transactions on the crate `ranges`, against etcd and a single database.
    Ycsb(WithJson<ycsb::YcsbArgs>),
    /// Measure single-node throughput through the library API, by shard count.
    Shards(WithJson<shards::ShardsArgs>),
    /// Measure the consensus core in one thread, without I/O.
    Core(WithJson<core::CoreArgs>),
    /// Measure WAL appends and recovery against other logs and the raw disk.
    Wal(WithJson<wal::WalArgs>),
    /// Measure the CPU, memory and network cost of idle groups.
    Idle(WithJson<scale::IdleArgs>),
    /// Measure the time to re-elect leaders after a node is killed.
    Failover(WithJson<scale::FailoverArgs>),
    /// Run one node (child process of `scale`, `idle` and `failover`).
    #[command(hide = true)]
    Node(scale::NodeArgs),
    /// Run one node of `ranges` (child process of `ycsb`).
    #[command(hide = true)]
    YcsbNode(ycsb::NodeArgs),
    /// Serve the database without replication (child process of `ycsb`).
    #[command(hide = true)]
    YcsbDatabase(ycsb::ServerArgs),
    /// Open one log and print timings as JSON (child process of `wal`).
    #[command(hide = true)]
    WalOpen(wal::OpenArgs),
    /// Run only the commit loop of one consensus core (child process of `core`).
    #[command(hide = true)]
    CoreBare(core::BareArgs),
}

/// The arguments of a suite, with `--json`.
#[derive(Debug, Args)]
pub(crate) struct WithJson<T: Args> {
    /// Also write the results to this file as JSON.
    #[arg(long, display_order = 100)]
    json: Option<PathBuf>,
    #[command(flatten)]
    args: T,
}

impl<T: Args> WithJson<T> {
    /// Runs a suite, and prints and saves its report.
    fn run(&self, suite: fn(&T) -> Result<Report, BenchError>) -> Result<Report, BenchError> {
        let machine = Machine::detect();
        machine.print();
        let report = suite(&self.args)?;
        report.print_summary();
        if let Some(path) = &self.json {
            report.save_json(&machine, path)?;
        }
        report.into_result()
    }
}

impl Suite {
    pub(crate) fn run(&self) -> Result<Report, BenchError> {
        let no_report = |()| Report::default();
        match self {
            Self::Cluster(suite) => suite.run(cluster::run),
            Self::Deployed(suite) => suite.run(deployed::run),
            Self::Cost(suite) => suite.run(cost::run),
            Self::Catchup(suite) => suite.run(catchup::run),
            Self::Reshard(suite) => suite.run(reshard::run),
            Self::Txn(suite) => suite.run(txn::run),
            Self::Types(suite) => suite.run(types::run),
            Self::Ycsb(suite) => suite.run(ycsb::run),
            Self::Shards(suite) => suite.run(shards::run),
            Self::Core(suite) => suite.run(core::run),
            Self::Wal(suite) => suite.run(wal::run),
            Self::Scale(suite) => suite.run(scale::sweep),
            Self::Idle(suite) => suite.run(scale::idle),
            Self::Failover(suite) => suite.run(scale::failover),
            Self::Node(args) => scale::node(args).map(no_report),
            Self::YcsbNode(args) => ycsb::node(args).map(no_report),
            Self::YcsbDatabase(args) => ycsb::unreplicated(args).map(no_report),
            Self::WalOpen(args) => wal::open(args).map(no_report),
            Self::CoreBare(args) => core::bare(args).map(no_report),
        }
    }
}

/// Parses the arguments of one suite.
#[cfg(test)]
pub(crate) fn parse_args<T: Args>(line: &str) -> T {
    let command = T::augment_args(clap::Command::new("bench").no_binary_name(true));
    T::from_arg_matches(&command.try_get_matches_from(line.split_whitespace()).unwrap()).unwrap()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_examples_parse() {
        let command = Cli::command();
        let all = std::iter::once(&command).chain(command.get_subcommands());
        let examples = all.filter_map(|command| command.get_after_help());
        let examples: Vec<String> = examples.map(|text| text.to_string()).collect();
        assert!(examples.len() > 5);
        let lines = examples.iter().flat_map(|text| text.lines());
        for line in lines.filter(|line| line.starts_with("  bench")) {
            Cli::try_parse_from(line.split_whitespace()).unwrap();
        }
    }

    #[test]
    fn zero_clients_are_refused() {
        assert!(cluster::run(&parse_args("--clients 0")).is_err());
    }
}
