//! The rounds of each row on each system, and their table and figures.

use serde::Serialize;

use crate::error::BenchError;
use crate::load::{Errors, Measured};
use crate::report::{
    Better, Cells, MILLIS, Report, Role, Unit, Who, distinct, median, print_table,
};

const LEGEND: &str = "\
Values are medians of the rounds; errors are summed. cpu µs: time of all servers per operation.
cores, client, lost: cores used by the servers, the load generator, and all other work.
control ms: the longest write of an unrelated writer on the same disk, beside max ms.
slowest: operations of the slowest client, divided by the mean.";

/// One round of one row. Cores are averages over the measurement.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Sample {
    per_second: f64,
    p50_millis: f64,
    p99_millis: f64,
    max_millis: f64,
    control_millis: Option<f64>,
    /// CPU time of all servers per operation, and its inverse.
    cpu_micros: f64,
    per_cpu_second: f64,
    slowest_client: f64,
    server_cores: f64,
    client_cores: f64,
    /// The cores used by other processes, by the hypervisor, and by both.
    other_cores: f64,
    stolen_cores: f64,
    lost_cores: f64,
}

impl Sample {
    pub(crate) fn new(measured: &Measured) -> Self {
        let (ops, seconds) = (measured.ops as f64, measured.elapsed.as_secs_f64());
        Self {
            per_second: measured.per_second(),
            p50_millis: measured.millis(0.5),
            p99_millis: measured.millis(0.99),
            max_millis: measured.millis(1.0),
            control_millis: measured.control_millis,
            cpu_micros: measured.server_cpu * 1e6 / ops,
            per_cpu_second: if measured.server_cpu > 0.0 { ops / measured.server_cpu } else { 0.0 },
            slowest_client: measured.slowest_client,
            server_cores: measured.server_cpu / seconds,
            client_cores: measured.client_cpu / seconds,
            other_cores: measured.other_cpu / seconds,
            stolen_cores: measured.steal / seconds,
            lost_cores: measured.lost_cores(),
        }
    }
}

/// A column that can become a figure.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Metric {
    /// Follows the load's name in the name of the figure.
    suffix: &'static str,
    unit: Unit,
    value: fn(&Sample) -> f64,
}

impl Metric {
    pub(crate) fn unit(self) -> Unit {
        self.unit
    }
}

pub(crate) const RATE: Metric =
    Metric { suffix: "", unit: ("ops/s", Better::More), value: |s| s.per_second };
pub(crate) const P50: Metric = Metric { suffix: ", p50", unit: MILLIS, value: |s| s.p50_millis };
pub(crate) const P99: Metric = Metric { suffix: ", p99", unit: MILLIS, value: |s| s.p99_millis };
const MAX: Metric = Metric { suffix: ", max", unit: MILLIS, value: |s| s.max_millis };
const CPU: Metric =
    Metric { suffix: ", CPU", unit: ("µs/op", Better::Less), value: |s| s.cpu_micros };
pub(crate) const PER_CPU: Metric = Metric {
    suffix: ", cost",
    unit: ("ops per CPU second", Better::More),
    value: |s| s.per_cpu_second,
};

/// All rounds of one load on one system.
#[derive(Debug, Serialize)]
struct Series {
    load: String,
    system: &'static str,
    role: Role,
    samples: Vec<Sample>,
    /// The rates of the rounds that saturated the load generator.
    lower_bounds: Vec<f64>,
    /// Failed operations, and rounds that failed as a whole.
    errors: Errors,
}

impl Series {
    /// Returns the known values of a metric, or none if any round had errors.
    fn rounds(&self, metric: Metric) -> Vec<f64> {
        let values = self.samples.iter().map(metric.value);
        values.filter(|value| self.errors.count == 0 && *value > 0.0).collect()
    }

    fn cells(&self) -> Cells {
        let of = |value: fn(&Sample) -> f64| median(self.samples.iter().map(value));
        let control = Vec::from_iter(self.samples.iter().filter_map(|it| it.control_millis));
        Cells::new("load", &self.load)
            .text("system", self.system)
            .rounds("ops/s", &Vec::from_iter(self.samples.iter().map(RATE.value)))
            .number("p50 ms", of(P50.value))
            .number("p99 ms", of(P99.value))
            .number("max ms", of(MAX.value))
            .number("control ms", (!control.is_empty()).then(|| median(control)))
            .number("cpu µs", of(CPU.value))
            .number("cores", of(|sample| sample.server_cores))
            .number("client", of(|sample| sample.client_cores))
            .number("lost", of(|sample| sample.lost_cores))
            .number("slowest", of(|sample| sample.slowest_client))
            .exact("errors", self.errors.count)
    }
}

/// The measurements of one preset.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Results(Vec<Series>);

impl Results {
    fn series(&mut self, load: &str, (role, system): Who<'static>) -> &mut Series {
        let index = self.0.iter().position(|it| it.load == load && it.system == system);
        let index = index.unwrap_or_else(|| {
            let (load, errors) = (load.to_owned(), Errors::default());
            let (samples, lower_bounds) = (Vec::new(), Vec::new());
            self.0.push(Series { load, system, role, samples, lower_bounds, errors });
            self.0.len() - 1
        });
        &mut self.0[index]
    }

