//! The report that every suite returns, and its output as tables and JSON.

mod charts;
mod figures;
mod goals;
mod table;

use std::path::Path;

use serde::Serialize;
use serde_json::Value;

use self::goals::{Goal, Verdict};
use crate::error::{BenchError, Context};
use crate::machine::Machine;

pub(crate) use charts::{Chart, Line};
pub(crate) use figures::{
    Better, CONTROL, Figures, MILLIS, OURS, Role, Unit, Who, distinct, format_number, median,
    median_ratio, range, ratios,
};
pub(crate) use goals::Bound;
pub(crate) use table::{Cells, print_figures, print_table};

/// The results of a suite.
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
