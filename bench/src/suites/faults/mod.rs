//! `bench faults`: write latency before, during and after a node is killed or paused, and during
//! faults that last.

mod inject;
mod lasting;

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::error::BenchError;
use crate::machine::Machine;
use crate::nodes::{Nodes, NodesArgs};
use crate::probe::{Latency, Probe};
use crate::report::{Axis, Better, Chart, Figures, Line, Role};

const EXAMPLES: &str = "Examples:
  bench faults --dir /var/lib/flaredb
  bench faults --fault kill --rate 2000 --json faults.json
  bench faults --fault cut-link,slow-disk,packet-loss --target flaredb,chainfire,etcd";

const GROUPS: usize = 16;
/// The time before the fault, with it, and after it.
const BEFORE: Duration = Duration::from_secs(2);
const DURING: Duration = Duration::from_secs(4);
const AFTER: Duration = Duration::from_secs(4);
/// Points of the timeline.
const STEP: Duration = Duration::from_millis(50);

/// What happens to a node.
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

    /// For a fault that does not last.
    fn title(self) -> &'static str {
        if self == Self::Kill { "killed" } else { "paused" }
    }
}

/// What `bench faults` is asked for.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct FaultsArgs {
    /// Faults to inject, comma-separated; each gets a new cluster.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill,pause")]
    pub(crate) fault: Vec<Fault>,
    /// Total rate of 128-byte SETs, per second.
    #[arg(long, default_value_t = 1000)]
    pub(crate) rate: u64,
    #[command(flatten)]
    nodes: NodesArgs,
    /// Also write the results to this file as JSON.
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
    #[command(flatten)]
    lasting: lasting::LastingArgs,
}

/// One fault and what came of it.
#[derive(Debug, Serialize)]
struct Course {
    fault: Fault,
    before: Latency,
    during: Latency,
    after: Latency,
    /// Seconds, and the longest wait of a write that was due then, in milliseconds.
    timeline: Vec<(f64, f64)>,
}

/// Everything `bench faults` found.
#[derive(Debug, Serialize)]
pub(crate) struct FaultsReport {
    machine: Machine,
    courses: Vec<Course>,
    lasting: Vec<lasting::Outcome>,
    pub(crate) figures: Figures,
}

/// Measures and prints.
pub(crate) fn run(args: &FaultsArgs) -> Result<FaultsReport, BenchError> {
    let (long, short): (Vec<Fault>, Vec<_>) = args.fault.iter().partition(|it| it.is_lasting());
    if !short.is_empty() && args.lasting.target.iter().any(|it| *it != lasting::System::Flaredb) {
        let text =
            "kill and pause run only against flaredb; omit --target or choose another --fault";
        return Err(BenchError::Usage(text.into()));
    }
    if !long.is_empty() {
        inject::isolate()?;
    }
    let machine = Machine::look();
    machine.print();
    println!();
    let (mut courses, mut figures) = (Vec::new(), Figures::default());
    for fault in short {
        let course = measure(args, fault)?;
        println!("the node with the most leaders is {}", fault.title());
        println!(
            "  before  {}\n  during  {}\n  after   {}",
            course.before, course.during, course.after
        );
        let what = format!("a node is {}, longest wait of a write", fault.title());
        let millis = vec![course.during.max_millis];
        figures.add(what, (Role::Ours, "FlareDB"), ("ms", Better::Less), millis);
        courses.push(course);
    }
    let mut lasting = Vec::new();
    long.first().inspect(|_| println!("{}", lasting::HEADING));
    for fault in long {
        for &system in &args.lasting.target {
            let outcomes = lasting::measure(args, fault, system)?;
            lasting.extend(outcomes.into_iter().inspect(|outcome| println!("{outcome}")));
        }
    }
    Ok(FaultsReport { machine, courses, lasting, figures })
}

fn measure(args: &FaultsArgs, fault: Fault) -> Result<Course, BenchError> {
    let scratch = args.nodes.scratch("faults")?;
    let mut nodes = args.nodes.start(&scratch, GROUPS)?;
    let probe = Probe::start(&nodes, 0, args.rate)?;
    let wait = |time| {
        thread::sleep(time);
        probe.check()
    };
    wait(BEFORE)?;
    let started = Instant::now();
    wait(BEFORE)?;
    let node = busiest(&nodes);
    let began = Instant::now();
    match fault {
        Fault::Kill => nodes.kill(node),
        _ => nodes.stand_still(node, true)?,
    }
    wait(DURING)?;
    let ended = Instant::now();
    match fault {
        Fault::Kill => nodes.spawn(node)?,
        _ => nodes.stand_still(node, false)?,
    }
    wait(AFTER)?;
    Ok(Course {
        fault,
        before: probe.between(started, began)?,
        during: probe.between(began, ended)?,
        after: probe.between(ended, Instant::now())?,
        timeline: probe.timeline(started, STEP),
    })
}

/// The node that leads most groups.
fn busiest(nodes: &Nodes) -> usize {
    let groups = nodes.groups(1).unwrap_or_default();
    let led = |node: &usize| groups.values().filter(|group| group.leader == *node).count();
    (1..=crate::nodes::NODES).max_by_key(led).unwrap_or(1)
}

impl FaultsReport {
    /// What clients saw, second by second.
    pub(crate) fn chart(&self) -> Chart {
        let line = |course: &Course| Line {
            name: format!("a node is {}", course.fault.title()),
            role: Role::Ours,
            points: course.timeline.clone(),
        };
        Chart {
            title: "Maximum write latency by scheduled time".to_owned(),
            x: Axis::even("seconds"),
            y: Axis::log("milliseconds"),
            lines: self.courses.iter().map(line).collect(),
            events: vec![
                (BEFORE.as_secs_f64(), "fault injected"),
                ((BEFORE + DURING).as_secs_f64(), "node returns"),
            ],
        }
    }
}
