//! `bench ycsb`: the crate `ranges` against etcd, PostgreSQL, and its own database without
//! replication.

mod bank;
mod bulk;
mod database;
mod eviction;
mod node;
mod outboxes;
mod reminders;
mod remote;
mod server;
mod splits;
mod subject;
mod transactions;
mod unreplicated;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum, value_parser};
use flaredb_settings::values::parse_duration;
use serde_json::json;

use self::subject::{Subject, System};
use crate::error::{BenchError, Context};
use crate::load::{Access, Keys, Plan, RECORD_BYTES, Shape, Workload};
use crate::machine;
use crate::network::Link;
use crate::peers::{Cluster, Peer, Setup};
use crate::report::{Bound, Report, distinct, print_figures};
use crate::rounds::schedule;
use crate::rows::{P50, P99, PER_CPU, RATE, Results};

pub(crate) use node::{NodeArgs, run as node};
pub(crate) use server::ServerArgs;
pub(crate) use unreplicated::run as unreplicated;

const EXAMPLES: &str = "Examples:
  bench ycsb --dir /var/lib/flaredb
  bench ycsb --system ranges,etcd --workload a --size 5x --rounds 1 --rtt 2ms
  bench ycsb --system ranges,etcd --workload a,b,e --size cached --clients 1,16,256 --rtt 0,10ms
  bench ycsb --system ranges,rocksdb --workload a,b,e
  bench ycsb --system ranges,remote,http,postgres --workload a,b,e --size cached --clients 1,16,256
  bench ycsb --workload splits,bulk
  bench ycsb --workload outboxes --rtt 10ms
  bench ycsb --workload transfer-uniform,transfer-hot,read-modify-write --clients 64
  bench ycsb --system remote,postgres --workload transfer-hot --clients 64 --remote-clients 64";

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
    /// A bulk load of all records, beside one by `put`; ranges only.
    Bulk,
    /// Timers, messages and watchers; ranges only.
    Outboxes,
    /// Transfers between uniformly chosen accounts. This and the following run only on ranges,
    /// remote, etcd and postgres.
    TransferUniform,
    /// Transfers between Zipfian accounts.
    TransferZipfian,
    /// Transfers from uniformly chosen accounts to one that sorts first, in the middle, or last.
    TransferHot,
    /// Transactions that read and increment one Zipfian key.
    ReadModifyWrite,
}

const TRANSACTIONS: [Load; 4] =
    [Load::TransferUniform, Load::TransferZipfian, Load::TransferHot, Load::ReadModifyWrite];

/// With more clients, requests share log entries and commits.
const UNBATCHED_CLIENTS_MAX: u16 = 16;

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
    /// The same, and the files are evicted from the page cache; not for etcd, postgres and bare.
    Disk,
}

