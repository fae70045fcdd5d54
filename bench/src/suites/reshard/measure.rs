//! One split of one system.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::{MOVING, PROBE_RATE, ReshardArgs, STAYING, VALUE_BYTES};
use crate::error::BenchError;
use crate::load::{bulk_slot, bulk_write};
use crate::probe::{Latency, PROBE_KEYS, Probe};
use crate::random::incompressible;
use crate::report::print_table;
use crate::wait::{in_parallel, poll};

/// How often the progress of the move is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long the move may take.
const MOVE_TIMEOUT: Duration = Duration::from_secs(1800);
/// How long a control command may take.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// The resolution of the timeline.
const STEP: Duration = Duration::from_millis(50);
const FILL_CONNECTIONS: u64 = 8;
const MIB: f64 = (1 << 20) as f64;

/// The state of the move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The source serves the moving range.
    Copying,
    /// The source has stopped serving it, and the target is not known to have started.
    Switching,
    /// The target serves it.
    Moved,
}

/// A cluster in which one source owns all slots, and can move [`MOVING`] to an empty target.
pub(super) trait System {
    /// Returns its name, version, replication and durability.
    fn description(&self) -> String;
    /// Returns the addresses that clients may use or be redirected to.
    fn nodes(&self) -> Vec<SocketAddr>;
    /// Readies the target and waits for replication of the loaded data.
    fn prepare(&mut self) -> Result<(), BenchError>;
    fn start_move(&mut self) -> Result<(), BenchError>;
    fn stage(&mut self) -> Result<Stage, BenchError>;
    /// Returns the number of keys that the target serves.
    fn target_keys(&mut self) -> Result<u64, BenchError>;
}

/// Returns how many of the first `keys` keys are in the moving range.
fn moving_keys(keys: u64) -> u64 {
    (0..keys).filter(|&n| (MOVING.0..=MOVING.1).contains(&bulk_slot(n))).count() as u64
}

/// Writes `keys` keys, starting at the node `at`, and returns the time that took.
fn fill(at: SocketAddr, keys: u64, value_bytes: u64) -> Result<Duration, BenchError> {
    let value = incompressible(value_bytes as usize);
    let started = Instant::now();
    in_parallel(0..FILL_CONNECTIONS, |n| {
        let share = keys * n / FILL_CONNECTIONS..keys * (n + 1) / FILL_CONNECTIONS;
        bulk_write(at, &Vec::from_iter(share), &value)
    })?;
    Ok(started.elapsed())
}

/// Write latency on one half of the slots.
#[derive(Debug, Serialize)]
pub(super) struct RangeLatency {
    pub(super) before: Latency,
    pub(super) during: Latency,
    pub(super) after: Latency,
    /// The longest write that was in flight while ownership changed.
    pub(super) switch_millis: f64,
    /// The longest write that was in flight at any time from the start of the move.
    pub(super) longest_millis: f64,
    /// Attempts from the start of the move that failed other than by a redirect, and were retried.
    failures: u64,
    /// Seconds from the start of the move, and the longest write scheduled then, in milliseconds.
    timeline: Vec<(f64, f64)>,
}

/// The results of one split.
#[derive(Debug, Serialize)]
pub(super) struct Split {
    system: String,
    loaded_mib: f64,
    moved_mib: f64,
    pub(super) bulk_mib_per_second: f64,
    pub(super) copy_mib_per_second: f64,
    pub(super) copy_seconds: f64,
    /// The length of the interval in which ownership is known to have changed.
    switch_window_millis: f64,
    pub(super) moving: RangeLatency,
    pub(super) staying: RangeLatency,
}

