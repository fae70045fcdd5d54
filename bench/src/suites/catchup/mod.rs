//! `bench catchup`: write latency of other groups while a restarted node catches up.

mod fill;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use crate::error::BenchError;
use crate::machine::Machine;
use crate::nodes::{Nodes, NodesArgs};
use crate::probe::{Latency, Probe};
use crate::report::{Asked, Better, Figures, Goal, Role, Verdict, judge, print_goals};

use fill::fill;

const EXAMPLES: &str = "Examples:
  bench catchup --dir /var/lib/flaredb
  bench catchup --mib 256 --rate 200";

/// How many groups there are, and how many of them the large writes go to.
const GROUPS: usize = 16;
const FILLED: u64 = 4;
/// What the stretches are called that are held against each other.
const CATCHUP: &str = "it catches up";
const AWAY_PHASE: &str = "one away";
/// The node that is away.
const AWAY: usize = 3;
/// How long a node may take to catch up.
const PATIENCE: Duration = Duration::from_secs(600);
const LOOK: Duration = Duration::from_millis(250);
/// Nodes that took no snapshot for so long are done with what they were written.
const AT_REST: Duration = Duration::from_secs(3);

/// What `bench catchup` is asked for.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CatchupArgs {
    /// Data to write to distinct keys while the node is down, in MiB.
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Value size of that data, in bytes.
    #[arg(long, default_value_t = 4096)]
    bytes: usize,
    /// Rate of 128-byte SETs to the other groups, per second.
    #[arg(long, default_value_t = 500)]
    rate: u64,
    /// Duration of the warm-up and of each baseline phase, in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    #[command(flatten)]
    nodes: NodesArgs,
    /// Also write the results to this file as JSON.
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
}

/// What clients of other groups saw in one stretch of time.
#[derive(Debug, Serialize)]
struct Phase {
    name: &'static str,
    #[serde(flatten)]
    latency: Latency,
}

/// Everything `bench catchup` found.
#[derive(Debug, Serialize)]
pub(crate) struct CatchupReport {
    machine: Machine,
    mib: u64,
    catchup_seconds: f64,
    snapshot_bytes: u64,
    snapshots_installed: u64,
    phases: Vec<Phase>,
    pub(crate) figures: Figures,
    pub(crate) verdicts: Vec<Verdict>,
}

/// Measures and prints.
pub(crate) fn run(args: &CatchupArgs) -> Result<CatchupReport, BenchError> {
    let machine = Machine::look();
    machine.print();
    println!();
    let scratch = args.nodes.scratch("catchup")?;
    let mut nodes = args.nodes.start(&scratch, GROUPS)?;
    let probe = Probe::start(&nodes, FILLED, args.rate)?;
    let quiet = Duration::from_secs(args.seconds);
    let mut phases = Vec::new();
    let mut record = |name, probe: &Probe, from: Instant| -> Result<(), BenchError> {
        let latency = probe.between(from, Instant::now())?;
        println!("{name:<22} {latency}");
        phases.push(Phase { name, latency });
        Ok(())
    };
    wait(&probe, quiet)?;
    let from = Instant::now();
    wait(&probe, quiet)?;
    record("three nodes", &probe, from)?;
    nodes.kill(AWAY);
    fill(&nodes, FILLED, args.mib << 20, args.bytes)?;
    wait_until_at_rest(&nodes, &probe)?;
    let from = Instant::now();
    wait(&probe, quiet)?;
    record(AWAY_PHASE, &probe, from)?;
    let from = Instant::now();
    nodes.spawn(AWAY)?;
    let catchup = wait_until_caught_up(&nodes, &probe, from)?;
    record(CATCHUP, &probe, from)?;
    let from = Instant::now();
    wait(&probe, quiet)?;
    record("three nodes again", &probe, from)?;
    let sent = |node| nodes.number(node, "snapshot_bytes_sent").unwrap_or_default();
    let (figures, goals) = judged(&phases);
    let verdicts = judge(&figures, &goals);
    let report = CatchupReport {
        machine,
        mib: args.mib,
        catchup_seconds: catchup.as_secs_f64(),
        snapshot_bytes: sent(1) + sent(2),
        snapshots_installed: nodes.number(AWAY, "snapshots_installed").unwrap_or_default(),
        phases,
        figures,
        verdicts,
    };
    report.print();
    print_goals(&report.verdicts);
    Ok(report)
}

/// What others saw while the node caught up, beside the time before.
fn judged(phases: &[Phase]) -> (Figures, Vec<Goal>) {
    let (mut figures, what) = (Figures::default(), "a node catches up, p99 of other groups");
    for Phase { name, latency } in phases {
        let who = match *name {
            CATCHUP => (Role::Ours, "FlareDB"),
            name => (Role::Limit, name),
        };
        figures.add(what, who, ("ms", Better::Less), vec![latency.p99_millis]);
    }
    let asked = Asked::Times(2.0, AWAY_PHASE);
    (figures, vec![Goal { what: what.to_owned(), who: "FlareDB", asked }])
}

/// Lets time pass while the probe measures.
fn wait(probe: &Probe, time: Duration) -> Result<(), BenchError> {
    std::thread::sleep(time);
    probe.check()
}

/// Waits until the nodes that were written to take no snapshots any more.
fn wait_until_at_rest(nodes: &Nodes, probe: &Probe) -> Result<(), BenchError> {
    let taken = || [1, 2].map(|node| nodes.number(node, "snapshots_taken"));
    let (mut last, mut since) = (taken(), Instant::now());
    while since.elapsed() < AT_REST {
        wait(probe, LOOK)?;
        let now = taken();
        if now != last {
            (last, since) = (now, Instant::now());
        }
    }
    Ok(())
}

/// Waits until the node holds as many keys in each of the large groups as their leaders.
fn wait_until_caught_up(
    nodes: &Nodes,
    probe: &Probe,
    from: Instant,
) -> Result<Duration, BenchError> {
    let large = |node| -> Option<Vec<u64>> {
        let groups = nodes.groups(node)?;
        Some(groups.range(..=FILLED).map(|(_, group)| group.keys).collect())
    };
    let expected = large(1);
    while from.elapsed() < PATIENCE {
        wait(probe, LOOK)?;
        let held = large(AWAY);
        let (have, want) = (sum(&held), sum(&expected));
        eprint!("\r{have} of {want} keys after {:.1} s ", from.elapsed().as_secs_f64());
        if held.is_some() && held == expected {
            eprintln!();
            return Ok(from.elapsed());
        }
    }
    let seconds = PATIENCE.as_secs();
    Err(BenchError::Answer(format!("node {AWAY} did not catch up within {seconds} s")))
}

fn sum(keys: &Option<Vec<u64>>) -> u64 {
    keys.iter().flatten().sum()
}

impl CatchupReport {
    fn print(&self) {
        let p99 = |name| {
            let phase = self.phases.iter().find(|phase| phase.name == name);
            phase.map_or(0.0, |phase| phase.latency.p99_millis)
        };
        println!();
        println!(
            "caught up in {:.1} s: {} snapshots, {} MiB in total ({:.0} MiB/s)",
            self.catchup_seconds,
            self.snapshots_installed,
            self.snapshot_bytes >> 20,
            (self.snapshot_bytes >> 20) as f64 / self.catchup_seconds
        );
        println!(
            "p99 of other groups during catch-up: {:.2} x the three-node baseline, {:.2} x the \
             node-down baseline (goal: at most 2 x)",
            p99(CATCHUP) / p99("three nodes"),
            p99(CATCHUP) / p99(AWAY_PHASE)
        );
    }
}
