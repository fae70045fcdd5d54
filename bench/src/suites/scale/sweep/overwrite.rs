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
}

pub(super) fn measure(args: &ScaleArgs, keys: u64) -> Result<Overwrite, BenchError> {
    let scratch = Scratch::new(&args.dir, "overwrite")?;
    let options = FlaredbOptions { single: true, ..args.flaredb(1) };
    let running = Peer::Flaredb.start(scratch.path(), &options)?;
    let pipelined = args.plan(Point { keys, value_bytes: VALUE_BYTES, ..args.base() });
    load::fill(&running.target, &pipelined)?;
    let plan = Plan { clients: CLIENTS, depth: 1, ..pipelined };
    begin_cycle(&running, &plan, keys)?;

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

/// Writes until a snapshot that began after the fill is complete. Log that the faster fill wrote
/// during an earlier snapshot would shorten the first measured cycle.
fn begin_cycle(running: &Running, plan: &Plan, keys: u64) -> Result<(), BenchError> {
    let through = keys + OTHER_ENTRIES_MAX;
    let index = through.to_string();
    let request: [&[u8]; 4] = [b"FLARE.ADMIN", b"SNAPSHOT", b"1", index.as_bytes()];
    let is_covered = || {
        let reply = load::ask(running.target.endpoints[0], &request)?;
        let newest = reply.text().and_then(|text| text.trim().parse::<u64>().ok());
        let unexpected = || BenchError::Answer(format!("unexpected snapshot index: {reply:?}"));
        Ok(newest.ok_or_else(unexpected)? >= through)
    };
    write_until(running, plan, Duration::ZERO, is_covered).map(drop)
}

/// Writes until the first snapshot that completes after `minimum`, and returns the latencies.
fn write_until_snapshot(
    running: &Running,
    plan: &Plan,
    minimum: Duration,
) -> Result<Histogram<u64>, BenchError> {
    let mut before = None;
    write_until(running, plan, minimum, || {
        let now = snapshots(running)?;
        Ok(now > *before.get_or_insert(now))
    })
}

/// Writes for `minimum`, and then until `has_snapshot` returns true.
fn write_until(
    running: &Running,
    plan: &Plan,
    minimum: Duration,
    mut has_snapshot: impl FnMut() -> Result<bool, BenchError>,
) -> Result<Histogram<u64>, BenchError> {
    let plan = Plan { measured: minimum + SNAPSHOT_TIMEOUT, ..plan.clone() };
    let (started, mut is_done) = (Instant::now(), false);
    let latency = load::run_until(&running.target, &plan, || {
        is_done = started.elapsed() >= minimum && has_snapshot()?;
        Ok(is_done)
    })?;
    let timeout = || format!("no snapshot completed within {} s", SNAPSHOT_TIMEOUT.as_secs());
    is_done.then_some(latency).ok_or_else(|| BenchError::Answer(timeout()))
}

fn snapshots(running: &Running) -> Result<u64, BenchError> {
    server::total(&flaredb_metrics(running.target.endpoints[0])?, "flaredb_snapshots_taken_total")
}