/// Loads the system, moves half of its slots under a steady write load, and prints the results.
pub(super) fn measure(system: &mut impl System, args: &ReshardArgs) -> Result<Split, BenchError> {
    println!("\n{}", system.description());
    let (nodes, keys) = (system.nodes(), args.bytes.div_ceil(VALUE_BYTES));
    let load_time = fill(nodes[0], keys, VALUE_BYTES)?;
    system.prepare()?;
    let moving = Probe::start_on_slots(&nodes, &[MOVING], PROBE_RATE, args.server.dir())?;
    let staying = Probe::start_on_slots(&nodes, &[STAYING], PROBE_RATE, args.server.dir())?;
    let phase = Duration::from_secs(args.seconds);
    thread::sleep(2 * phase);

    let failures = [moving.failures(), staying.failures()];
    let started = Instant::now();
    system.start_move()?;
    let (last_copying, moved) = wait_for_move(system, started)?;
    thread::sleep(phase);
    let ended = Instant::now();
    moving.wait_for_replies(ended)?;
    staying.wait_for_replies(ended)?;

    let moved_keys = moving_keys(keys);
    let served = system.target_keys()?;
    if !(moved_keys..=moved_keys + PROBE_KEYS).contains(&served) {
        let text = format!("the target has {served} keys, but {moved_keys} were to move");
        return Err(BenchError::Reply(text));
    }
    let latency = |probe: &Probe, failures_before| {
        let timeline = probe.timeline(started - phase, STEP).into_iter();
        Ok::<_, BenchError>(RangeLatency {
            before: probe.between(started - phase, started)?,
            during: probe.between(started, moved)?,
            after: probe.between(moved, ended)?,
            switch_millis: probe.longest_in_flight(last_copying, moved),
            longest_millis: probe.longest_in_flight(started, ended),
            failures: probe.failures() - failures_before,
            timeline: timeline.map(|(at, millis)| (at - phase.as_secs_f64(), millis)).collect(),
        })
    };
    let mib = |keys: u64| (keys * VALUE_BYTES) as f64 / MIB;
    let copy_seconds = (moved - started).as_secs_f64();
    let split = Split {
        system: system.description(),
        loaded_mib: mib(keys),
        moved_mib: mib(moved_keys),
        bulk_mib_per_second: mib(keys) / load_time.as_secs_f64(),
        copy_mib_per_second: mib(moved_keys) / copy_seconds,
        copy_seconds,
        switch_window_millis: (moved - last_copying).as_secs_f64() * 1e3,
        moving: latency(&moving, failures[0])?,
        staying: latency(&staying, failures[1])?,
    };
    split.print();
    Ok(split)
}

/// Returns two instants that enclose the change of ownership.
fn wait_for_move(
    system: &mut impl System,
    started: Instant,
) -> Result<(Instant, Instant), BenchError> {
    let mut last_copying = started;
    poll("the slots to move", POLL_INTERVAL, MOVE_TIMEOUT, || {
        let (polled, stage) = (Instant::now(), system.stage()?);
        if stage == Stage::Copying {
            last_copying = polled;
        }
        Ok(stage == Stage::Moved)
    })?;
    Ok((last_copying, Instant::now()))
}

impl Split {
    fn print(&self) {
        let (bulk, copy) = (self.bulk_mib_per_second, self.copy_mib_per_second);
        println!("  bulk load  {:>7.0} MiB at {bulk:.1} MiB/s", self.loaded_mib);
        println!(
            "  copy       {:>7.0} MiB at {copy:.1} MiB/s in {:.2} s: {:.2} x the bulk write rate",
            self.moved_mib,
            self.copy_seconds,
            copy / bulk
        );
        for (name, range) in [("moving range", &self.moving), ("other range", &self.staying)] {
            let RangeLatency { before, during, after, switch_millis, failures, .. } = range;
            let legend = format!(
                "{name}: longest write at the switch {switch_millis:.3} ms (window of {:.1} ms); \
                 {failures} failed attempts",
                self.switch_window_millis
            );
            let rows = [before.cells("before"), during.cells("during"), after.cells("after")];
            print_table(rows, &legend);
        }
    }
}
