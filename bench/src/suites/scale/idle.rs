//! `bench idle`: CPU, memory and network cost of idle groups.

use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::IdleArgs;
use super::nodes::{NODES, Nodes, sum};
use crate::cores::{self, Settle};
use crate::error::BenchError;
use crate::heap;
use crate::machine::Machine;
use crate::process::Scratch;
use crate::report::{Asked, Better, Figures, Goal, Role, Verdict, judge, print_goals, shown};

const OURS: &str = "FlareDB";
/// With so many groups a node may take so much of a core, in percent, and so much memory for each.
const GROUPS_OF_GOALS: u64 = 100_000;
const CORES_MAX: f64 = 2.0;
const BYTES_MAX: f64 = 2048.0;
/// Ticks of a node per second.
const TICKS_PER_SECOND: f64 = 100.0;
/// Ticks of the peers that are measured.
const PEER_TICKS: usize = 200;

/// One cluster at rest.
#[derive(Clone, Debug, Serialize)]
struct Cluster {
    groups: u64,
    /// Seconds from the start of the processes until all shards ran, all groups were led, and all
    /// rested.
    started: f64,
    led: f64,
    rested: f64,
    /// Processors that a node keeps busy, on average of the three.
    cores_per_node: f64,
    /// Memory of a process beyond that of one with a single group, per replica.
    bytes_per_replica: f64,
    /// Between two nodes, both ways together.
    messages_per_second: f64,
    beats_per_second: f64,
    bytes_per_second: f64,
    turns_per_second: f64,
}

/// A core of others, ticked by hand in one thread: what three nodes would need at least.
#[derive(Clone, Debug, Serialize)]
struct Ticked {
    core: &'static str,
    groups: u64,
    measured_groups: u64,
    cores_per_node: f64,
    bytes_per_replica: f64,
}

/// Everything `bench idle` found.
#[derive(Debug, Serialize)]
pub(crate) struct IdleReport {
    machine: Machine,
    clusters: Vec<Cluster>,
    ticked: Vec<Ticked>,
    pub(crate) figures: Figures,
    pub(crate) verdicts: Vec<Verdict>,
}

impl IdleReport {
    /// Turns what was measured into figures and holds them against what is asked.
    fn judge(&mut self) {
        let mut goals = Vec::new();
        for cluster in &self.clusters {
            let what = format!("three nodes, {} idle groups", shown(cluster.groups as f64));
            let (cores, memory) = (format!("{what}, processor"), format!("{what}, memory"));
            let ours = [(cluster.cores_per_node, cluster.bytes_per_replica)];
            let same = self.ticked.iter().filter(|ticked| ticked.groups == cluster.groups);
            let peers = same.map(|t| (t.core, (t.cores_per_node, t.bytes_per_replica)));
            let all = ours.map(|ours| (OURS, ours)).into_iter().chain(peers);
            for (nth, (who, (busy, bytes))) in all.enumerate() {
                // The first of the cores that are ticked by hand is our own.
                let role = if who == OURS { Role::Ours } else { Role::Peer };
                let who = if nth == 0 { who.to_owned() } else { format!("{who}, by hand") };
                let of_a_core = ("% of a core per node", Better::Less);
                self.figures.add(&cores, (role, &who), of_a_core, vec![busy * 100.0]);
                self.figures.add(
                    &memory,
                    (role, &who),
                    ("B per replica", Better::Less),
                    vec![bytes],
                );
            }
            if cluster.groups >= GROUPS_OF_GOALS {
                let of = |what, figure| Goal { what, who: OURS, asked: Asked::Figure(figure) };
                goals.extend([of(cores, CORES_MAX), of(memory, BYTES_MAX)]);
            }
        }
        self.verdicts = judge(&self.figures, &goals);
        print_goals(&self.verdicts);
    }
}

/// A node keeps its newest entries in memory until its log was left alone for a while.
const LEFT_ALONE: Duration = Duration::from_secs(6);

/// Measures and prints.
pub(crate) fn run(args: &IdleArgs) -> Result<IdleReport, BenchError> {
    let machine = Machine::look();
    machine.print();
    println!();
    let mut report = IdleReport {
        machine,
        clusters: Vec::new(),
        ticked: Vec::new(),
        figures: Figures::default(),
        verdicts: Vec::new(),
    };
    let base = base_bytes(args)?;
    for &groups in &args.groups {
        let cluster = measure(args, groups, base)?;
        print(&cluster);
        report.clusters.push(cluster);
        for system in cores::systems() {
            if let Some(settle) = system.crowd {
                let ticked = tick(system.name, settle, groups, args.peer_groups_max)?;
                println!(
                    "{groups:>8} groups  {:<24} {:>8.3} % of a core  {:>7.0} B/replica  (consensus \
                     core only, measured with {} groups)",
                    ticked.core,
                    ticked.cores_per_node * 100.0,
                    ticked.bytes_per_replica,
                    ticked.measured_groups,
                );
                report.ticked.push(ticked);
            }
        }
    }
    report.judge();
    Ok(report)
}

