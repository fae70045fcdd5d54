//! Lasting faults: the latency on healthy nodes before a fault, in its first 10 s, and afterwards.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use clap::{Args, ValueEnum, value_parser};
use serde::Serialize;

use super::inject::{Disk, Firewall};
use super::{Fault, FaultsArgs};
use crate::control::Control;
use crate::error::BenchError;
use crate::load::{Plan, SerialClient, Target};
use crate::peers::metrics::total;
use crate::peers::{Cluster, NetworkArgs, Peer, Setup};
use crate::report::Cells;
use crate::suites::deployed::serial_plan;
use crate::wait::join;

/// The time before the fault: for the leaders to spread, and then for the baseline.
const WARMUP: Duration = Duration::from_secs(6);
const BEFORE: Duration = Duration::from_secs(3);
/// The time in which a cluster should adapt.
const ADAPTATION: Duration = Duration::from_secs(10);
/// A client's pause between two requests.
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum System {
    Flaredb,
    Chainfire,
    Etcd,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Faults other than kill and pause, which need root")]
pub(super) struct LastingArgs {
    /// Systems to measure, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "flaredb")]
    pub(super) target: Vec<System>,
    /// Cores per FlareDB node.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    cores: u16,
    /// Time to measure after the first 10 seconds of a fault, in seconds.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    #[command(flatten)]
    network: NetworkArgs,
}

/// When a request began and ended, and whether it succeeded.
type Sample = (Instant, Instant, bool);

/// The requests that ended in one period.
#[derive(Debug, Serialize)]
struct Period {
    requests: usize,
    errors: usize,
    p50_millis: f64,
    max_millis: f64,
    control_millis: f64,
}

impl Period {
    fn of(samples: &[Sample], control: &Control, from: Instant, to: Instant) -> Self {
        let within = || samples.iter().filter(|(_, end, _)| (from..to).contains(end));
        let mut times = Vec::from_iter(within().map(|(start, end, _)| *end - *start));
        times.sort_unstable();
        let millis = |time: Option<&Duration>| time.map_or(0.0, |it| it.as_secs_f64() * 1000.0);
        Self {
            requests: times.len(),
            errors: within().filter(|(.., is_ok)| !is_ok).count(),
            p50_millis: millis(times.get(times.len() / 2)),
            max_millis: millis(times.last()),
            control_millis: control.longest_between(from, to),
        }
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { p50_millis, max_millis, control_millis, errors, .. } = self;
        write!(f, "{p50_millis:>6.1} {max_millis:>6.0} {control_millis:>4.0} {errors:>4}")
    }
}

/// One workload during one fault.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    fault: Fault,
    system: System,
    workload: &'static str,
    before: Period,
    first_10_seconds: Period,
    afterwards: Period,
    /// The elections that FlareDB's healthy nodes won, or the leader changes that a member saw.
    elections: u64,
}

pub(super) const LEGEND: &str =
    "each period: median ms, maximum ms, the control's maximum ms, errors";

impl Outcome {
    pub(super) fn cells(&self) -> Cells {
        Cells::new("fault", format!("{:?}", self.fault))
            .text("system", format!("{:?}", self.system))
            .text("workload", self.workload)
            .exact("before", &self.before)
            .exact("first 10 s", &self.first_10_seconds)
            .exact("afterwards", &self.afterwards)
            .exact("elections", self.elections)
    }
}

/// The fields are dropped in order: a server cannot be killed while its disk hangs.
struct Testbed {
    disks: Vec<Disk>,
    cluster: Cluster,
}

impl Testbed {
    fn start(setup: Setup, has_disks: bool) -> Result<Self, BenchError> {
        let disks = if has_disks { setup.nodes } else { 0 };
        let mut testbed = Self { disks: Vec::new(), cluster: Cluster::new(setup)? };
        for node in 0..disks {
            testbed.disks.push(Disk::mount(&testbed.cluster.data_dir(node))?);
        }
        testbed.cluster.launch()?;
        Ok(testbed)
    }

    /// Sums a metric over the cores of a node. `names` has that of FlareDB, and that of the others.
    fn metric(&self, node: usize, names: [&str; 2]) -> Result<u64, BenchError> {
        let name = if self.cluster.peer().is_flaredb() { names[0] } else { names[1] };
        total(&self.cluster.metrics(node)?, name)
    }

    fn elections(&self, healthy: &[usize]) -> Result<u64, BenchError> {
        let queried = if self.cluster.peer().is_flaredb() { healthy } else { &healthy[..1] };
        let names = ["elections_won", "etcd_server_leader_changes_seen"];
        queried.iter().map(|node| self.metric(*node, names)).sum()
    }

