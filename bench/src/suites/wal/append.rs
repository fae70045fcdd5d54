//! Throughput, latency and CPU cost of durable appends.

use std::time::Duration;

use super::WalArgs;
use super::sample::{Cell, Sample, cells, rounds};
use crate::error::BenchError;
use crate::logs::{self, Corpus, Load, OURS, Shape};
use crate::process::Scratch;
use crate::report::{Cells, median, median_ratio, print_table};
use crate::rounds::schedule;

/// Longer than any log takes to create its first segments.
const WARM_UP: Duration = Duration::from_millis(200);
/// A row is marked if other work used more cores than this.
const LOST_CORES: f64 = 0.5;

const LEGEND: &str = "\
Values are medians of the rounds (min..max). depth: appends in flight
cores: CPU use of this process; lost: of all other work, marked '!' if it makes the row unreliable
op/flush: appends per device flush, counting the flushes of all processes
ratio: FlareDB's ops/s divided by this row's, median of the per-round ratios
disk: FlareDB's blocks written with O_DIRECT|O_DSYNC, without a log:";

/// Measures every log with every combination of depth and entry size.
pub(super) fn measure(args: &WalArgs, corpus: &Corpus) -> Result<Vec<Sample>, BenchError> {
    let mut samples = Vec::new();
    for &outstanding in &args.outstanding {
        for &payload in &args.payload {
            let cell = Cell { outstanding, payload };
            samples.extend(run_rounds(args, corpus, cell)?);
        }
    }
    print(&samples);
    Ok(samples)
}

/// Runs the rounds on new logs, rotating the order of the systems.
fn run_rounds(
    args: &WalArgs,
    corpus: &Corpus,
    Cell { outstanding, payload }: Cell,
) -> Result<Vec<Sample>, BenchError> {
    let (measured, rounds) = (Duration::from_secs_f64(args.seconds), args.rounds());
    println!("measuring {outstanding} × {payload} B, {rounds} rounds of {measured:?}");
    let segment_bytes = wal::WalConfig::new("").segment_bytes;
    let load = Load { outstanding, payload, warm_up: WARM_UP, measured, segment_bytes };
    let mut samples = Vec::new();
    for (round, system) in schedule(&logs::systems(), rounds) {
        let done = (system.append)(Scratch::new(&args.dir, "wal")?.path(), &load, corpus)?;
        samples.push(Sample::new(system.name, &load, round, &done));
    }
    Ok(samples)
}

fn print(samples: &[Sample]) {
    let (mut rows, mut legend) = (Vec::new(), LEGEND.to_owned());
    for cell @ Cell { outstanding, payload } in cells(samples) {
        rows.extend(logs::systems().iter().filter_map(|system| row(samples, system.name, cell)));
        let Shape { bytes, appends, depth } = Shape::of(outstanding, payload);
        legend += &format!("\n  {outstanding} × {payload} B: {depth} write(s) in flight, ");
        legend += &format!("each {} KiB with {appends} append(s)", bytes / 1024);
    }
    let waits: u64 = samples.iter().filter_map(|sample| sample.segment_waits).sum();
    print_table(rows, &format!("{legend}\nFlareDB waited for a new segment {waits} times"));
}

/// Returns the row of a log, or `None` if it was not measured.
fn row(samples: &[Sample], system: &str, cell: Cell) -> Option<Cells> {
    let of = |value| median(rounds(samples, system, cell, value));
    let [ours, rates] = [OURS, system].map(|name| rounds(samples, name, cell, |s| s.per_second));
    let row = Cells::new("depth", cell.outstanding)
        .exact("bytes", cell.payload)
        .text("system", system)
        .rounds("ops/s", &rates)
        .number("p50 us", of(|s| s.p50_micros))
        .number("p99 us", of(|s| s.p99_micros))
        .number("p99.9 us", of(|s| s.p999_micros))
        .rounds("max us", &rounds(samples, system, cell, |s| s.max_micros))
        .number("cores", of(|s| s.usage.own_cores))
        .number("lost", of(Sample::lost_cores))
        .text("", if of(Sample::lost_cores) > LOST_CORES { "!" } else { "" })
        .number("MB/s", of(Sample::bytes_per_second) / 1e6)
        .number("op/flush", of(Sample::per_flush))
        .number("ratio", median_ratio(&ours, &rates));
    (!rates.is_empty()).then_some(row)
}
