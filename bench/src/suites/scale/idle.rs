//! `bench idle`: CPU, memory and network cost of idle groups.

use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::json;

use super::IdleArgs;
use super::nodes::{NODES, Nodes, sum};
use crate::cores::{self, CreateIdle};
use crate::error::BenchError;
use crate::peers::WAL_CACHE_RELEASE;
use crate::process::Scratch;
use crate::report::{
    Better, Bound, Cells, OURS, Report, Who, format_number, print_figures, print_table,
};

const LEGEND: &str = "\
Started, elected and quiesced count from the start of the processes. Messages, coalesced
heartbeats and bytes are per pair of nodes, and loop iterations per node.";
/// The goals apply from this many groups: percent of a core per node, and bytes per replica.
const GOAL_GROUPS: u64 = 100_000;
const CORES_MAX: f64 = 2.0;
const BYTES_MAX: f64 = 2048.0;
/// Ticks of a node per second.
const TICKS_PER_SECOND: f64 = 100.0;
/// The ticks in a core-only measurement.
const PEER_TICKS: usize = 200;
/// The most groups with which a consensus core is measured alone.
const CORE_GROUPS_MAX: u64 = 10_000;

/// The cost of one idle cluster.
#[derive(Clone, Debug, Serialize)]
struct Cluster {
    groups: u64,
    /// Seconds from the start of the processes until all shards ran, all groups had a leader, and
    /// all groups had quiesced.
    started: f64,
    led: f64,
    rested: f64,
    /// The average of the three nodes.
    cores_per_node: f64,
    /// Memory of a process beyond that of one with a single group, per replica.
    bytes_per_replica: f64,
    /// Per pair of nodes, in both directions together.
    messages_per_second: f64,
    beats_per_second: f64,
    bytes_per_second: f64,
    turns_per_second: f64,
}

/// The cost of a consensus core that is ticked in one thread, which is a lower bound for a node.
#[derive(Clone, Debug, Serialize)]
struct CoreOnly {
    core: &'static str,
    groups: u64,
    measured_groups: u64,
    cores_per_node: f64,
    bytes_per_replica: f64,
}

pub(crate) fn run(args: &IdleArgs) -> Result<Report, BenchError> {
    let (mut report, mut clusters, mut ticked) = (Report::default(), Vec::new(), Vec::new());
    let base = base_bytes(args)?;
    for &groups in &args.groups {
        let what = format!("three nodes, {} idle groups", format_number(groups as f64));
        let (cpu, memory) = (format!("{what}, processor"), format!("{what}, memory"));
        let mut add = |who: Who<'_>, cores: f64, bytes| {
            report.add(&cpu, who, ("% of a core per node", Better::Less), vec![cores * 100.0]);
            report.add(&memory, who, ("B per replica", Better::Less), vec![bytes]);
        };
        let cluster = measure(args, groups, base)?;
        add(OURS, cluster.cores_per_node, cluster.bytes_per_replica);
        clusters.push(cluster);
        for system in cores::systems() {
            let (Some(create), (role, name)) = (system.idle, system.who()) else { continue };
            let core = tick(name, create, groups)?;
            add((role, &format!("{name}, by hand")), core.cores_per_node, core.bytes_per_replica);
            ticked.push(core);
        }
        if groups >= GOAL_GROUPS {
            report.judge(&cpu, Bound::Value(CORES_MAX));
            report.judge(&memory, Bound::Value(BYTES_MAX));
        }
    }
    print_table(clusters.iter().map(cells), LEGEND);
    let legend = "by hand: the consensus core only, extrapolated above --peer-groups-max";
    print_figures(report.figures(), legend);
    Ok(report.with_details(json!({ "clusters": clusters, "ticked": ticked })))
}

fn cells(cluster: &Cluster) -> Cells {
    Cells::new("groups", cluster.groups)
        .number("started s", cluster.started)
        .number("elected s", cluster.led)
        .number("quiesced s", cluster.rested)
        .number("messages/s", cluster.messages_per_second)
        .number("heartbeats/s", cluster.beats_per_second)
        .number("B/s", cluster.bytes_per_second)
        .number("iterations/s", cluster.turns_per_second)
}

/// Returns the resident bytes of a node with one group.
fn base_bytes(args: &IdleArgs) -> Result<u64, BenchError> {
    let scratch = Scratch::new(&args.dir, "idle")?;
    let mut nodes = Nodes::start(scratch.path(), 1)?;
    nodes.wait_for_quiescence()?;
    Ok(nodes.servers().map(|n| n.resident_bytes()).sum::<u64>() / NODES as u64)
}

fn measure(args: &IdleArgs, groups: u64, base: u64) -> Result<Cluster, BenchError> {
    let scratch = Scratch::new(&args.dir, "idle")?;
    let began = Instant::now();
    let mut nodes = Nodes::start(scratch.path(), groups)?;
    let started = began.elapsed().as_secs_f64();
    println!("{groups:>8} groups  three nodes started in {started:.1} s");
    let (led, rested) = nodes.wait_for_quiescence()?;
    let cpu = |nodes: &Nodes| nodes.servers().map(|n| n.cpu_seconds()).sum::<f64>();
    let (before, cpu_before, at) = (nodes.stats()?, cpu(&nodes), Instant::now());
    thread::sleep(Duration::from_secs(args.seconds).max(WAL_CACHE_RELEASE));
    let (after, cpu_after) = (nodes.stats()?, cpu(&nodes));
    let seconds = at.elapsed().as_secs_f64();
    let rate = |metric| (sum(&after, metric) - sum(&before, metric)) as f64 / seconds;
    let resident: u64 = nodes.servers().map(|n| n.resident_bytes().saturating_sub(base)).sum();
    let pairs = (NODES * (NODES - 1) / 2) as f64;
    Ok(Cluster {
        groups,
        started,
        led: started + led,
        rested: started + rested,
        cores_per_node: (cpu_after - cpu_before) / seconds / NODES as f64,
        bytes_per_replica: resident as f64 / (groups * NODES as u64) as f64,
        messages_per_second: rate("messages_sent") / pairs,
        beats_per_second: rate("coalesced_heartbeats_sent") / pairs,
        bytes_per_second: rate("peer_bytes_sent") / pairs,
        turns_per_second: rate("loop_iterations") / NODES as f64,
    })
}

/// Measures the tick time and memory of a consensus core, extrapolating above [`CORE_GROUPS_MAX`].
fn tick(core: &'static str, create: CreateIdle, groups: u64) -> Result<CoreOnly, BenchError> {
    let measured = groups.clamp(1, CORE_GROUPS_MAX);
    let (mut idle, bytes_per_replica) = cores::create_idle(create, measured as usize)?;
    let per_tick = cores::time_ticks(idle.as_mut(), PEER_TICKS)?;
    idle.check()?;
    let per_second = per_tick * TICKS_PER_SECOND * groups as f64 / measured as f64;
    Ok(CoreOnly {
        core,
        groups,
        measured_groups: measured,
        cores_per_node: per_second / NODES as f64,
        bytes_per_replica,
    })
}
