//! The results of `bench deployed`.

use hdrhistogram::Histogram;
use serde::Serialize;

use super::System;
use super::rows::Row;
use crate::error::BenchError;
use crate::load::Errors;
use crate::report::{Cells, Report, print_table};

/// The result of one row on one cluster.
#[derive(Debug, Default, Serialize)]
pub(super) struct Figures {
    per_second: Option<f64>,
    /// Commands per CPU-second of all servers.
    per_cpu_second: Option<f64>,
    server_cpus: Option<f64>,
    /// The load generator and the relay.
    bench_cpus: Option<f64>,
    mean_ms: Option<f64>,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    errors: Errors,
}

impl Figures {
    pub(super) fn new(
        rate: f64,
        [servers, bench]: [f64; 2],
        nanos: &Histogram<u64>,
        errors: Errors,
    ) -> Self {
        let [p50, p99] = [0.5, 0.99].map(|quantile| nanos.value_at_quantile(quantile) as f64);
        let [mean_ms, p50_ms, p99_ms] =
            [nanos.mean(), p50, p99].map(|value| (!nanos.is_empty()).then_some(value / 1e6));
        Self {
            per_second: Some(rate),
            per_cpu_second: (servers > 0.0).then(|| rate / servers),
            server_cpus: Some(servers),
            bench_cpus: Some(bench),
            mean_ms,
            p50_ms,
            p99_ms,
            errors,
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Entry {
    system: System,
    groups: Option<u64>,
    row: &'static str,
    #[serde(flatten)]
    figures: Figures,
}

impl Entry {
    /// A failed row has one error and no figures.
    pub(super) fn new(
        (system, groups): (System, Option<u64>),
        row: &Row,
        result: Result<Figures, BenchError>,
    ) -> Self {
        let figures = result.unwrap_or_else(|error| Figures {
            errors: Errors { count: 1, first: Some(error.to_string()) },
            ..Figures::default()
        });
        Self { system, groups, row: row.name, figures }
    }

    fn system_name(&self) -> String {
        let groups = self.groups.map(|groups| format!(" (groups = {groups})"));
        format!("{}{}", self.system.name(), groups.unwrap_or_default())
    }

    /// Prints a progress line, and reports a row with errors as invalid.
    pub(super) fn log(&self, report: &mut Report) {
        let what = format!("{}, {}", self.system_name(), self.row);
        println!("{what}: {} errors", self.figures.errors.count);
        if let Some(error) = &self.figures.errors.first {
            report.add_invalid(format!("{what}: {error}"));
        }
    }

    fn cells(&self, entries: &[Self], rtt_ms: f64) -> Cells {
        let Figures { per_second, per_cpu_second, mean_ms, p50_ms, p99_ms, .. } = self.figures;
        let trips = |ms: Option<f64>| ms.map(|ms| ms / rtt_ms);
        let ratio = |system: System, groups: Option<u64>, figure: fn(&Figures) -> Option<f64>| {
            let wanted = (system, groups, self.row);
            let other = entries.iter().find(|it| (it.system, it.groups, it.row) == wanted)?;
            Some(figure(&self.figures)? / figure(&other.figures)?)
        };
        let to_one_group = ratio(self.system, Some(1), |it| it.per_second);
        Cells::new("system", self.system_name())
            .text("row", self.row)
            .number("per sec", per_second)
            .number("× 1 group", to_one_group.filter(|_| self.groups > Some(1)))
            .number("× Redis", ratio(System::Redis, None, |it| it.per_second))
            .number("per CPU-s", per_cpu_second)
            .number("× Redis per CPU-s", ratio(System::Redis, None, |it| it.per_cpu_second))
            .number("mean ms", mean_ms)
            .number("p50 ms", p50_ms)
            .number("p99 ms", p99_ms)
            .number("mean RTT", trips(mean_ms))
            .number("p50 RTT", trips(p50_ms))
            .number("p99 RTT", trips(p99_ms))
            .number("node CPU", self.figures.server_cpus)
            .number("bench CPU", self.figures.bench_cpus)
            .exact("errors", self.figures.errors.count)
    }
}

pub(super) fn print(entries: &[Entry], rtt_ms: f64) {
    print_table(entries.iter().map(|entry| entry.cells(entries, rtt_ms)), "");
}
