//! Command-line interface: one subcommand per suite.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::report::CompareArgs;
use crate::suites::all::AllArgs;
use crate::suites::catchup::CatchupArgs;
use crate::suites::cluster::ClusterArgs;
use crate::suites::core::{BareArgs, CoreArgs};
use crate::suites::cost::CostArgs;
use crate::suites::deployed::DeployedArgs;
use crate::suites::faults::FaultsArgs;
use crate::suites::reshard::ReshardArgs;
use crate::suites::scale::{FailoverArgs, IdleArgs, NodeArgs, ScaleArgs};
use crate::suites::shards::ShardsArgs;
use crate::suites::txn::TxnArgs;
use crate::suites::types::TypesArgs;
use crate::suites::wal::{OpenArgs, WalArgs};

const EXAMPLES: &str = "Examples:
  bench all --quick --dir /var/lib/flaredb --out report
  bench limits --dir /var/lib/flaredb
  bench cluster --target all --clients 50 --pipeline 1,16
  bench scale --dir /var/lib/flaredb --svg charts
  bench core --quick
  bench wal --dir /var/lib/flaredb --quick
  bench idle --groups 1000,10000,100000 --dir /var/lib/flaredb
  bench failover --groups 15000 --dir /var/lib/flaredb
  bench compare before/report.json after/report.json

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
    /// Run every suite and write an HTML and JSON report.
    All(AllArgs),
    /// Compare two saved results and report regressions.
    Compare(CompareArgs),
    /// Measure durable disk writes, loopback round trips and checksum speed.
    Limits(LimitsArgs),
    /// Measure client throughput and latency of FlareDB, ChainFire, Redis, Valkey, NATS and etcd.
    Cluster(ClusterArgs),
    /// Measure rates and round trips with a delay between nodes and clients on every node.
    Deployed(DeployedArgs),
    /// Measure the rate and cost of writes by active groups, data size and value size.
    Scale(ScaleArgs),
    /// Count instructions and cache misses per write and per read, with valgrind.
    Cost(CostArgs),
    /// Measure write latency while a restarted node catches up.
    Catchup(CatchupArgs),
    /// Measure write latency while a node is down, slow or half reachable.
    Faults(FaultsArgs),
    /// Measure write latency and copy rate while a group splits, against Valkey.
    Reshard(ReshardArgs),
    /// Measure cross-group transactions, forwarding, consistent cuts and single-key CPU cost.
    Txn(TxnArgs),
    /// Measure the write rate, memory and stalls of lists, sets and sorted sets, against Redis.
    Types(TypesArgs),
    /// Measure single-node throughput through the library API, by shard count.
    Shards(ShardsArgs),
    /// Measure the consensus core in one thread, without I/O.
    Core(CoreArgs),
    /// Measure WAL appends, stalls and recovery against other logs and the raw disk.
    Wal(WalArgs),
    /// Measure the CPU, memory and network cost of idle groups.
    Idle(IdleArgs),
    /// Measure the time to re-elect leaders after a node is killed.
    Failover(FailoverArgs),
    /// Run one node (child process of `scale`, `idle` and `failover`).
    #[command(hide = true)]
    Node(NodeArgs),
    /// Open one log and print timings as JSON (child process of `wal`).
    #[command(hide = true)]
    WalOpen(OpenArgs),
    /// Run only the commit loop of one consensus core, for profiling.
    #[command(hide = true)]
    CoreBare(BareArgs),
}

/// `bench limits`
#[derive(Debug, Args)]
pub(crate) struct LimitsArgs {
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 2)]
    pub(crate) seconds: u64,
    /// Also write the results to this file as JSON.
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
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
        let cli = Cli::try_parse_from(["bench", "cluster", "--clients", "0"]).unwrap();
        let Suite::Cluster(args) = cli.suite else {
            panic!("another suite");
        };
        assert!(args.plan().is_err());
    }
}
