//! `bench catchup`: write latency of other groups while a restarted node catches up.

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::json;

use super::transfers::{self, Scenario, Transfer, TransferArgs};
use crate::error::BenchError;
use crate::load::{bulk_slot, bulk_write};
use crate::peers::{Cluster, NodesArgs, Peer, Setup};
use crate::probe::{Latency, Probe};
use crate::random::incompressible;
use crate::report::{Bound, MILLIS, OURS, Report, Role, print_table};
use crate::wait::poll;

const EXAMPLES: &str = "Examples:
  bench catchup --dir /var/lib/flaredb
  bench catchup --mib 256 --rate 200
  bench catchup --transfers --rtt 1,10,50
  bench catchup --transfers --row repair,on-disk-repair --rtt 10
  bench catchup --transfers --loaded --rtt 1 --rounds 5";

const GROUPS: usize = 16;
/// The bulk load goes to the groups up to this ID, and the probe to the others.
const FILLED: u64 = 4;
/// The keys that the bulk load writes to one group before it moves to the next.
const BATCH_KEYS: u64 = 16 << 10;
/// The names of the two phases that the goal compares.
const CATCHING_UP: &str = "it catches up";
const NODE_DOWN: &str = "one away";
/// The index of the node that is killed.
const KILLED: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(250);
/// Nodes that have taken no snapshot for this long have finished with the bulk load.
const SNAPSHOTS_IDLE: Duration = Duration::from_secs(3);

/// A measurement of `--transfers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Row {
    Repair,
    Move,
    OnDiskRepair,
}

/// Arguments of `bench catchup`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CatchupArgs {
    /// Data to write to distinct keys while the node is down, or before --transfers, in MiB.
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Value size of that data, in bytes (20000 by default with --transfers).
    #[arg(long, default_value_t = 4096)]
    #[arg(default_value_if("transfers", "true", transfers::VALUE_BYTES))]
    bytes: usize,
    /// Rate of 128-byte SETs to the other groups, per second.
    #[arg(long, default_value_t = 500)]
    rate: u64,
    /// Duration of the warm-up and of each baseline phase, in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Number of rounds of --transfers.
    #[arg(long, default_value_t = 1, requires = "transfers")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// Rows of --transfers, comma-separated [default: all; with --loaded, repair and move].
    #[arg(long, value_enum, value_delimiter = ',', requires = "transfers")]
    row: Vec<Row>,
    #[command(flatten)]
    transfer: TransferArgs,
    #[command(flatten)]
    nodes: NodesArgs,
}

impl CatchupArgs {
    fn selects(&self, row: Row) -> bool {
        let is_default = row != Row::OnDiskRepair || !self.transfer.is_loaded();
        if self.row.is_empty() { is_default } else { self.row.contains(&row) }
    }
}

/// The write latency of the other groups in one phase.
#[derive(Debug, Serialize)]
struct Phase {
    name: &'static str,
    #[serde(flatten)]
    latency: Latency,
}

pub(crate) fn run(args: &CatchupArgs) -> Result<Report, BenchError> {
    if args.transfer.is_enabled() {
        let selected: Vec<Transfer> =
            [(Row::Repair, Transfer::Repair), (Row::Move, Transfer::Move)]
                .into_iter()
                .filter_map(|(row, transfer)| args.selects(row).then_some(transfer))
                .collect();
        let scenario = Scenario {
            transfers: &selected,
            has_disk_repair: args.selects(Row::OnDiskRepair),
            nodes: &args.nodes,
            bytes: args.mib << 20,
            value_bytes: args.bytes as u64,
            rounds: args.rounds,
            probe_rate: args.rate,
            baseline: Duration::from_secs(args.seconds),
        };
        return transfers::run(&args.transfer, &scenario);
    }
    let link = args.transfer.single_link(args.rate)?;
    let mut cluster = Cluster::start(Setup { link, ..args.nodes.setup(Peer::Flaredb, GROUPS) })?;
    let probe = Probe::start(&cluster, FILLED, args.rate)?;
    let since =
        |name, from| probe.between(from, Instant::now()).map(|latency| Phase { name, latency });
    let baseline = |name| {
        let from = Instant::now();
        probe.run_for(Duration::from_secs(args.seconds))?;
        since(name, from)
    };
    baseline("warm-up")?;
    let mut phases = vec![baseline("three nodes")?];
    cluster.server(KILLED).kill();
    fill(&cluster, args.mib << 20, args.bytes)?;
    wait_for_snapshots(&cluster, &probe)?;
    phases.push(baseline(NODE_DOWN)?);
    let restarted = Instant::now();
    cluster.start_node(KILLED)?;
    wait_until_caught_up(&cluster, &probe)?;
    let seconds = restarted.elapsed().as_secs_f64();
    phases.push(since(CATCHING_UP, restarted)?);
    phases.push(baseline("three nodes again")?);

    let number = |node, name| cluster.info_number(node, name).unwrap_or_default();
    let bytes = number(0, "snapshot_bytes_sent") + number(1, "snapshot_bytes_sent");
    let (snapshots, mib) = (number(KILLED, "snapshots_installed"), bytes >> 20);
    let rate = mib as f64 / seconds;
    println!("caught up in {seconds:.1} s: {snapshots} snapshots, {mib} MiB ({rate:.0} MiB/s)");
    print_table(phases.iter().map(|phase| phase.latency.cells(phase.name)), "");
    let (mut report, what) = (Report::default(), "a node catches up, p99 of other groups");
    for &Phase { name, latency } in &phases {
        let who = if name == CATCHING_UP { OURS } else { (Role::Limit, name) };
        report.add(what, who, MILLIS, vec![latency.p99_millis]);
    }
    report.judge(what, Bound::Ratio(2.0, NODE_DOWN));
    Ok(report.with_details(json!({
        "mib": args.mib,
        "catchup_seconds": seconds,
        "snapshot_bytes": bytes,
        "snapshots_installed": snapshots,
        "phases": phases,
    })))
}

