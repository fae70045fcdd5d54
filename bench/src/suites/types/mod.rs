//! `bench types`: the write rate of lists, sets and sorted sets.

use clap::{Args, value_parser};

use crate::error::BenchError;
use crate::load::LoadArgs;
use crate::peers::{Cluster, Peer, ServerArgs};
use crate::report::{Better, Bound, OURS, Report, print_figures, ratios};
use crate::rounds::rotated;
use crate::rows::table::COLLECTIONS;
use crate::rows::{RATE, Results, Runner};

const EXAMPLES: &str = "Examples:
  bench types --dir /var/lib/flaredb
  bench types --keys 1 --seconds 5";

const PEERS: [Peer; 2] = [Peer::Flaredb, Peer::Redis];
/// The size of each element.
const ELEMENT_BYTES: usize = 16;

/// Arguments of `bench types`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
#[command(mut_arg("keys", |keys| keys.default_value("1000")))]
pub(crate) struct TypesArgs {
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of rounds.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// Measures pipelined writes to collections, relative to SET and to Redis.
pub(crate) fn run(args: &TypesArgs) -> Result<Report, BenchError> {
    let load = LoadArgs { bytes: ELEMENT_BYTES, ..args.load };
    let (mut runner, mut results) = (Runner::new(load, args.seconds), Results::default());
    runner.warmup = runner.measured / 4;
    for round in 1..=args.rounds as usize {
        for row in &COLLECTIONS {
            for &peer in rotated(&PEERS, round) {
                // The collections grow, so every measurement gets a new cluster.
                let mut cluster = Cluster::start_idle(args.server.setup(peer))?;
                let measured = runner.measure(&mut cluster, row)?;
                results.record(&row.name(), peer.who(), Ok(measured));
            }
        }
    }
    let mut report = Report::default();
    results.finish(&mut report);
    let rates = |name: &str, peer: Peer| results.rounds(name, peer.name(), RATE);
    let to_redis = |name: &str| ratios(&rates(name, Peer::Flaredb), &rates(name, Peer::Redis));
    let set = COLLECTIONS[0].name();
    for row in COLLECTIONS {
        let name = row.name();
        for peer in PEERS {
            report.add(&name, peer.who(), ("/s", Better::More), rates(&name, peer));
        }
        if name != set {
            let what = format!("{}, ratio to Redis over that of SET", row.shape().workload.title());
            report.add(&what, OURS, ("", Better::More), ratios(&to_redis(&name), &to_redis(&set)));
            report.judge(&what, Bound::Value(0.8));
        }
    }
    print_figures(report.figures(), "");
    Ok(report)
}
