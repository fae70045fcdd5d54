//! `bench catchup`: write latency of other groups while a restarted node catches up.

use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use serde_json::json;

use super::transfers::{self, Scenario, Transfer, TransferArgs};
use crate::error::BenchError;
use crate::load::{bulk_slot, bulk_write};
use crate::peers::{Cluster, Peer, ServerArgs};
use crate::probe::{Latency, Probe};
use crate::random::incompressible;
use crate::report::{Bound, MILLIS, OURS, Report, Role, print_table};
use crate::wait::poll;

const EXAMPLES: &str = "Examples:
  bench catchup --dir /var/lib/flaredb
  bench catchup --mib 256
  bench catchup --transfers --rtt 1ms,10ms,50ms
  bench catchup --transfers --loaded --rtt 1ms --rounds 5";

const GROUPS: usize = 16;
/// The bulk load goes to the groups up to this ID, and the probe to the others.
const FILLED: u64 = 4;
/// The keys that the bulk load writes to one group before it moves to the next.
const BATCH_KEYS: u64 = 16 << 10;
/// The size of each value of the bulk load.
const VALUE_BYTES: usize = 4096;
/// The rate of 128-byte SETs to the other groups, per second.
const PROBE_RATE: u64 = 500;
/// The names of the two phases that the goal compares.
const CATCHING_UP: &str = "it catches up";
const NODE_DOWN: &str = "one away";
/// The index of the node that is killed.
const KILLED: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(250);
/// Nodes that have taken no snapshot for this long have finished with the bulk load.
const SNAPSHOTS_IDLE: Duration = Duration::from_secs(3);

/// Arguments of `bench catchup`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CatchupArgs {
    /// Data to write to distinct keys while the node is down, or before --transfers, in MiB.
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Duration of the warm-up and of each baseline phase, in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Number of rounds of --transfers.
    #[arg(long, default_value_t = 1, requires = "transfers")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    transfer: TransferArgs,
    #[command(flatten)]
    server: ServerArgs,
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
        let scenario = Scenario {
            transfers: &[Transfer::Repair, Transfer::Move],
            // The on-disk repair has no clients.
            has_disk_repair: !args.transfer.is_loaded(),
            server: &args.server,
            bytes: args.mib << 20,
            rounds: args.rounds,
            probe_rate: PROBE_RATE,
            baseline: Duration::from_secs(args.seconds),
        };
        return transfers::run(&args.transfer, &scenario);
    }
    let mut cluster = Cluster::start(args.server.processes(Peer::Flaredb, GROUPS))?;
    let probe = Probe::start(&cluster, FILLED, PROBE_RATE)?;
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
    fill(&cluster, args.mib << 20)?;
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
fn fill(cluster: &Cluster, bytes: u64) -> Result<(), BenchError> {
    let started = Instant::now();
    let wanted = bytes / VALUE_BYTES as u64;
    let (mut done, mut next) = (0u64, 0u64);
    let value = incompressible(VALUE_BYTES);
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
        let mib = (done * VALUE_BYTES as u64) >> 20;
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
