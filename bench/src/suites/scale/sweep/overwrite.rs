//! Write amplification and the longest wait of one large group on one node.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

use super::ScaleArgs;
use super::point::Point;
use crate::control::Control;
use crate::error::BenchError;
use crate::load::{self, Connection, Plan, Shape, Workload};
use crate::peers::flaredb::request_snapshot;
use crate::peers::{Cluster, Peer, metrics};

const CLIENTS: usize = 8;
const VALUE_BYTES: usize = 1024;
/// Log entries besides those of the fill, such as the one of the election.
const OTHER_ENTRIES_MAX: u64 = 100;
/// How long to wait for a snapshot after the minimum duration.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(300);

/// One measurement, over whole snapshot cycles.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Overwrite {
    pub(super) keys: u64,
    pub(super) seconds: f64,
    pub(super) snapshots: u64,
    pub(super) per_second: f64,
    /// Bytes written to disk per byte of key and value.
    pub(super) amplification: f64,
    pub(super) p99_millis: f64,
    pub(super) longest_millis: f64,
    pub(super) control_millis: f64,
}

pub(super) fn measure(args: &ScaleArgs, keys: u64) -> Result<Overwrite, BenchError> {
    let mut cluster = Cluster::start(args.server.one_core(Peer::Flaredb, 1, 1))?;
    let pipelined = args.plan(Point { keys, value_bytes: VALUE_BYTES, ..args.base() });
    cluster.fill(&pipelined)?;
    let plan = Plan { shape: Shape::closed_loop(Workload::Set, CLIENTS, 1), ..pipelined };
    begin_cycle(&cluster, &plan, keys)?;

    let (before, disk_before, started) =
        (snapshots(&cluster)?, cluster.written_bytes(), Instant::now());
    let minimum = Duration::from_secs(args.overwrite_seconds);
    let (latency, control_millis) =
        Control::beside(cluster.dir(), || write_until_snapshot(&cluster, &plan, minimum))?;
    let (seconds, disk_bytes) =
        (started.elapsed().as_secs_f64(), cluster.written_bytes() - disk_before);
    let written = latency.len() as f64 * (load::key(0).len() + VALUE_BYTES) as f64;
    Ok(Overwrite {
        keys,
        seconds,
        snapshots: snapshots(&cluster)? - before,
        per_second: latency.len() as f64 / seconds,
        amplification: disk_bytes as f64 / written,
        p99_millis: latency.value_at_quantile(0.99) as f64 / 1e6,
        longest_millis: latency.max() as f64 / 1e6,
        control_millis,
    })
}

/// Writes until a snapshot that began after the fill is complete. Log that the faster fill wrote
/// during an earlier snapshot would shorten the first measured cycle.
fn begin_cycle(cluster: &Cluster, plan: &Plan, keys: u64) -> Result<(), BenchError> {
    let through = keys + OTHER_ENTRIES_MAX;
    let mut control = Connection::open(cluster.client(0), SNAPSHOT_TIMEOUT)?;
    let is_covered = || Ok(request_snapshot(&mut control, through)? >= through);
    write_until(cluster, plan, Duration::ZERO, is_covered).map(drop)
}

/// Writes until the first snapshot that completes after `minimum`, and returns the latencies.
fn write_until_snapshot(
    cluster: &Cluster,
    plan: &Plan,
    minimum: Duration,
) -> Result<Histogram<u64>, BenchError> {
    let mut before = None;
    write_until(cluster, plan, minimum, || {
        let now = snapshots(cluster)?;
        Ok(now > *before.get_or_insert(now))
    })
}

/// Writes for `minimum`, and then until `has_snapshot` returns true.
fn write_until(
    cluster: &Cluster,
    plan: &Plan,
    minimum: Duration,
    mut has_snapshot: impl FnMut() -> Result<bool, BenchError>,
) -> Result<Histogram<u64>, BenchError> {
    let plan = Plan { measured: minimum + SNAPSHOT_TIMEOUT, ..plan.clone() };
    let (started, mut is_done) = (Instant::now(), false);
    let latency = load::run_until(cluster.target(), &plan, || {
        is_done = started.elapsed() >= minimum && has_snapshot()?;
        Ok(is_done)
    })?;
    let timeout = || format!("no snapshot completed within {} s", SNAPSHOT_TIMEOUT.as_secs());
    is_done.then_some(latency).ok_or_else(|| BenchError::Reply(timeout()))
}

fn snapshots(cluster: &Cluster) -> Result<u64, BenchError> {
    metrics::total(&cluster.metrics(0)?, "snapshots_taken")
}
