//! The sweeps' measurements of a Raft library: the engine, or dragonboat.

use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::super::nodes::{NODES, Nodes, Program, await_balance, sum};
use super::super::writer::{Job, Progress};
use super::point::{Counters, Point, Run, System};
use super::{CLIENTS, PIPELINE, ScaleArgs};
use crate::error::BenchError;
use crate::load::{Access, histogram};
use crate::process::{Scratch, Server, on_path};

/// A write fails if its leader moves, so a failed job is repeated.
const ATTEMPTS: usize = 3;
const FILL_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);

/// Starts and fills one cluster, and measures these points on it.
pub(super) fn measure(
    args: &ScaleArgs,
    system: System,
    points: &[Point],
) -> Result<Vec<Run>, BenchError> {
    let scratch = Scratch::new(args.server.dir(), "scale")?;
    let mut nodes = Nodes::launch(scratch.path(), points[0].groups, program(args, system)?)?;
    if system != System::Dragonboat {
        nodes.wait_for_quiescence()?;
        await_balance(|| {
            Ok(nodes.stats()?.chunks(1).map(|node| sum(node, "groups_led")).collect())
        })?;
    }
    when_quiescent(&mut nodes, |nodes| fill(nodes, points[0]))?;
    points
        .iter()
        .map(|&point| when_quiescent(&mut nodes, |nodes| run(args, nodes, (system, point))))
        .collect()
}

fn program(args: &ScaleArgs, system: System) -> Result<Program, BenchError> {
    if system != System::Dragonboat {
        return Ok(Program::Store { on_disk: args.on_disk, has_secret: system == System::Secret });
    }
    let path = on_path("dragonboat-node").ok_or(BenchError::Missing {
        program: "dragonboat-node",
        install: "go build -C bench/dragonboat -o ~/go/bin/dragonboat-node",
    })?;
    Ok(Program::Dragonboat { path, workers: args.dragonboat_workers, on_disk: args.on_disk })
}

/// Runs a job once all groups have quiesced, and stops its writes afterwards.
fn when_quiescent<T>(
    nodes: &mut Nodes,
    job: impl Fn(&mut Nodes) -> Result<T, BenchError>,
) -> Result<T, BenchError> {
    let mut attempt = 1;
    loop {
        nodes.wait_for_quiescence()?;
        let result = job(nodes);
        nodes.request_all::<()>("stop")?;
        match result {
            Err(BenchError::Reply(error)) if attempt < ATTEMPTS => {
                println!("  repeating: {error}")
            }
            result => return result,
        }
        attempt += 1;
    }
}

fn start(nodes: &mut Nodes, point: Point, access: Option<Access>) -> Result<(), BenchError> {
    let Point { keys, value_bytes, .. } = point;
    let job = Job { keys, value_bytes, access, in_flight: (CLIENTS * PIPELINE).div_ceil(NODES) };
    nodes.start_job(job)
}

/// Returns the latencies since the previous call, and whether all nodes have finished.
fn progress(nodes: &mut Nodes) -> Result<(Histogram<u64>, bool), BenchError> {
    let (mut latency, mut all_done) = (histogram()?, true);
    for Progress { latencies, error, is_done } in nodes.request_all("progress")? {
        if let Some(error) = error {
            return Err(BenchError::Reply(error));
        }
        latencies.into_iter().for_each(|(nanos, count)| latency.saturating_record_n(nanos, count));
        all_done &= is_done;
    }
    Ok((latency, all_done))
}

fn fill(nodes: &mut Nodes, point: Point) -> Result<(), BenchError> {
    start(nodes, point, None)?;
    let (started, mut written, mut is_done) = (Instant::now(), 0, false);
    while !is_done && started.elapsed() < FILL_TIMEOUT {
        thread::sleep(POLL);
        let (latency, all_done) = progress(nodes)?;
        (written, is_done) = (written + latency.len(), all_done);
    }
    if written < point.keys {
        return Err(BenchError::Reply(format!(
            "only {written} of {} keys were written",
            point.keys
        )));
    }
    Ok(())
}

fn run(
    args: &ScaleArgs,
    nodes: &mut Nodes,
    (system, point): (System, Point),
) -> Result<Run, BenchError> {
    let plan = args.plan(point);
    start(nodes, point, Some(point.access))?;
    thread::sleep(plan.warmup);
    let (before, started) = (counters(nodes)?, Instant::now());
    progress(nodes)?;
    thread::sleep(plan.measured);
    let (after, seconds) = (counters(nodes)?, started.elapsed().as_secs_f64());
    let (latency, _) = progress(nodes)?;
    Run::new((system, point), &latency, seconds, [before, after])
}

fn counters(nodes: &mut Nodes) -> Result<Counters, BenchError> {
    let stats = nodes.request_all("stats")?;
    Ok(Counters {
        cpu_seconds: nodes.servers().map(Server::cpu_seconds).sum(),
        disk_bytes: nodes.servers().map(Server::written_bytes).sum(),
        wire_bytes: sum(&stats, "peer_bytes_sent"),
        messages: sum(&stats, "messages_sent"),
    })
}
