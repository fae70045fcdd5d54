//! `bench txn`: cross-group transactions, forwarding, batches, consistent cuts and CPU cost.

mod batches;
mod cpu;
mod cuts;
mod forwarding;
mod report;
mod table;
mod transactions;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum};

use crate::error::BenchError;
use crate::load::{self, LoadArgs, Measured, OnError, Plan, Shape, Target, Workload};
use crate::machine::Machine;
use crate::nodes::NodesArgs;
use crate::peers::Running;
use crate::report::Role;

use report::TxnReport;

const EXAMPLES: &str = "Examples:
  bench txn --dir /var/lib/flaredb --baseline /opt/flaredb-old/flaredb
  bench txn --part transactions,forwarding --seconds 5 --rounds 5
  bench txn --part cuts --cut-groups 48,1000";

/// The number of groups outside the cuts part: the default for three nodes with one core each.
const GROUPS: usize = 6;
const CLIENTS: usize = 50;
const PIPELINE: usize = 16;
const OURS: (Role, &str) = (Role::Ours, "FlareDB");

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Operations on two groups, against etcd and Redis.
    Transactions,
    /// The standalone port, against direct requests to the leader.
    Forwarding,
    /// Pipelines and contended keys on the standalone port, against Redis.
    Batches,
    /// Write latency with and without consistent cuts.
    Cuts,
    /// Server CPU time per single-key command, against `--baseline`.
    Cpu,
}

/// Arguments of `bench txn`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct TxnArgs {
    /// Parts to run, comma-separated [default: all; cpu only with --baseline].
    #[arg(long, value_enum, value_delimiter = ',')]
    part: Vec<Part>,
    /// Path of the flaredb binary that the cpu part compares with.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Group counts of the cuts part, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "48,3000", value_parser = count())]
    cut_groups: Vec<usize>,
    /// Duration of each measurement, in seconds; the cuts part measures twice as long.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of rounds.
    #[arg(long, default_value_t = 3, value_parser = count())]
    rounds: usize,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    nodes: NodesArgs,
    /// Also write the results to this file as JSON.
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
}

fn count() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..)
}

impl TxnArgs {
    fn runs(&self, part: Part) -> bool {
        self.part.is_empty() || self.part.contains(&part)
    }

    /// Returns a plan that uses all keys and counts errors.
    fn plan(&self, shape: Shape) -> Plan {
        let measured = Duration::from_secs(self.seconds);
        let warmup = (measured / 4).min(Duration::from_secs(1));
        Plan { on_error: OnError::Count, ..self.load.plan(shape, warmup, measured) }
    }

    /// Writes every key, so that reads find a value.
    fn fill(&self, running: &mut Running) -> Result<(), BenchError> {
        let plan = Plan { on_error: OnError::Stop, ..self.plan(closed_loop(Workload::Set, 1, 1)) };
        running.steadily(|running| load::fill(&running.target, &plan))?;
        running.come_to_rest();
        Ok(())
    }

    /// Sends one load to `target`, which consists of addresses of `running`.
    fn measure(
        &self,
        running: &Running,
        target: &Target,
        plan: &Plan,
    ) -> Result<Measured, BenchError> {
        self.load.undisturbed(" ", || load::run(target, plan, || running.cpu_seconds()))
    }
}

fn closed_loop(workload: Workload, clients: usize, depth: usize) -> Shape {
    Shape { workload, clients, depth, rate: None }
}

/// Returns the items in the order of a round, so that each is first in turn.
fn rotated<T, const N: usize>(mut items: [T; N], round: usize) -> [T; N] {
    items.rotate_left(round % N);
    items
}

/// Measures and prints.
pub(crate) fn run(args: &TxnArgs) -> Result<TxnReport, BenchError> {
    if args.part.contains(&Part::Cpu) && args.baseline.is_none() {
        return Err(BenchError::Usage("--part cpu needs --baseline PATH".to_owned()));
    }
    if args.runs(Part::Transactions) && args.load.keys < transactions::KEYS_MIN {
        let minimum = transactions::KEYS_MIN;
        return Err(BenchError::Usage(format!("--keys must be at least {minimum}")));
    }
    let machine = Machine::look();
    machine.print();
    println!();
    let mut report = TxnReport::new(machine);
    if args.runs(Part::Transactions) {
        transactions::run(args, &mut report);
    }
    if args.runs(Part::Forwarding) {
        forwarding::run(args, &mut report);
    }
    if args.runs(Part::Batches) {
        batches::run(args, &mut report);
    }
    if args.runs(Part::Cuts) {
        cuts::run(args, &mut report);
    }
    match &args.baseline {
        _ if !args.runs(Part::Cpu) => {}
        Some(baseline) => cpu::run(args, baseline, &mut report),
        None => println!("the cpu part is skipped: it needs --baseline PATH"),
    }
    report.finish();
    Ok(report)
}
