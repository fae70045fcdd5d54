//! The tables of `bench cost`, and the comparison with recorded counts.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Point;
use super::cachegrind::{Counts, Events, Profile, RequestPath};
use crate::error::{BenchError, Context};
use crate::report::{Cells, Report, print_table};

/// The factor by which a count may exceed the recorded one.
const TOLERANCE: f64 = 1.05;
/// A count may always rise by this much. A row with 8 misses varies by 0.6 between runs.
const SLACK: f64 = 1.0;

/// A named count.
type Quantity = (&'static str, fn(&Counts) -> f64);

const QUANTITIES: [Quantity; 2] =
    [("instructions", |counts| counts.instructions), ("misses", |counts| counts.misses)];

/// The counts per request of each run of one point.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Row {
    #[serde(flatten)]
    point: Point,
    runs: Vec<Counts>,
    /// Of the first run of an unpipelined load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    iterations_frames_calls: Option<Events>,
    /// Of the first run of `ranges`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    path: Option<RequestPath>,
}

impl Row {
    /// Returns the median of a count. Of an even number of runs, it is the upper of the middle two.
    fn median(&self, count: fn(&Counts) -> f64) -> f64 {
        let mut values = Vec::from_iter(self.runs.iter().map(count));
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied().unwrap_or(0.0)
    }

    fn cells(&self) -> Cells {
        let mut cells = Cells::new("per request, all replicas", self.point);
        for (name, count) in QUANTITIES {
            cells = cells.number(name, self.median(count));
        }
        if let Some(RequestPath { allocations, wakeups }) = self.path {
            cells = cells.number("allocations", allocations).number("wake-ups", wakeups);
        }
        let Some([iterations, frames, calls]) = self.iterations_frames_calls else { return cells };
        cells.number("iterations", iterations).number("frames", frames).number("syscalls", calls)
    }

    /// Describes the counts that are too far above the recorded ones.
    fn regressions(&self, recorded: &[Self]) -> Vec<String> {
        let point = self.point;
        let Some(recorded) = recorded.iter().find(|row| row.point == point) else {
            return vec![format!("{point}: no count is recorded")];
        };
        let regression = |(name, count): Quantity| {
            let (now, before) = (self.median(count), recorded.median(count));
            (now > (before * TOLERANCE).max(before + SLACK))
                .then(|| format!("{point}: {now} {name}, recorded {before}"))
        };
        QUANTITIES.into_iter().filter_map(regression).collect()
    }
}

/// The results of `bench cost`.
#[derive(Debug, Default, Deserialize)]
pub(super) struct CostReport {
    rows: Vec<Row>,
}

/// Reads the rows of a saved report.
pub(super) fn read_rows(path: &Path) -> Result<Vec<Row>, BenchError> {
    let text = fs::read_to_string(path).context(format!("reading {}", path.display()))?;
    let invalid = |error| BenchError::Usage(format!("parsing {}: {error}", path.display()));
    serde_json::from_str(&text).map(|saved: CostReport| saved.rows).map_err(invalid)
}

impl CostReport {
    /// Adds and prints one run, with its most expensive functions.
    pub(super) fn add(&mut self, point: Point, profile: &Profile, functions: usize) {
        let Counts { instructions, misses } = profile.total();
        println!("\n{instructions:>8.0} {misses:>6.1}  instructions and misses: {point}");
        for (name, counts) in profile.functions().into_iter().take(functions) {
            println!("{:>8.0} {:>6.1}    {name}", counts.instructions, counts.misses);
        }
        let rounded =
            Counts { instructions: instructions.round(), misses: (misses * 10.0).round() / 10.0 };
        match self.rows.iter_mut().find(|row| row.point == point) {
            Some(row) => row.runs.push(rounded),
            None => self.rows.push(Row {
                point,
                runs: vec![rounded],
                iterations_frames_calls: profile.events(),
                path: profile.path(),
            }),
        }
    }

    /// Returns the points that have a recorded count and are too far above it.
    pub(super) fn points_above(&self, recorded: &[Row]) -> Vec<Point> {
        let is_recorded = |row: &&Row| recorded.iter().any(|other| other.point == row.point);
        let rows = self.rows.iter().filter(is_recorded);
        rows.filter(|row| !row.regressions(recorded).is_empty()).map(|row| row.point).collect()
    }

    /// Prints the summary, and reports the regressions against the `recorded` rows.
    pub(super) fn finish(&self, recorded: Option<&[Row]>) -> Report {
        print_table(self.rows.iter().map(Row::cells), "");
        let mut report = Report::default().with_details(json!({ "rows": self.rows }));
        let Some(recorded) = recorded else { return report };
        for regression in self.rows.iter().flat_map(|row| row.regressions(recorded)) {
            report.add_invalid(format!("REGRESSION {regression}"));
        }
        if report.invalid().is_empty() {
            println!("no count is more than 5% above the recorded one");
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Request, System};
    use super::*;

    fn row(groups: u64, runs: &[(f64, f64)]) -> Row {
        let runs = runs.iter().map(|&(instructions, misses)| Counts { instructions, misses });
        let point = Point { system: System::Library, request: Request::Write, groups };
        Row { point, runs: runs.collect(), iterations_frames_calls: None, path: None }
    }

    #[test]
    fn the_median_may_rise_by_five_percent() {
        let recorded = [row(6, &[(2000.0, 100.0), (990.0, 100.0), (1000.0, 100.0)])];
        assert!(row(6, &[(1049.0, 104.9)]).regressions(&recorded).is_empty());
        assert_eq!(
            row(6, &[(1051.0, 105.2)]).regressions(&recorded),
            [
                "library write, 6 groups: 1051 instructions, recorded 1000",
                "library write, 6 groups: 105.2 misses, recorded 100"
            ]
        );
        assert_eq!(row(7, &[(1.0, 1.0)]).regressions(&recorded).len(), 1);
    }

    #[test]
    fn only_points_above_their_record_are_measured_again() {
        let recorded = [row(6, &[(1000.0, 8.0)]), row(7, &[(1000.0, 8.0)])];
        let rows = [(6, 8.9), (7, 9.1), (8, 9.1)].map(|(n, m)| row(n, &[(1000.0, m)])).into();
        assert_eq!(CostReport { rows }.points_above(&recorded), [recorded[1].point]);
    }
}