/// Writes `bytes` to distinct keys of the groups up to [`FILLED`].
fn fill(cluster: &Cluster, bytes: u64, value_bytes: usize) -> Result<(), BenchError> {
    let started = Instant::now();
    let wanted = bytes / value_bytes.max(1) as u64;
    let (mut done, mut next) = (0u64, 0u64);
    let value = incompressible(value_bytes);
    for group in (1..=FILLED).cycle() {
        if done >= wanted {
            break;
        }
        // Leaders may move between batches.
        let groups = cluster.groups(0).unwrap_or_default();
        let led = groups.get(&group).filter(|group| (1..=2).contains(&group.leader));
        let Some(at) = led else {
            std::thread::sleep(Duration::from_millis(50));
            continue;
        };
        let is_in_group = |n: &u64| (at.slots.0..=at.slots.1).contains(&bulk_slot(*n));
        let count = (wanted - done).min(BATCH_KEYS);
        let numbers: Vec<u64> = (next..).filter(is_in_group).take(count as usize).collect();
        bulk_write(cluster.client(at.leader - 1), &numbers, &value)?;
        next = numbers.last().map_or(next, |last| last + 1);
        done += count;
        let mib = (done * value_bytes as u64) >> 20;
        eprint!("\rwritten: {mib} MiB after {:.1} s ", started.elapsed().as_secs_f64());
    }
    eprintln!();
    Ok(())
}

/// Waits until the running nodes have stopped taking snapshots.
fn wait_for_snapshots(cluster: &Cluster, probe: &Probe) -> Result<(), BenchError> {
    let taken = || [0, 1].map(|node| cluster.info_number(node, "snapshots_taken"));
    let (mut last, mut since) = (taken(), Instant::now());
    while since.elapsed() < SNAPSHOTS_IDLE {
        probe.run_for(POLL)?;
        let now = taken();
        if now != last {
            (last, since) = (now, Instant::now());
        }
    }
    Ok(())
}

/// Waits until the restarted node has as many keys in each filled group as the first node.
fn wait_until_caught_up(cluster: &Cluster, probe: &Probe) -> Result<(), BenchError> {
    let keys = |node| -> Option<Vec<u64>> {
        Some(cluster.groups(node)?.range(..=FILLED).map(|(_, group)| group.keys).collect())
    };
    let sum = |keys: &Option<Vec<u64>>| keys.iter().flatten().sum::<u64>();
    let expected = keys(0);
    let result = poll("the restarted node to catch up", Duration::ZERO, TIMEOUT, || {
        probe.run_for(POLL)?;
        let held = keys(KILLED);
        eprint!("\r{} of {} keys ", sum(&held), sum(&expected));
        Ok(held.is_some() && held == expected)
    });
    eprintln!();
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parse_args;

    #[test]
    fn rows_can_be_selected_and_the_on_disk_repair_takes_no_load() {
        let selected = |line: &str| {
            let args: CatchupArgs = parse_args(line);
            [Row::Repair, Row::Move, Row::OnDiskRepair].map(|row| args.selects(row))
        };
        assert_eq!(selected("--transfers"), [true, true, true]);
        assert_eq!(selected("--transfers --loaded"), [true, true, false]);
        assert_eq!(selected("--transfers --row move,on-disk-repair"), [false, true, true]);
        let error = run(&parse_args("--transfers --loaded --row on-disk-repair")).unwrap_err();
        assert!(error.to_string().contains("--loaded"), "{error}");
    }
}
