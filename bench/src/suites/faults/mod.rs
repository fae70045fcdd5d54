//! `bench faults`: write latency before, during and after a node is killed or paused, and during
//! faults that last.

mod inject;
mod lasting;

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::json;

use crate::error::BenchError;
use crate::peers::{Cluster, NodesArgs, Peer};
use crate::probe::{Latency, Probe};
use crate::report::{Axis, Chart, Line, MILLIS, OURS, Report, Role, print_table};

const EXAMPLES: &str = "Examples:
  bench faults --dir /var/lib/flaredb
  bench faults --fault kill --rate 2000 --json faults.json
  bench faults --fault cut-link,slow-disk,packet-loss --target flaredb,chainfire,etcd";

const GROUPS: usize = 16;
/// The durations before, during and after the fault.
const BEFORE: Duration = Duration::from_secs(2);
const DURING: Duration = Duration::from_secs(4);
const AFTER: Duration = Duration::from_secs(4);
/// The resolution of the timeline.
const STEP: Duration = Duration::from_millis(50);

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Fault {
    /// Kill the node with `SIGKILL`, then restart it.
    Kill,
    /// Pause the node with `SIGSTOP`, then resume it.
    Pause,
    /// Drop all packets between two nodes.
    CutLink,
    /// Make each write of the node take up to 200 ms.
    SlowDisk,
    /// Drop 20% of the packets between the node and its peers.
    PacketLoss,
    /// Freeze the disk of the node.
    HungLeader,
    /// Freeze the disk of the node with the fewest leaders.
    HungFollower,
    /// Stop the node with `SIGTERM`.
    Terminate,
    /// Slow down the disks of all nodes.
    AllDisksSlow,
    /// Inject nothing, to measure beside other work on the machine.
    None,
}

impl Fault {
    fn is_lasting(self) -> bool {
        !matches!(self, Self::Kill | Self::Pause)
    }

    /// Returns the word for `Kill` or `Pause` in figure names.
    fn title(self) -> &'static str {
        if self == Self::Kill { "killed" } else { "paused" }
    }
}

/// Arguments of `bench faults`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct FaultsArgs {
    /// Faults to inject, comma-separated; each gets a new cluster.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill,pause")]
    fault: Vec<Fault>,
    /// Total rate of 128-byte SETs, per second.
    #[arg(long, default_value_t = 1000)]
    rate: u64,
    #[command(flatten)]
    nodes: NodesArgs,
    #[command(flatten)]
    lasting: lasting::LastingArgs,
}

/// The write latencies around one kill or pause.
#[derive(Debug, Serialize)]
struct Outage {
    fault: Fault,
    before: Latency,
    during: Latency,
    after: Latency,
    /// Seconds, and the longest wait of a write that was due then, in milliseconds.
    timeline: Vec<(f64, f64)>,
}

/// Checks the arguments. For a lasting fault, executes this program again in a network namespace.
pub(crate) fn prepare(args: &FaultsArgs) -> Result<(), BenchError> {
    let (long, short): (Vec<Fault>, Vec<_>) = args.fault.iter().partition(|it| it.is_lasting());
    if !short.is_empty() && args.lasting.target.iter().any(|it| *it != lasting::System::Flaredb) {
        let text =
            "kill and pause run only against flaredb; omit --target or choose another --fault";
        return Err(BenchError::Usage(text.into()));
    }
    if !long.is_empty() {
        inject::isolate()?;
    }
    Ok(())
}

/// Measures each fault. Call [`prepare`] first.
pub(crate) fn run(args: &FaultsArgs) -> Result<Report, BenchError> {
    let (mut report, mut outages, mut lasting) = (Report::default(), Vec::new(), Vec::new());
    for &fault in args.fault.iter().filter(|fault| !fault.is_lasting()) {
        let outage = measure(args, fault)?;
        let Outage { before, during, after, .. } = outage;
        let legend = format!("The node with the most leaders is {}.", fault.title());
        let rows = [before.cells("before"), during.cells("during"), after.cells("after")];
        print_table(rows, &legend);
        let what = format!("a node is {}, longest wait of a write", fault.title());
        report.add(&what, OURS, MILLIS, vec![during.max_millis]);
        outages.push(outage);
    }
    for &fault in args.fault.iter().filter(|fault| fault.is_lasting()) {
        for &system in &args.lasting.target {
            let outcomes = lasting::measure(args, fault, system)?;
            print_table(outcomes.iter().map(lasting::Outcome::cells), lasting::LEGEND);
            lasting.extend(outcomes);
        }
    }
    report.add_chart(chart(&outages));
    Ok(report.with_details(json!({ "courses": outages, "lasting": lasting })))
}

fn measure(args: &FaultsArgs, fault: Fault) -> Result<Outage, BenchError> {
    let mut cluster = Cluster::start(args.nodes.setup(Peer::Flaredb, GROUPS))?;
    let probe = Probe::start(&cluster, 0, args.rate)?;
    probe.run_for(BEFORE)?;
    let started = Instant::now();
    probe.run_for(BEFORE)?;
    let node = most_leaders(&cluster);
    let began = Instant::now();
    match fault {
        Fault::Kill => cluster.server(node).kill(),
        _ => cluster.server(node).signal(libc::SIGSTOP)?,
    }
    probe.run_for(DURING)?;
    let ended = Instant::now();
    match fault {
        Fault::Kill => cluster.start_node(node)?,
        _ => cluster.server(node).signal(libc::SIGCONT)?,
    }
    probe.run_for(AFTER)?;
    Ok(Outage {
        fault,
        before: probe.between(started, began)?,
        during: probe.between(began, ended)?,
        after: probe.between(ended, Instant::now())?,
        timeline: probe.timeline(started, STEP),
    })
}

/// Returns the index of the node that leads the most groups.
fn most_leaders(cluster: &Cluster) -> usize {
    let groups = cluster.groups(0).unwrap_or_default();
    let led = |node: &usize| groups.values().filter(|group| group.leader == node + 1).count();
    (0..cluster.clients().len()).max_by_key(led).unwrap_or(0)
}

fn chart(outages: &[Outage]) -> Chart {
    let line = |outage: &Outage| Line {
        name: format!("a node is {}", outage.fault.title()),
        role: Role::Ours,
        points: outage.timeline.clone(),
    };
    Chart {
        title: "Maximum write latency by scheduled time".to_owned(),
        x: Axis::linear("seconds"),
        y: Axis::log("milliseconds"),
        lines: outages.iter().map(line).collect(),
        events: vec![
            (BEFORE.as_secs_f64(), "fault injected"),
            ((BEFORE + DURING).as_secs_f64(), "node returns"),
        ],
    }
}