    /// Returns the nodes, those with the most leaders first.
    fn by_leaders(&self) -> Result<Vec<usize>, BenchError> {
        let led = |node| Ok((self.metric(node, ["groups_led", "etcd_server_is_leader"])?, node));
        let mut all =
            (0..self.cluster.clients().len()).map(led).collect::<Result<Vec<_>, BenchError>>()?;
        all.sort_unstable();
        Ok(all.into_iter().rev().map(|(_, node)| node).collect())
    }

    fn inject(&mut self, fault: Fault, nodes: &[usize]) -> Result<Option<Firewall>, BenchError> {
        let network = self.cluster.network();
        match fault {
            Fault::CutLink => return Firewall::cut(network, nodes[0], nodes[1]).map(Some),
            Fault::PacketLoss => return Firewall::lose(network, nodes[0]).map(Some),
            Fault::SlowDisk => self.disks[nodes[0]].inject("slow")?,
            Fault::HungLeader | Fault::HungFollower => self.disks[nodes[0]].inject("hang")?,
            Fault::AllDisksSlow => self.disks.iter_mut().try_for_each(|it| it.inject("slow"))?,
            Fault::Terminate => self.cluster.server(nodes[0]).signal(libc::SIGTERM)?,
            Fault::Kill | Fault::Pause | Fault::None => {}
        }
        Ok(None)
    }
}

fn run_client(
    target: &Target,
    at: SocketAddr,
    plan: &Plan,
    id: usize,
    stop: &AtomicBool,
) -> Vec<Sample> {
    let (mut samples, mut kept) = (Vec::new(), None);
    while !stop.load(Relaxed) {
        let start = Instant::now();
        let client = kept.take().map_or_else(|| SerialClient::connect(target, at, plan, id), Ok);
        let reply = client.and_then(|mut client| client.call().inspect(|_| kept = Some(client)));
        samples.push((start, Instant::now(), matches!(reply, Ok(None))));
        thread::sleep(PAUSE);
    }
    samples
}

/// Starts a cluster, and measures one fault of the node with the most leaders.
pub(super) fn measure(
    args: &FaultsArgs,
    fault: Fault,
    system: System,
) -> Result<Vec<Outcome>, BenchError> {
    use Fault::{AllDisksSlow, CutLink, HungFollower, HungLeader, SlowDisk};

    let options = &args.lasting;
    let (peer, workloads): (_, &[_]) = match system {
        System::Flaredb => (Peer::Flaredb, &["set", "mset-8"]),
        System::Chainfire => (Peer::Chainfire, &["set"]),
        System::Etcd => (Peer::Etcd, &["set"]),
    };
    let setup = args.nodes.with_settings(peer, &format!("cores = {}", options.cores));
    let setup = Setup { has_gids: true, ..options.network.apply(setup) };
    let has_disks = matches!(fault, SlowDisk | HungLeader | HungFollower | AllDisksSlow);
    let mut testbed = Testbed::start(setup, has_disks)?;
    if system == System::Flaredb {
        thread::sleep(WARMUP);
    }
    let mut nodes = testbed.by_leaders()?;
    if fault == HungFollower {
        nodes.reverse();
    }
    let healthy = &nodes[usize::from(!matches!(fault, CutLink | AllDisksSlow | Fault::None))..];
    let plan = |name: &&str| serial_plan(name, nodes.len(), system == System::Flaredb);
    let (plans, target) =
        (Vec::from_iter(workloads.iter().filter_map(plan)), &testbed.cluster.standalone_target());
    let control = &Control::start(testbed.cluster.dir(), Duration::ZERO)?;
    let (started, stop) = (Instant::now(), &AtomicBool::new(false));
    thread::scope(|scope| {
        let clients = Vec::from_iter(plans.iter().map(|plan| {
            let run = |&id: &usize| {
                scope.spawn(move || run_client(target, target.endpoints[id], plan, id, stop))
            };
            Vec::from_iter(healthy.iter().map(run))
        }));
        thread::sleep(BEFORE);
        let (elections, began) = (testbed.elections(healthy), Instant::now());
        let injected = testbed.inject(fault, &nodes);
        injected
            .iter()
            .for_each(|_| thread::sleep(ADAPTATION + Duration::from_secs(options.seconds)));
        stop.store(true, Relaxed);
        let (_firewall, elections) = (injected?, testbed.elections(healthy)? - elections?);
        let outcomes = workloads.iter().zip(clients).map(|(workload, clients)| {
            let samples = Vec::from_iter(clients.into_iter().flat_map(join));
            let before = Period::of(&samples, control, started, began);
            let first_10_seconds = Period::of(&samples, control, began, began + ADAPTATION);
            let afterwards = Period::of(&samples, control, began + ADAPTATION, Instant::now());
            Outcome { fault, system, workload, before, first_10_seconds, afterwards, elections }
        });
        Ok(outcomes.collect())
    })
}
