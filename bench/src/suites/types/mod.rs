//! `bench types`: the write rate, memory and stalls of lists, sets and sorted sets.

mod fill;
mod stalls;

use clap::{Args, ValueEnum, value_parser};

use self::fill::TYPES;
use crate::error::BenchError;
use crate::load::LoadArgs;
use crate::peers::{Cluster, Peer, ServerArgs};
use crate::report::{Better, Bound, OURS, Report, print_figures, ratios};
use crate::rounds::rotated;
use crate::rows::table::COLLECTIONS;
use crate::rows::{RATE, Results, Runner};

const EXAMPLES: &str = "Examples:
  bench types --dir /var/lib/flaredb
  bench types --part rates --keys 1 --seconds 5
  bench types --part memory,stalls --elements 100000";

const PEERS: [Peer; 2] = [Peer::Flaredb, Peer::Redis];
/// The elements of each small collection in the memory part.
const SMALL_LEN: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Pipelined SET, LPUSH, SADD and ZADD.
    Rates,
    /// Resident memory per element.
    Memory,
    /// The longest stall while a collection is snapshotted, moved and deleted.
    Stalls,
}

/// Arguments of `bench types`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
#[command(mut_arg("bytes", |bytes| bytes.default_value("16")))]
#[command(mut_arg("keys", |keys| keys.default_value("1000")))]
pub(crate) struct TypesArgs {
    /// Parts to run, comma-separated [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    part: Vec<Part>,
    /// Number of elements in the memory and stalls parts.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(10..))]
    elements: u64,
    /// Duration of each rate measurement, in seconds.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of rounds of the rates and stalls parts.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    server: ServerArgs,
}

impl TypesArgs {
    /// Starts one Redis, or one FlareDB node with one core and one group.
    fn start_single(&self, peer: Peer) -> Result<Cluster, BenchError> {
        Cluster::start_idle(self.server.one_core(peer, 1, 1))
    }
}

pub(crate) fn run(args: &TypesArgs) -> Result<Report, BenchError> {
    let mut report = Report::default();
    let runs = |part| args.part.is_empty() || args.part.contains(&part);
    if runs(Part::Rates) {
        rates(args, &mut report)?;
    }
    if runs(Part::Memory) {
        memory(args, &mut report)?;
    }
    if runs(Part::Stalls) {
        stalls::run(args, &mut report)?;
    }
    print_figures(report.figures(), "memory: resident bytes per element; stall: the longest PING");
    Ok(report)
}

/// Measures pipelined writes to collections, relative to SET and to Redis.
fn rates(args: &TypesArgs, report: &mut Report) -> Result<(), BenchError> {
    let (mut runner, mut results) = (Runner::new(args.load, args.seconds), Results::default());
    runner.warmup = runner.measured / 4;
    for round in 1..=args.rounds as usize {
        for row in &COLLECTIONS {
            for &peer in rotated(&PEERS, round) {
                // The collections grow, so every attempt gets a new cluster.
                let measured = args.load.undisturbed(|| {
                    let mut cluster = Cluster::start_idle(args.server.setup(peer))?;
                    cluster.with_stable_leaders(|cluster| runner.attempt(cluster, row))
                })?;
                results.record(&row.name(), peer.who(), Ok(measured));
            }
        }
    }
    results.finish(report);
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
    Ok(())
}

/// Measures resident memory per element, in one large collection and in many small ones.
fn memory(args: &TypesArgs, report: &mut Report) -> Result<(), BenchError> {
    for kind in TYPES {
        for len in [args.elements, SMALL_LEN] {
            let keys = args.elements / len;
            let what = format!("memory, {}, {keys} × {len}", kind.name);
            println!("measuring {what}");
            for peer in PEERS {
                let cluster = args.start_single(peer)?;
                let empty = cluster.idle_resident_bytes();
                kind.fill(cluster.client(0), keys, len, args.load.bytes)?;
                let growth = cluster.idle_resident_bytes().saturating_sub(empty);
                let bytes = growth as f64 / (keys * len) as f64;
                report.add(&what, peer.who(), ("B", Better::Less), vec![bytes]);
            }
            report.judge(&what, Bound::Ratio(1.3, Peer::Redis.name()));
        }
    }
    Ok(())
}
