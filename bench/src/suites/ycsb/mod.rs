//! `bench ycsb`: the crate `ranges` against etcd, and against its database without replication.

mod database;
mod node;
mod server;
mod splits;
mod subject;
mod unreplicated;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum, value_parser};
use serde_json::json;

use self::subject::{Subject, System};
use crate::error::{BenchError, Context};
use crate::load::{Access, Keys, Plan, RECORD_BYTES, Shape, Workload};
use crate::machine;
use crate::network::{Link, parse_millis};
use crate::peers::{Cluster, Peer, Setup};
use crate::report::{Bound, Report, distinct, print_figures};
use crate::rounds::schedule;
use crate::rows::{P50, P99, PER_CPU, RATE, Results};

pub(crate) use node::{NodeArgs, run as node};
pub(crate) use server::ServerArgs;
pub(crate) use unreplicated::run as unreplicated;

const EXAMPLES: &str = "Examples:
  bench ycsb --dir /var/lib/flaredb
  bench ycsb --system ranges,etcd --workload a --size 5x --rounds 1 --rtt 2
  bench ycsb --system ranges,etcd --workload a,b --size cached --mib 20 --clients 1
  bench ycsb --system ranges,rocksdb --workload a,b,e
  bench ycsb --workload splits";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Load {
    /// 50 % reads, 50 % updates.
    A,
    /// 95 % reads, 5 % updates.
    B,
    /// 95 % scans, 5 % inserts.
    E,
    /// A at a fixed rate, with and without splits; ranges only.
    Splits,
}

/// E is last, because it adds records.
const WORKLOADS: [(Load, Workload); 3] =
    [(Load::A, Workload::YcsbA), (Load::B, Workload::YcsbB), (Load::E, Workload::YcsbE)];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Size {
    /// The data fits in the database's cache.
    Cached,
    /// The data is five times the cache.
    #[value(name = "5x")]
    FiveTimes,
}

/// Arguments of `bench ycsb`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct YcsbArgs {
    /// Systems to measure, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "ranges,etcd,unreplicated,bare")]
    system: Vec<System>,
    /// Workloads to run, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "a,b,e,splits")]
    workload: Vec<Load>,
    /// Sizes of the data relative to the cache, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "cached,5x")]
    size: Vec<Size>,
    /// Size of the data, in MiB.
    #[arg(long, default_value_t = 160, value_parser = value_parser!(u32).range(5..))]
    mib: u32,
    /// Number of clients, each with one request in flight.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Number of load generator threads.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Duration of each measurement, in milliseconds.
    #[arg(long, default_value_t = 2_500, value_parser = value_parser!(u32).range(1..))]
    millis: u32,
    /// Number of rounds.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// Requests per second in the splits workload.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..))]
    split_rate: u32,
    /// Round-trip time between nodes, in milliseconds; 0 uses no relay.
    #[arg(long, default_value = "0", value_parser = parse_millis)]
    rtt: Duration,
    /// Seconds to wait at most for an idle machine before each measurement.
    #[arg(long, default_value_t = 3)]
    quiet: u64,
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

impl YcsbArgs {
    fn data_bytes(&self) -> u64 {
        u64::from(self.mib) << 20
    }

    fn records(&self) -> u64 {
        self.data_bytes() / RECORD_BYTES as u64
    }

    fn cache_bytes(&self, size: Size) -> u64 {
        match size {
            // Only a part of the cache holds blocks, and those include overwritten values.
            Size::Cached => self.data_bytes() * 8,
            Size::FiveTimes => self.data_bytes() / 5,
        }
    }

    fn plan(&self, workload: Workload) -> Plan {
        let shape = Shape::closed_loop(workload, self.clients.into(), 1);
        let measured = Duration::from_millis(self.millis.into());
        Plan {
            access: Access::Scrambled,
            has_records: true,
            threads: self.threads,
            warmup: measured / 4,
            measured,
            ..Plan::new(shape, Keys::First(self.records()), RECORD_BYTES)
        }
    }

    fn start(&self, peer: Peer, cache_bytes: u64) -> Result<Cluster, BenchError> {
        let own = std::env::current_exe().context("finding this executable")?;
        Cluster::start(Setup {
            program: (peer != Peer::Etcd).then_some(own),
            link: Link::new(self.rtt, None).if_limited(),
            arguments: vec![format!("--cache-bytes={cache_bytes}")],
            ..Setup::new(peer, &self.dir)
        })
    }

