//! The measurements of `bench txn`, one row per load and system.

use serde::Serialize;

use crate::load::{Errors, Measured};
use crate::report::{Better, Role, median, shown};

/// One round of one row.
#[derive(Debug, Serialize)]
pub(super) struct Sample {
    per_second: f64,
    p50_millis: f64,
    p99_millis: f64,
    max_millis: f64,
    /// CPU time of all servers per operation.
    cpu_micros: f64,
    /// The operations of the slowest client, divided by the mean of all clients.
    slowest_client: f64,
    lost_cores: f64,
}

impl Sample {
    /// `measured` must have at least one operation.
    pub(super) fn new(measured: &Measured, clients: usize) -> Self {
        let ops = measured.ops as f64;
        Self {
            per_second: measured.per_second(),
            p50_millis: measured.millis(0.5),
            p99_millis: measured.millis(0.99),
            max_millis: measured.millis(1.0),
            cpu_micros: measured.server_cpu * 1e6 / ops,
            slowest_client: measured.client_ops_min as f64 * clients as f64 / ops,
            lost_cores: measured.lost_cores(),
        }
    }
}

/// A column that can become a figure.
#[derive(Clone, Copy, Debug)]
pub(super) struct Metric {
    /// Follows the load's name in the name of the figure.
    pub(super) suffix: &'static str,
    pub(super) unit: (&'static str, Better),
    pub(super) value: fn(&Sample) -> f64,
}

const MILLIS: (&str, Better) = ("ms", Better::Less);
pub(super) const RATE: Metric =
    Metric { suffix: "", unit: ("ops/s", Better::More), value: |s| s.per_second };
pub(super) const P50: Metric = Metric { suffix: ", p50", unit: MILLIS, value: |s| s.p50_millis };
pub(super) const P99: Metric = Metric { suffix: ", p99", unit: MILLIS, value: |s| s.p99_millis };
pub(super) const MAX: Metric = Metric { suffix: ", max", unit: MILLIS, value: |s| s.max_millis };
pub(super) const CPU: Metric =
    Metric { suffix: ", CPU", unit: ("µs/op", Better::Less), value: |s| s.cpu_micros };

/// All rounds of one load on one system.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) load: String,
    pub(super) system: &'static str,
    pub(super) role: Role,
    pub(super) samples: Vec<Sample>,
    /// Failed operations, and rounds that failed as a whole.
    pub(super) errors: Errors,
}

/// Prints the medians of each row.
pub(super) fn print(rows: &[Row]) {
    println!(
        "\n{:<46} {:<13} {:>9} {:>16} {:>7} {:>7} {:>7} {:>8} {:>7} {:>5} {:>7}",
        "load",
        "system",
        "ops/s",
        "min..max",
        "p50 ms",
        "p99 ms",
        "max ms",
        "cpu µs",
        "slowest",
        "lost",
        "errors"
    );
    let mut rows = Vec::from_iter(rows);
    let loads: Vec<&str> = rows.iter().map(|row| row.load.as_str()).collect();
    rows.sort_by_key(|row| loads.iter().position(|load| *load == row.load));
    for Row { load, system, samples, errors, .. } in rows {
        let of = |value: fn(&Sample) -> f64| shown(median(samples.iter().map(value)));
        let rates = || samples.iter().map(RATE.value);
        let [low, high] = [f64::min, f64::max].map(|pick| rates().reduce(pick).unwrap_or(0.0));
        let [rate, p50, p99, max, cpu] = [RATE, P50, P99, MAX, CPU].map(|metric| of(metric.value));
        println!(
            "{load:<46} {system:<13} {rate:>9} {:>16} {p50:>7} {p99:>7} {max:>7} {cpu:>8} {:>7} \
             {:>5} {:>7}",
            format!("{low:.0}..{high:.0}"),
            of(|sample| sample.slowest_client),
            of(|sample| sample.lost_cores),
            errors.count
        );
    }
    println!("\nValues are medians of the rounds; errors are summed. cpu: time of all servers per");
    println!("operation. slowest: operations of the slowest client, divided by the mean.");
    println!("lost: cores used by other processes and the hypervisor.");
}
