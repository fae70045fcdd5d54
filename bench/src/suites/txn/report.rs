//! Collects the measurements, figures and goals of `bench txn`.

use serde::Serialize;

use super::OURS;
use super::table::{self, Metric, Row, Sample};
use crate::error::BenchError;
use crate::load::{Errors, Measured};
use crate::machine::Machine;
use crate::report::{Asked, Better, Figures, Found, Goal, Role, Verdict, judge, print_goals};

/// The results of `bench txn`.
#[derive(Debug, Serialize)]
pub(crate) struct TxnReport {
    machine: Machine,
    rows: Vec<Row>,
    /// Results that are not rows.
    notes: Vec<String>,
    invalid: Vec<String>,
    figures: Figures,
    #[serde(skip)]
    goals: Vec<Goal>,
    verdicts: Vec<Verdict>,
}

impl TxnReport {
    pub(super) fn new(machine: Machine) -> Self {
        Self {
            machine,
            rows: Vec::new(),
            notes: Vec::new(),
            invalid: Vec::new(),
            figures: Figures::default(),
            goals: Vec::new(),
            verdicts: Vec::new(),
        }
    }

    /// Adds one round to a row, and prints it.
    pub(super) fn record(
        &mut self,
        load: &str,
        (role, system): (Role, &'static str),
        clients: usize,
        result: Result<Measured, BenchError>,
    ) {
        let place = self.rows.iter().position(|row| row.load == load && row.system == system);
        let place = place.unwrap_or_else(|| {
            let (load, errors) = (load.to_owned(), Errors::default());
            self.rows.push(Row { load, system, role, samples: Vec::new(), errors });
            self.rows.len() - 1
        });
        let row = &mut self.rows[place];
        print!("{load:<46} {system:<13} ");
        let measured = match result {
            Ok(measured) => measured,
            Err(error) => {
                println!("INVALID: {error}");
                return row.errors.record(error.to_string());
            }
        };
        let (rate, p50, errors) = (measured.per_second(), measured.millis(0.5), &measured.errors);
        println!("{rate:>9.0}/s  p50 {p50:>7.3} ms  {} errors", errors.count);
        if measured.ops > 0 {
            row.samples.push(Sample::new(&measured, clients));
        } else if errors.count == 0 {
            row.errors.record("no operation completed".to_owned());
        }
        row.errors.merge(measured.errors);
    }

    /// Records a failure outside any row, such as a server that did not start.
    pub(super) fn check(&mut self, what: &str, result: Result<(), BenchError>) {
        if let Err(error) = result {
            println!("{what} INVALID: {error}");
            self.invalid.push(format!("{what}: {error}"));
        }
    }

    /// Adds a line below the table.
    pub(super) fn note(&mut self, line: String) {
        self.notes.push(line);
    }

    /// Adds a figure for each system that ran `load` without errors, and returns its name.
    pub(super) fn publish(&mut self, load: &str, metric: Metric) -> String {
        let what = format!("{load}{}", metric.suffix);
        for row in self.rows.iter().filter(|row| row.load == load && row.errors.count == 0) {
            let rounds = row.samples.iter().map(metric.value).collect();
            self.figures.add(&what, (row.role, row.system), metric.unit, rounds);
        }
        what
    }

    /// Returns FlareDB's figure in each round of `load`; none if it had errors.
    pub(super) fn rounds(&self, load: &str, metric: Metric) -> Vec<f64> {
        let rows = self.rows.iter().filter(|row| row.load == load && row.system == OURS.1);
        rows.filter(|row| row.errors.count == 0)
            .flat_map(|row| &row.samples)
            .map(metric.value)
            .collect()
    }

    /// Adds a figure that is not a column of the table.
    pub(super) fn add(
        &mut self,
        what: &str,
        who: (Role, &str),
        unit: (&str, Better),
        rounds: Vec<f64>,
    ) {
        self.figures.add(what, who, unit, rounds);
    }

    /// Sets a goal for FlareDB's figure of this name.
    pub(super) fn ask(&mut self, what: String, asked: Asked) {
        self.goals.push(Goal { what, who: OURS.1, asked });
    }

    /// Notes the ratio of FlareDB's figure to that of `other`, and its range over the rounds.
    pub(super) fn note_ratio(&mut self, what: &str, other: &str) {
        let both = self.figures.of(what, OURS.1).zip(self.figures.of(what, other));
        let Some((ours, theirs)) = both else { return };
        let ratios = || ours.rounds.iter().zip(&theirs.rounds).map(|(ours, theirs)| ours / theirs);
        let [low, high] = [f64::min, f64::max].map(|pick| ratios().reduce(pick).unwrap_or(0.0));
        let (ratio, rounds) = (ours.beside(theirs).unwrap_or(0.0), ratios().count());
        self.note(format!("{what}: {ratio:.3} × {other} ({low:.3}..{high:.3} in {rounds} rounds)"));
    }

    /// Judges the goals and prints the results.
    pub(super) fn finish(&mut self) {
        for Row { load, system, errors, .. } in &self.rows {
            if let Some(first) = &errors.first {
                let count = errors.count;
                self.invalid.push(format!("{load}, {system}: {count} errors, first: {first}"));
            }
        }
        self.verdicts = judge(&self.figures, &self.goals);
        table::print(&self.rows);
        println!();
        self.notes.iter().for_each(|line| println!("{line}"));
        self.invalid.iter().for_each(|line| println!("no result: {line}"));
        print_goals(&self.verdicts);
    }

    /// Returns whether every measurement ran without errors.
    pub(crate) fn is_valid(&self) -> bool {
        self.invalid.is_empty()
    }

    /// Returns the section of the HTML report.
    pub(crate) fn found(self) -> Found {
        let Self { figures, verdicts, invalid, .. } = self;
        Found { figures, verdicts, invalid, ..Found::default() }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::table::RATE;
    use super::*;
    use crate::load::histogram;

    fn measured(ops: u64, errors: u64) -> Result<Measured, BenchError> {
        Ok(Measured {
            ops,
            latency: histogram()?,
            elapsed: Duration::from_secs(1),
            server_cpu: 1.0,
            client_cpu: 0.0,
            other_cpu: 0.0,
            steal: 0.0,
            client_ops_min: ops,
            errors: Errors { count: errors, first: (errors > 0).then(|| "UNCERTAIN".to_owned()) },
        })
    }

    #[test]
    fn a_row_with_errors_reaches_no_goal() {
        let mut report = TxnReport::new(Machine::look());
        for (load, ops, errors) in [("clean", 9, 0), ("failing", 9, 2), ("stalled", 0, 0)] {
            report.record(load, OURS, 1, measured(9, 0));
            report.record(load, OURS, 1, measured(ops, errors));
            let what = report.publish(load, RATE);
            report.ask(what, Asked::Figure(1.0));
        }
        report.finish();
        assert_eq!(Vec::from_iter(report.verdicts.iter().map(|verdict| &verdict.what)), ["clean"]);
        assert_eq!(report.invalid[0], "failing, FlareDB: 2 errors, first: UNCERTAIN");
        assert_eq!(report.invalid.len(), 2);
    }
}
