//! The results of `bench deployed`, printed as they arrive.

use hdrhistogram::Histogram;
use serde::Serialize;

use super::rows::Row;
use super::{Order, System, Table};
use crate::error::BenchError;
use crate::load::Errors;
use crate::machine::Machine;

/// The increase of a metric during a row, by node and core.
#[derive(Debug, Serialize)]
pub(super) struct Counter {
    name: String,
    increase: Vec<Vec<u64>>,
}

impl Counter {
    pub(super) fn between(name: &str, before: &[Vec<u64>], mut after: Vec<Vec<u64>>) -> Self {
        for (after, before) in after.iter_mut().flatten().zip(before.iter().flatten()) {
            *after = after.saturating_sub(*before);
        }
        Self { name: name.to_owned(), increase: after }
    }
}

/// The result of one row on one cluster.
#[derive(Debug, Default, Serialize)]
pub(super) struct Figures {
    per_second: Option<f64>,
    server_cpus: Option<f64>,
    /// The load generator and the relay.
    bench_cpus: Option<f64>,
    mean_ms: Option<f64>,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    errors: Errors,
    counters: Vec<Counter>,
}

impl Figures {
    pub(super) fn new(nanos: &Histogram<u64>, errors: Errors) -> Self {
        let [p50, p99] = [0.5, 0.99].map(|quantile| nanos.value_at_quantile(quantile) as f64);
        let [mean_ms, p50_ms, p99_ms] =
            [nanos.mean(), p50, p99].map(|value| (!nanos.is_empty()).then_some(value / 1e6));
        Self { mean_ms, p50_ms, p99_ms, errors, ..Self::default() }
    }

    pub(super) fn with_rate(self, rate: f64, [servers, bench]: [f64; 2]) -> Self {
        Self { per_second: Some(rate), server_cpus: Some(servers), bench_cpus: Some(bench), ..self }
    }

    pub(super) fn add_counter(&mut self, counter: Counter) {
        self.counters.push(counter);
    }

    /// Returns the heading, value and decimals of each column.
    fn columns(&self, table: Table, rtt_ms: f64) -> Vec<(&'static str, Option<f64>, usize)> {
        let trips = |ms: Option<f64>| ms.filter(|_| rtt_ms > 0.0).map(|ms| ms / rtt_ms);
        let mut columns = match table {
            Table::Rates => vec![("per sec", self.per_second, 1)],
            Table::Latency => {
                vec![("mean RTT", trips(self.mean_ms), 2), ("mean ms", self.mean_ms, 1)]
            }
        };
        columns.extend([("p50 ms", self.p50_ms, 1), ("p99 ms", self.p99_ms, 1)]);
        columns.extend([("p50 RTT", trips(self.p50_ms), 1), ("p99 RTT", trips(self.p99_ms), 1)]);
        columns.push(("errors", Some(self.errors.count as f64), 0));
        if table == Table::Rates {
            columns.extend([("node CPU", self.server_cpus, 2), ("bench CPU", self.bench_cpus, 2)]);
        }
        columns
    }
}

#[derive(Debug, Serialize)]
struct Entry {
    system: System,
    groups: Option<u64>,
    table: Table,
    row: &'static str,
    #[serde(flatten)]
    figures: Figures,
}

/// The results of `bench deployed`.
#[derive(Debug, Serialize)]
pub(crate) struct DeployedReport {
    machine: Machine,
    rtt_ms: f64,
    order: Order,
    rows: Vec<Entry>,
}

impl DeployedReport {
    pub(super) fn new(machine: Machine, rtt_ms: f64, order: Order) -> Self {
        Self { machine, rtt_ms, order, rows: Vec::new() }
    }

    /// Returns whether every row ran without errors.
    pub(crate) fn is_valid(&self) -> bool {
        self.rows.iter().all(|entry| entry.figures.errors.count == 0)
    }

    /// Records and prints a row. A failed row has one error and no figures.
    pub(super) fn add(
        &mut self,
        (system, groups): (System, Option<u64>),
        &Row { table, name: row, .. }: &Row,
        result: Result<Figures, BenchError>,
    ) {
        let figures = result.unwrap_or_else(|error| Figures {
            errors: Errors { count: 1, first: Some(error.to_string()) },
            ..Figures::default()
        });
        let columns = figures.columns(table, self.rtt_ms);
        let previous = self.rows.last().map(|last| (last.system, last.groups, last.table));
        if previous != Some((system, groups, table)) {
            let groups = groups.map(|groups| format!(", groups = {groups}")).unwrap_or_default();
            print!("\n{table:?} of {}{groups}\n{:<15}", system.name(), "row");
            columns.iter().for_each(|(heading, ..)| print!("{heading:>10}"));
            println!();
        }
        let cell = |(_, value, decimals): (_, Option<f64>, usize)| match value {
            Some(value) => format!("{value:>10.decimals$}"),
            None => format!("{:>10}", "-"),
        };
        println!("{row:<15}{}", String::from_iter(columns.into_iter().map(cell)));
        figures.errors.first.iter().for_each(|error| println!("  first error: {error}"));
        for Counter { name, increase } in &figures.counters {
            println!("  {name} by node and core: {increase:?}");
        }
        self.rows.push(Entry { system, groups, table, row, figures });
    }

    /// Prints each rate of FlareDB divided by its rate with one group.
    pub(super) fn print_ratios(&self) {
        let rates =
            || self.rows.iter().filter_map(|e| Some((e.row, e.groups?, e.figures.per_second?)));
        let mut heading = None;
        for (row, groups, rate) in rates().filter(|(_, groups, _)| *groups > 1) {
            let Some((.., one)) = rates().find(|it| (it.0, it.1) == (row, 1)) else { continue };
            if heading.replace(groups) != Some(groups) {
                println!("\nRate with {groups} groups / rate with 1 group");
            }
            println!("{row:<15}{:>10.3}", rate / one);
        }
    }
}