fn print(c: &Cluster) {
    println!(
        "{:>8} groups  {:<24} {:>8.3} % of a core  {:>7.0} B/replica",
        c.groups,
        "flaredb, 3 nodes",
        c.cores_per_node * 100.0,
        c.bytes_per_replica
    );
    println!(
        "                 per node pair: {:.1} group messages/s, {:.1} coalesced heartbeats and \
         replies/s, {:.0} B/s; per node: {:.0} loop iterations/s; started in {:.1} s, leaders \
         elected in {:.1} s, quiesced in {:.1} s",
        c.messages_per_second,
        c.beats_per_second,
        c.bytes_per_second,
        c.turns_per_second,
        c.started,
        c.led,
        c.rested
    );
}

/// What a process takes that has next to no groups.
fn base_bytes(args: &IdleArgs) -> Result<u64, BenchError> {
    let scratch = Scratch::new(&args.dir, "idle")?;
    let mut nodes = Nodes::start(scratch.path(), 1)?;
    nodes.rest()?;
    Ok(nodes.nodes.iter().map(|n| n.resident_bytes()).sum::<u64>() / NODES as u64)
}

fn measure(args: &IdleArgs, groups: u64, base: u64) -> Result<Cluster, BenchError> {
    let scratch = Scratch::new(&args.dir, "idle")?;
    let began = Instant::now();
    let mut nodes = Nodes::start(scratch.path(), groups)?;
    let started = began.elapsed().as_secs_f64();
    println!("{groups:>8} groups  three nodes started in {started:.1} s");
    let (led, rested) = nodes.rest()?;
    let cpu = |nodes: &Nodes| nodes.nodes.iter().map(|n| n.cpu_seconds()).sum::<f64>();
    let (before, cpu_before, at) = (nodes.stats()?, cpu(&nodes), Instant::now());
    thread::sleep(Duration::from_secs(args.seconds).max(LEFT_ALONE));
    let (after, cpu_after) = (nodes.stats()?, cpu(&nodes));
    let seconds = at.elapsed().as_secs_f64();
    let rate = |metric| (sum(&after, metric) - sum(&before, metric)) as f64 / seconds;
    let resident: u64 = nodes.nodes.iter().map(|n| n.resident_bytes().saturating_sub(base)).sum();
    let pairs = (NODES * (NODES - 1) / 2) as f64;
    Ok(Cluster {
        groups,
        started,
        led: started + led,
        rested: started + rested,
        cores_per_node: (cpu_after - cpu_before) / seconds / NODES as f64,
        bytes_per_replica: resident as f64 / (groups * NODES as u64) as f64,
        messages_per_second: rate("messages_sent") / pairs,
        beats_per_second: rate("beats_sent") / pairs,
        bytes_per_second: rate("lane_bytes_sent") / pairs,
        turns_per_second: rate("turns") / NODES as f64,
    })
}

/// The groups of a core ticked by hand: time and memory of all three replicas.
fn tick(
    core: &'static str,
    settle: Settle,
    groups: u64,
    groups_max: u64,
) -> Result<Ticked, BenchError> {
    let measured = groups.min(groups_max).max(1);
    let (crowd, tallies) = heap::counted(|| -> Result<_, BenchError> {
        let mut crowd = settle(measured as usize)?;
        crowd.tick()?;
        crowd.trim();
        Ok(crowd)
    });
    let mut crowd = crowd?;
    let began = Instant::now();
    for _ in 0..PEER_TICKS {
        crowd.tick()?;
    }
    let per_tick = began.elapsed().as_secs_f64() / PEER_TICKS as f64;
    crowd.check()?;
    let per_second = per_tick * TICKS_PER_SECOND * groups as f64 / measured as f64;
    Ok(Ticked {
        core,
        groups,
        measured_groups: measured,
        cores_per_node: per_second / NODES as f64,
        bytes_per_replica: tallies.live() as f64 / (measured as usize * NODES) as f64,
    })
}