    /// Waits for the background work of the previous load, such as compaction.
    fn settle(&self) {
        if self.quiet > 0 && !machine::wait_until_quiet(Duration::from_secs(self.quiet)) {
            println!("  machine still busy after the --quiet timeout; continuing");
        }
    }
}

pub(crate) fn run(args: &YcsbArgs) -> Result<Report, BenchError> {
    if args.system.contains(&System::Rocksdb) && !cfg!(feature = "rocksdb") {
        let text = "this build lacks RocksDB; build and run it through .ci/rocksdb, with \
                    --features rocksdb";
        return Err(BenchError::Usage(text.to_owned()));
    }
    let (mut results, mut report) = (Results::default(), Report::default());
    let has_rates = args.workload.iter().any(|load| *load != Load::Splits);
    let has_splits = args.workload.contains(&Load::Splits) && args.system.contains(&System::Ranges);
    if !has_rates && !has_splits {
        return Err(BenchError::Usage("only ranges has splits; add it to --system".to_owned()));
    }
    let etcd = (has_rates && args.system.contains(&System::Etcd)).then(etcd_version).transpose()?;
    etcd.iter().for_each(|version| println!("{version}"));
    if has_rates {
        for &size in distinct(&args.size) {
            rates(args, size, &mut results, &mut report);
        }
    }
    if has_splits {
        splits::run(args, &mut report);
    }
    results.finish(&mut report);
    print_figures(report.figures(), "per replica: operations over the mean CPU time of a node");
    Ok(report.with_details(json!({ "etcd": etcd, "results": results })))
}

fn etcd_version() -> Result<String, BenchError> {
    let output = std::process::Command::new(Peer::Etcd.find_program()?).arg("--version").output();
    let output = output.context("running etcd --version")?.stdout;
    Ok(String::from_utf8_lossy(&output).lines().next().unwrap_or_default().to_owned())
}

/// Loads each system once, and lets the systems take turns at each workload.
fn rates(args: &YcsbArgs, size: Size, results: &mut Results, report: &mut Report) {
    let mut subjects = Vec::new();
    for &system in distinct(&args.system) {
        let (name, start) = (system.who().1, Instant::now());
        let subject = Subject::load(system, args.cache_bytes(size), args);
        if let Some(subject) = report.check(&format!("loading {name}"), subject) {
            println!("{name}: loaded {} records in {:.1?}", args.records(), start.elapsed());
            subjects.push((system, subject));
        }
    }
    for (_, workload) in WORKLOADS.into_iter().filter(|(load, _)| args.workload.contains(load)) {
        let place = if size == Size::Cached { "in cache" } else { "5 × cache" };
        let (name, plan) = (format!("{}, {place}", workload.title()), args.plan(workload));
        for (round, (system, subject)) in schedule(&subjects, args.rounds.into()) {
            let measure = || {
                if round == 1 {
                    subject.print_ranges()?;
                    if size == Size::Cached {
                        subject.warm_cache(args.records())?;
                    }
                }
                args.settle();
                subject.measure(&plan, round)
            };
            results.record(&name, system.who(), measure());
        }
        publish(&name, results, report);
        judge(&name, workload, args.clients, report);
    }
}

/// Adds the figures of one workload at one size.
fn publish(name: &str, results: &Results, report: &mut Report) {
    for metric in [RATE, P50, P99] {
        results.publish(name, metric, report);
    }
    let cost = per_replica(name);
    for system in System::value_variants() {
        let rounds = results.rounds(name, system.who().1, PER_CPU).into_iter();
        let rounds = rounds.map(|rate| rate * system.replicas() as f64).collect();
        report.add(&cost, system.who(), PER_CPU.unit(), rounds);
    }
}

/// Adds the goals of one workload at one size. Those for throughput assume batches.
fn judge(name: &str, workload: Workload, clients: u16, report: &mut Report) {
    let (ranges, etcd) = (Peer::Ranges.name(), Peer::Etcd.name());
    if clients == 1 {
        if workload != Workload::YcsbE {
            report.judge_system(name, ranges, Bound::Ratio(1.0, etcd));
        }
        return;
    }
    if workload == Workload::YcsbA {
        report.judge_system(name, ranges, Bound::Ratio(5.0, etcd));
    }
    report.judge_system(&per_replica(name), ranges, Bound::Ratio(0.5, System::Bare.who().1));
}

fn per_replica(name: &str) -> String {
    format!("{name}, per replica")
}
