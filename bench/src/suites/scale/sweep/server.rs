//! The sweep's measurements of the FlareDB server.

use std::cell::RefCell;

use super::super::nodes::{NODES, await_balance};
use super::ScaleArgs;
use super::point::{Counters, Point, Run, System};
use crate::error::BenchError;
use crate::load;
use crate::peers::metrics::total;
use crate::peers::{Cluster, Peer};

/// Starts and fills one cluster, and measures these points on it.
pub(super) fn measure(args: &ScaleArgs, points: &[Point]) -> Result<Vec<Run>, BenchError> {
    let mut cluster = Cluster::start(args.server.one_core(Peer::Flaredb, NODES, points[0].groups))?;
    await_balance(|| Ok(cluster.metric("groups_led")?.concat()))?;
    cluster.fill(&args.plan(points[0]))?;
    cluster.wait_for_idle_disk();
    points
        .iter()
        .map(|&point| cluster.with_stable_leaders(|cluster| run(args, cluster, point)))
        .collect()
}

fn run(args: &ScaleArgs, cluster: &Cluster, point: Point) -> Result<Run, BenchError> {
    if cluster.target().endpoints.len() < NODES {
        return Err(BenchError::Moved("a node leads no group".to_owned()));
    }
    let samples = RefCell::new(Vec::new());
    let sample = || {
        let cpu_seconds = cluster.cpu_seconds();
        samples.borrow_mut().push(counters(cluster));
        cpu_seconds
    };
    let plan = args.plan(point);
    let measured = load::run(cluster.target(), &plan, sample)?;
    let samples = samples.into_inner().into_iter().collect::<Result<Vec<_>, _>>()?;
    let counters = samples.last_chunk().copied().unwrap_or_default();
    Run::new((System::Server, point), &measured.latency, measured.elapsed.as_secs_f64(), counters)
}

fn counters(cluster: &Cluster) -> Result<Counters, BenchError> {
    let (cpu_seconds, disk_bytes) = (cluster.cpu_seconds(), cluster.written_bytes());
    let pages = (0..NODES).map(|node| cluster.metrics(node)).collect::<Result<String, _>>()?;
    let wire_bytes = total(&pages, "flaredb_peer_bytes_sent_total")?;
    let messages = total(&pages, "flaredb_messages_sent_total")?;
    Ok(Counters { cpu_seconds, disk_bytes, wire_bytes, messages })
}
