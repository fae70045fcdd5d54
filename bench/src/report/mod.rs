//! The report that every suite returns, and its output as tables, JSON and HTML.

mod charts;
mod compare;
mod figures;
mod goals;
mod page;
mod percentiles;
mod table;

use std::path::Path;

use serde::Serialize;
use serde_json::Value;

use self::goals::Goal;
use crate::error::{BenchError, Context};
use crate::machine::Machine;

pub(crate) use charts::{Axis, Chart, Line};
pub(crate) use compare::{CompareArgs, run as compare};
pub(crate) use figures::{
    Better, CONTROL, Figures, MILLIS, OURS, Role, Unit, Who, distinct, format_number, median,
    median_ratio, range, ratios,
};
pub(crate) use goals::{Bound, Verdict};
pub(crate) use page::{Page, Part};
pub(crate) use percentiles::Percentiles;
pub(crate) use table::{Cells, print_figures, print_table};

/// The results of one or more suites.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Report {
    /// The JSON keys that are specific to the suite.
    #[serde(flatten)]
    details: Value,
    /// The measurements that failed, each with its error.
    invalid: Vec<String>,
    figures: Figures,
    /// The rates of the invalid rounds that saturated the load generator. They get no verdict.
    lower_bounds: Figures,
    verdicts: Vec<Verdict>,
    #[serde(skip)]
    charts: Vec<Chart>,
    #[serde(skip)]
    latencies: Vec<Percentiles>,
    #[serde(skip)]
    deferred_error: Option<String>,
}

impl Report {
    /// Adds a figure with one value per round, unless there is no round.
    pub(crate) fn add(&mut self, what: &str, who: Who<'_>, unit: Unit, rounds: Vec<f64>) {
        self.figures.add(what, who, unit, rounds);
    }

    /// Like [`Report::add`], for the rounds that saturated the load generator.
    pub(crate) fn add_lower_bounds(
        &mut self,
        what: &str,
        who: Who<'_>,
        unit: Unit,
        rounds: Vec<f64>,
    ) {
        self.lower_bounds.add(what, who, unit, rounds);
    }

    /// Judges FlareDB's figure `what` against a goal. Add the figures of all systems first: a goal
    /// whose figures are missing gets no verdict.
    pub(crate) fn judge(&mut self, what: &str, bound: Bound) {
        self.judge_system(what, OURS.1, bound);
    }

    /// Like [`Report::judge`], for the figure of another system.
    pub(crate) fn judge_system(&mut self, what: &str, who: &str, bound: Bound) {
        self.verdicts.extend(goals::judge(&self.figures, &Goal { what, who, bound }));
    }

    pub(crate) fn add_verdict(&mut self, verdict: Verdict) {
        self.verdicts.push(verdict);
    }

    pub(crate) fn add_chart(&mut self, chart: Chart) {
        self.charts.push(chart);
    }

    pub(crate) fn add_latency(&mut self, latency: Percentiles) {
        self.latencies.push(latency);
    }

    /// Records a failed measurement, which makes the exit code 2.
    pub(crate) fn add_invalid(&mut self, reason: String) {
        self.invalid.push(reason);
    }

    /// Records an error that fails the program once the results are saved.
    pub(crate) fn defer_error(&mut self, error: &BenchError) {
        self.deferred_error = Some(error.to_string());
    }

    /// Returns the [deferred error](Self::defer_error), if there is one.
    pub(crate) fn into_result(mut self) -> Result<Self, BenchError> {
        self.deferred_error.take().map_or(Ok(self), |error| Err(BenchError::Usage(error)))
    }

    /// Returns the value of `result`, or prints and records its error.
    pub(crate) fn check<T>(&mut self, what: &str, result: Result<T, BenchError>) -> Option<T> {
        if let Err(error) = &result {
            println!("{what} INVALID: {error}");
            self.add_invalid(format!("{what}: {error}"));
        }
        result.ok()
    }

    /// Sets the JSON keys that are specific to the suite. `details` must be an object.
    pub(crate) fn with_details(self, details: Value) -> Self {
        Self { details, ..self }
    }

    /// Appends the results of another suite, without its details.
    pub(crate) fn extend(&mut self, other: Self) {
        self.invalid.extend(other.invalid);
        self.figures.0.extend(other.figures.0);
        self.lower_bounds.0.extend(other.lower_bounds.0);
        self.verdicts.extend(other.verdicts);
        self.charts.extend(other.charts);
        self.latencies.extend(other.latencies);
        self.deferred_error = self.deferred_error.take().or(other.deferred_error);
    }

    pub(crate) fn figures(&self) -> &Figures {
        &self.figures
    }

    #[cfg(test)]
    pub(crate) fn verdicts(&self) -> &[Verdict] {
        &self.verdicts
    }

    pub(crate) fn invalid(&self) -> &[String] {
        &self.invalid
    }

    /// Prints the verdicts and the failed measurements.
    pub(crate) fn print_summary(&self) {
        goals::print(&self.verdicts);
        self.invalid.iter().for_each(|reason| println!("failed: {reason}"));
    }

    /// Writes one `.hgrm` file per latency distribution, and returns the file names.
    pub(crate) fn save_latencies(&self, dir: &Path) -> Result<Vec<String>, BenchError> {
        self.latencies.iter().map(|latency| latency.save(dir)).collect()
    }

    pub(crate) fn save_json(&self, machine: &Machine, path: &Path) -> Result<(), BenchError> {
        #[derive(Serialize)]
        struct Saved<'a> {
            machine: &'a Machine,
            #[serde(flatten)]
            report: &'a Report,
        }
        let text = serde_json::to_string_pretty(&Saved { machine, report: self })?;
        std::fs::write(path, text).context(format!("writing {}", path.display()))
    }
}
