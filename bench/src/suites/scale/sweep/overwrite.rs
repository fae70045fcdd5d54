//! Write amplification and the longest wait of one large group on one node.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

use super::point::Point;
use super::{ScaleArgs, server};
use crate::error::BenchError;
use crate::load::{self, Plan};
use crate::peers::{FlaredbOptions, Peer, Running, flaredb_metrics};
use crate::process::Scratch;

const CLIENTS: usize = 8;
const VALUE_BYTES: usize = 1024;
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
}

pub(super) fn measure(args: &ScaleArgs, keys: u64) -> Result<Overwrite, BenchError> {
    let scratch = Scratch::new(&args.dir, "overwrite")?;
    let options = FlaredbOptions { single: true, ..args.flaredb(1) };
    let running = Peer::Flaredb.start(scratch.path(), &options)?;
    let pipelined = args.plan(Point { keys, value_bytes: VALUE_BYTES, ..args.base() });
    load::fill(&running.target, &pipelined)?;
    // The pipelined load reaches the start of a cycle sooner.
    write_until_snapshot(&running, &pipelined, Duration::ZERO)?;

    let plan = Plan { clients: CLIENTS, depth: 1, ..pipelined };
    let (before, disk_before, started) =
        (snapshots(&running)?, running.written_bytes(), Instant::now());
    let minimum = Duration::from_secs(args.overwrite_seconds);
    let latency = write_until_snapshot(&running, &plan, minimum)?;
    let (seconds, disk_bytes) =
        (started.elapsed().as_secs_f64(), running.written_bytes() - disk_before);
    let written = latency.len() as f64 * (load::key(0).len() + VALUE_BYTES) as f64;
    Ok(Overwrite {
        keys,
        seconds,
        snapshots: snapshots(&running)? - before,
        per_second: latency.len() as f64 / seconds,
        amplification: disk_bytes as f64 / written,
        p99_millis: latency.value_at_quantile(0.99) as f64 / 1e6,
        longest_millis: latency.max() as f64 / 1e6,
    })
}

/// Writes until the first snapshot that completes after `minimum`, and returns the latencies.
fn write_until_snapshot(
    running: &Running,
    plan: &Plan,
    minimum: Duration,
) -> Result<Histogram<u64>, BenchError> {
    let plan = Plan { measured: minimum + SNAPSHOT_TIMEOUT, ..plan.clone() };
    let (started, mut before, mut is_done) = (Instant::now(), None, false);
    let latency = load::run_until(&running.target, &plan, || {
        if started.elapsed() >= minimum {
            let now = snapshots(running)?;
            is_done = now > *before.get_or_insert(now);
        }
        Ok(is_done)
    })?;
    let timeout = || format!("no snapshot completed within {} s", SNAPSHOT_TIMEOUT.as_secs());
    is_done.then_some(latency).ok_or_else(|| BenchError::Answer(timeout()))
}

fn snapshots(running: &Running) -> Result<u64, BenchError> {
    server::total(&flaredb_metrics(running.target.endpoints[0])?, "flaredb_snapshots_taken_total")
}