    fn of_load(&self, load: &str) -> impl Iterator<Item = &Series> {
        self.0.iter().filter(move |series| series.load == load)
    }

    /// Adds and prints one round.
    pub(crate) fn add(&mut self, load: &str, who: Who<'static>, measured: &Measured) {
        let (rate, p99, errors) = (measured.per_second(), measured.millis(0.99), &measured.errors);
        println!("{load:<46} {:<19} {rate:>9.0}/s  p99 {p99:>7.3} ms", who.1);
        let series = self.series(load, who);
        series.samples.extend((measured.ops > 0).then(|| Sample::new(measured)));
        series.errors.merge(errors.clone());
    }

    /// Keeps the rate of a round whose only fault is a saturated load generator.
    pub(crate) fn keep_lower_bound(
        &mut self,
        load: &str,
        who: Who<'static>,
        result: &Result<Measured, BenchError>,
    ) {
        match result {
            Err(BenchError::ClientBound { measured, .. }) if measured.errors.count == 0 => {
                self.series(load, who).lower_bounds.push(measured.per_second());
            }
            _ => {}
        }
    }

    /// Like [`Results::add`], but a failed or empty round invalidates the load on this system.
    pub(crate) fn record(
        &mut self,
        load: &str,
        who: Who<'static>,
        result: Result<Measured, BenchError>,
    ) {
        self.keep_lower_bound(load, who, &result);
        let error = match result {
            Ok(it) if it.ops == 0 && it.errors.count == 0 => "no operation completed".to_owned(),
            Ok(measured) => return self.add(load, who, &measured),
            Err(error) => error.to_string(),
        };
        println!("{load:<46} {:<19} INVALID: {error}", who.1);
        self.series(load, who).errors.record(error);
    }

    /// Returns a metric in each round of `load` on one system, or nothing if it had errors.
    pub(crate) fn rounds(&self, load: &str, peer: &str, metric: Metric) -> Vec<f64> {
        let series = self.of_load(load).find(|series| series.system == peer);
        series.map(|series| series.rounds(metric)).unwrap_or_default()
    }

    /// Adds a figure for each system that ran `load` without errors, and returns its name.
    pub(crate) fn publish(&self, load: &str, metric: Metric, report: &mut Report) -> String {
        let what = format!("{load}{}", metric.suffix);
        for series in self.of_load(load) {
            report.add(&what, (series.role, series.system), metric.unit, series.rounds(metric));
        }
        what
    }

    /// Prints the table, and reports each series with errors as invalid.
    pub(crate) fn finish(&self, report: &mut Report) {
        let loads = distinct(self.0.iter().map(|series| &series.load));
        print_table(loads.iter().flat_map(|load| self.of_load(load)).map(Series::cells), LEGEND);
        for Series { load, system, role, lower_bounds, errors, .. } in &self.0 {
            report.add_lower_bounds(load, (*role, *system), RATE.unit, lower_bounds.clone());
            if let Errors { count, first: Some(first) } = errors {
                report.add_invalid(format!("{load}, {system}: {count} errors, first: {first}"));
            }
            // A saturated round counts as one error, whose text must not hide the others.
            let others = errors.count.saturating_sub(lower_bounds.len() as u64);
            if others > 0 && !lower_bounds.is_empty() {
                report.add_invalid(format!("{load}, {system}: {others} errors besides saturation"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Bound, OURS};

    fn measured(ops: u64, count: u64) -> Measured {
        let errors = Errors { count, first: (count > 0).then(|| "UNCERTAIN".to_owned()) };
        Measured { errors, ..Measured::in_one_second(ops) }
    }

    #[test]
    fn a_saturated_load_generator_gives_only_a_lower_bound() {
        let (mut results, mut report) = (Results::default(), Report::default());
        for round in [measured(9, 0), measured(7, 1)] {
            let error = BenchError::ClientBound { cores: 1.0, threads: 1, measured: round.into() };
            results.record("GET", OURS, Err(error));
        }
        results.finish(&mut report);
        assert!(results.rounds("GET", OURS.1, RATE).is_empty());
        assert_eq!(report.invalid().len(), 2);
        assert!(report.invalid()[1].ends_with("1 errors besides saturation"));
        let saved = serde_json::to_value(report.with_details(serde_json::json!({}))).unwrap();
        assert_eq!(saved["lower_bounds"][0]["rounds"].to_string(), "[9.0]");
    }

    #[test]
    fn a_row_with_errors_reaches_no_goal() {
        let (mut results, mut report) = (Results::default(), Report::default());
        for (load, ops, errors) in [("clean", 9, 0), ("failing", 9, 2), ("stalled", 0, 0)] {
            results.record(load, OURS, Ok(measured(9, 0)));
            results.record(load, OURS, Ok(measured(ops, errors)));
            let what = results.publish(load, RATE, &mut report);
            report.judge(&what, Bound::Value(1.0));
        }
        results.finish(&mut report);
        assert_eq!(
            Vec::from_iter(report.verdicts().iter().map(|verdict| &verdict.what)),
            ["clean"]
        );
        assert_eq!(report.invalid()[0], "failing, FlareDB: 2 errors, first: UNCERTAIN");
        assert_eq!(report.invalid().len(), 2);
    }
}