/// Arguments of `bench ycsb`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct YcsbArgs {
    /// Systems to measure, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "ranges,etcd,unreplicated,bare")]
    system: Vec<System>,
    /// Workloads to run, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "a,b,e,splits,bulk")]
    workload: Vec<Load>,
    /// Sizes of the data relative to the cache, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "cached,5x,disk")]
    size: Vec<Size>,
    /// Size of the data, in MiB.
    #[arg(long, default_value_t = 160, value_parser = value_parser!(u32).range(5..))]
    mib: u32,
    /// Number of accounts in the transfer and read-modify-write workloads.
    #[arg(long, default_value_t = 100_000)]
    #[arg(value_parser = value_parser!(u64).range(64..=10_000_000))]
    accounts: u64,
    /// Number of ranges among which the accounts are divided evenly.
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u64).range(1..=64))]
    ranges: u64,
    /// Number of pending timers in the outboxes workload.
    #[arg(long, default_value_t = 1_000_000)]
    #[arg(value_parser = value_parser!(u64).range(64..=100_000_000))]
    timers: u64,
    /// Numbers of clients, comma-separated. Each has one request in flight.
    #[arg(long, value_delimiter = ',', default_value = "256")]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    clients: Vec<u16>,
    /// Number of separate remote clients that share those requests, in the system remote.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    remote_clients: u16,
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
    /// Round-trip times between nodes, comma-separated, such as 0,10ms; 0 uses no relay. The
    /// workloads splits, bulk and outboxes use the first.
    #[arg(long, value_delimiter = ',', default_value = "0", value_parser = parse_duration)]
    rtt: Vec<Duration>,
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
            Size::FiveTimes | Size::Disk => self.data_bytes() / 5,
        }
    }

    fn plan(&self, workload: Workload, clients: u16) -> Plan {
        let shape = Shape::closed_loop(workload, clients.into(), 1);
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

    fn start(&self, peer: Peer, size: Size, rtt: Duration) -> Result<Cluster, BenchError> {
        Cluster::start(self.setup(peer, size, rtt)?)
    }

    fn setup(&self, peer: Peer, size: Size, rtt: Duration) -> Result<Setup, BenchError> {
        let own = std::env::current_exe().context("finding this executable")?;
        Ok(Setup {
            program: (peer.is_ranges() || peer == Peer::Unreplicated).then_some(own),
            link: Link::new(rtt).if_limited(),
            cache_bytes: self.cache_bytes(size),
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
    let has_rates = WORKLOADS.iter().any(|(load, _)| args.workload.contains(load));
    let runs_on_ranges =
        |load| args.workload.contains(&load) && args.system.contains(&System::Ranges);
    let has_transactions = TRANSACTIONS.iter().any(|load| args.workload.contains(load));
    let has_ranges = args.system.contains(&System::Ranges);
    if has_transactions && !transactions::SYSTEMS.iter().any(|it| args.system.contains(it)) {
        let text = "only ranges, remote, etcd and postgres have transactions; add one to --system";
        return Err(BenchError::Usage(text.to_owned()));
    }
    if !has_rates && !has_transactions && !has_ranges {
        let text = "only ranges has splits, bulk loads and timers; add it to --system";
        return Err(BenchError::Usage(text.to_owned()));
    }
    let version_of = |system, peer| {
        let is_used = (has_rates || has_transactions) && args.system.contains(&system);
        is_used.then(|| version(peer)).transpose()
    };
    let etcd = version_of(System::Etcd, Peer::Etcd)?;
    let postgres = version_of(System::Postgres, Peer::Postgres)?;
    etcd.iter().chain(&postgres).for_each(|version| println!("{version}"));
    if has_rates {
        for &size in distinct(&args.size) {
            for &rtt in distinct(&args.rtt) {
                rates(args, (size, rtt), &mut results, &mut report);
            }
        }
    }
    if has_transactions {
        for &rtt in distinct(&args.rtt) {
            transactions::run(args, rtt, &mut results, &mut report);
        }
    }
    if runs_on_ranges(Load::Splits) {
        splits::run(args, &mut report);
    }
    if runs_on_ranges(Load::Bulk) {
        bulk::run(args, &mut report);
    }
    if runs_on_ranges(Load::Outboxes) {
        outboxes::run(args, &mut report);
    }
    results.finish(&mut report);
    let legend = "per replica: operations over the mean CPU time of a node";
    print_figures(report.figures(), if has_rates { legend } else { "" });
    Ok(report.with_details(json!({ "etcd": etcd, "postgres": postgres, "results": results })))
}

fn version(peer: Peer) -> Result<String, BenchError> {
    let output = std::process::Command::new(peer.find_program()?).arg("--version").output();
    let output = output.context(format!("asking {} for its version", peer.name()))?.stdout;
    Ok(String::from_utf8_lossy(&output).lines().next().unwrap_or_default().to_owned())
}

/// Loads each system once, and lets the systems take turns at each workload.
fn rates(
    args: &YcsbArgs,
    (size, rtt): (Size, Duration),
    results: &mut Results,
    report: &mut Report,
) {
    let mut subjects = Vec::new();
    for &system in distinct(&args.system).into_iter().filter(|it| it.runs_with(size, rtt)) {
        let (name, start) = (system.who().1, Instant::now());
        let subject = Subject::load(system, (size, rtt), args);
        if let Some(subject) = report.check(&format!("loading {name}"), subject) {
            println!("{name}: loaded {} records in {:.1?}", args.records(), start.elapsed());
            subjects.push((system, subject));
        }
    }
    for (_, workload) in WORKLOADS.into_iter().filter(|(load, _)| args.workload.contains(load)) {
        for (index, &clients) in distinct(&args.clients).into_iter().enumerate() {
            let (name, plan) =
                (row_name(workload, size, clients, rtt), args.plan(workload, clients));
            for (round, (system, subject)) in schedule(&subjects, args.rounds.into()) {
                let measure = || {
                    if (index, round) == (0, 1) {
                        subject.print_ranges()?;
                        if size == Size::Cached {
                            subject.warm_cache(args.records())?;
                        }
                    }
                    args.settle();
                    match size {
                        Size::Disk => subject.measure_evicted(&plan, round),
                        Size::Cached | Size::FiveTimes => subject.measure(&plan, round),
                    }
                };
                results.record(&name, system.who(), measure());
            }
            publish(&name, results, report);
            judge(&name, workload, clients, report);
        }
    }
}

fn row_name(workload: Workload, size: Size, clients: u16, rtt: Duration) -> String {
    let place = match size {
        Size::Cached => "in cache",
        Size::FiveTimes => "5 × cache",
        Size::Disk => "from disk",
    };
    with_clients_and_rtt(&format!("{}, {place}", workload.title()), clients, rtt)
}

fn with_clients_and_rtt(title: &str, clients: u16, rtt: Duration) -> String {
    let plural = if clients == 1 { "" } else { "s" };
    let name = format!("{title}, {clients} client{plural}");
    if rtt.is_zero() { name } else { format!("{name}, {} ms", rtt.as_secs_f64() * 1e3) }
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

/// Adds the goals of one row. Those beyond being ahead of etcd are for one client, or assume
/// batches.
fn judge(name: &str, workload: Workload, clients: u16, report: &mut Report) {
    let (ranges, has_batches) = (Peer::Ranges.name(), clients > UNBATCHED_CLIENTS_MAX);
    let ratio = match workload {
        Workload::YcsbA if clients == 1 => 2.0,
        Workload::YcsbA if has_batches => 5.0,
        _ => 1.0,
    };
    report.judge_system(name, ranges, Bound::Ratio(ratio, Peer::Etcd.name()));
    report.judge_system(name, System::Remote.who().1, Bound::Ratio(0.8, ranges));
    if has_batches {
        report.judge_system(&per_replica(name), ranges, Bound::Ratio(0.6, System::Bare.who().1));
    }
}

fn per_replica(name: &str) -> String {
    format!("{name}, per replica")
}
