//! `bench txn`: cross-group transactions, forwarding and batches.

mod parts;

use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum};
use serde_json::json;

use crate::error::BenchError;
use crate::load::{LoadArgs, OnError};
use crate::peers::{Cluster, ServerArgs, Setup};
use crate::report::{OURS, Report, median, range, ratios};
use crate::rows::{Metric, Results, Runner};

const EXAMPLES: &str = "Examples:
  bench txn --dir /var/lib/flaredb
  bench txn --part transactions,forwarding --seconds 5 --rounds 5";

/// Enough keys for several pairs per client.
const KEYS_MIN: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Operations on two groups, against etcd and Redis.
    Transactions,
    /// The standalone port, against direct requests to the leader.
    Forwarding,
    /// Pipelines and contended keys on the standalone port, against Redis.
    Batches,
}

/// Arguments of `bench txn`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct TxnArgs {
    /// Parts to run, comma-separated [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    part: Vec<Part>,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of rounds.
    #[arg(long, default_value_t = 3)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    rounds: usize,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// A run of the suite, to which each part adds its results.
struct Txn<'a> {
    args: &'a TxnArgs,
    runner: Runner,
    results: Results,
    report: Report,
    /// Lines to print below the table.
    notes: Vec<String>,
}

impl Txn<'_> {
    /// Adds the figures of a load, and returns their names.
    fn publish<const N: usize>(&mut self, load: &str, metrics: [Metric; N]) -> [String; N] {
        metrics.map(|metric| self.results.publish(load, metric, &mut self.report))
    }

    /// Notes the ratio of FlareDB's figure to that of `other`, and its range over the rounds.
    fn note_ratio(&mut self, what: &str, other: &str) {
        let both = [OURS.1, other].map(|who| self.report.figures().of(what, who));
        let [Some(ours), Some(theirs)] = both else { return };
        let ratios = ratios(&ours.rounds, &theirs.rounds);
        let ((low, high), rounds, ratio) = (range(&ratios), ratios.len(), median(ratios));
        let note = format!("{what}: {ratio:.3} × {other} ({low:.3}..{high:.3} in {rounds} rounds)");
        self.notes.push(note);
    }
}

/// Starts FlareDB, and reads its leaders once it is idle.
fn start_flaredb(setup: Setup) -> Result<Cluster, BenchError> {
    let mut cluster = Cluster::start_idle(setup)?;
    cluster.refresh_leaders()?;
    Ok(cluster)
}

pub(crate) fn run(args: &TxnArgs) -> Result<Report, BenchError> {
    let runs = |part: &Part| args.part.is_empty() || args.part.contains(part);
    if runs(&Part::Transactions) && args.load.keys < KEYS_MIN {
        return Err(BenchError::Usage(format!("--keys must be at least {KEYS_MIN}")));
    }
    let runner = Runner { on_error: OnError::Count, ..Runner::new(args.load, args.seconds) };
    let (results, report, notes) = Default::default();
    let mut txn = Txn { args, runner, results, report, notes };
    for part in Part::value_variants().iter().copied().filter(runs) {
        match part {
            Part::Transactions => txn.transactions(),
            Part::Forwarding => txn.forwarding(),
            Part::Batches => txn.batches(),
        }
    }
    txn.results.finish(&mut txn.report);
    println!("\n{}", txn.notes.join("\n"));
    Ok(txn.report.with_details(json!({ "rows": txn.results, "notes": txn.notes })))
}
