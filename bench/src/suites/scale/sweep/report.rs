//! Tables, charts, figures and goals of `bench scale`.

use std::path::Path;

use clap::ValueEnum;
use serde_json::json;

use super::footprint::Footprint;
use super::point::{CPU, Point, QUANTITIES, Quantity, RATE, Run, System};
use crate::error::{BenchError, Context};
use crate::peers::Peer;
use crate::report::{
    Better, Bound, Cells, Chart, Line, OURS, Report, distinct, median, print_table,
};

const GROUPS_TITLE: &str = "active groups";
/// The server's goals at this many groups, relative to the baseline.
const GOAL_GROUPS: u64 = 3_000;
const GROUP_GOALS: [(Quantity, f64); 2] = [(RATE, 0.7), (CPU, 1.7)];
/// The factors by which the library should beat dragonboat, at these group counts.
const PEER_GOALS: [(Quantity, f64); 2] = [(RATE, 3.0), (CPU, 5.0)];
const PEER_GOAL_GROUPS: [u64; 2] = [48, 3_000];
/// The same with `--on-disk`.
const DISK_GOALS: [(Quantity, f64); 1] = [(RATE, 2.0)];
const DISK_GOAL_GROUPS: [u64; 1] = [48];

/// The results of `bench scale`.
#[derive(Debug, Default)]
pub(super) struct ScaleReport {
    on_disk: bool,
    runs: Vec<Run>,
    footprints: Vec<Footprint>,
    report: Report,
}

impl ScaleReport {
    pub(super) fn new(on_disk: bool) -> Self {
        Self { on_disk, ..Self::default() }
    }

    /// Writes `groups-<quantity>.svg` files.
    fn save_charts(&self, dir: &Path) -> Result<(), BenchError> {
        std::fs::create_dir_all(dir).context(format!("creating {}", dir.display()))?;
        self.charts().iter().try_for_each(|(name, chart)| chart.save(&dir.join(name)))
    }

    pub(super) fn add_runs(&mut self, what: &str, round: u64, runs: Result<Vec<Run>, BenchError>) {
        for run in self.report.check(what, runs).into_iter().flatten() {
            let Run { system, point, per_second, p99_millis, .. } = run;
            let what = format!("round {round}  {system:<10} {point}");
            println!("{what:<64} {per_second:>9.0}/s  p99 {p99_millis:>7.2} ms");
            self.runs.push(Run { round, ..run });
        }
    }

    pub(super) fn add_footprint(
        &mut self,
        peer: Peer,
        keys: u64,
        result: Result<Footprint, BenchError>,
    ) {
        let what = format!("{} with {keys} keys", peer.name());
        if let Some(row) = self.report.check(&what, result) {
            println!("{what}: {:.0} bytes per key", row.bytes_per_key);
            self.footprints.push(row);
        }
    }

    /// Prints the tables, and derives the figures, verdicts and charts. `base` is the baseline.
    pub(super) fn finish(mut self, base: Point, svg_dir: Option<&Path>) -> Report {
        self.print_sweep();
        self.add_sweep_figures(base);
        self.finish_footprints();
        if let Some(Err(error)) = svg_dir.map(|dir| self.save_charts(dir)) {
            self.report.defer_error(&error);
        }
        self.report.with_details(json!({
            "on_disk": self.on_disk,
            "runs": self.runs,
            "footprints": self.footprints,
        }))
    }

    /// Returns the suffix of titles and figure names that says where the state is.
    fn state_suffix(&self) -> &'static str {
        if self.on_disk { ", state on disk" } else { "" }
    }

    fn runs_at(&self, system: System, point: Point) -> impl Iterator<Item = &Run> {
        self.runs.iter().filter(move |run| (run.system, run.point) == (system, point))
    }

    fn median(&self, system: System, point: Point, quantity: Quantity) -> f64 {
        median(self.runs_at(system, point).map(quantity.of))
    }

    /// Returns the measured points in ascending order, per system and distribution.
    fn series(&self) -> Vec<(System, Vec<Point>)> {
        let mut series: Vec<(System, Vec<Point>)> = Vec::new();
        for &system in System::value_variants() {
            let runs = self.runs.iter().filter(|run| run.system == system);
            let mut points = distinct(runs.map(|run| run.point));
            points.sort_by_key(|point| (point.access as u8, point.groups));
            let lines = points.chunk_by(|a, b| a.access == b.access);
            series.extend(lines.map(|line| (system, line.to_vec())));
        }
        series
    }

    fn print_sweep(&self) {
        let mut rows = Vec::new();
        for (system, points) in self.series() {
            for point in points {
                let mut row = Cells::new("system", line_name(system, point))
                    .exact(GROUPS_TITLE, point.groups);
                for quantity in QUANTITIES {
                    row = row.number(quantity.unit, self.median(system, point, quantity));
                }
                rows.push(row);
            }
        }
        print_table(rows, &format!("Values are medians of the rounds{}.", self.state_suffix()));
    }

    /// Returns the file name and chart of each quantity, if the sweep has run.
    fn charts(&self) -> Vec<(String, Chart)> {
        let (mut charts, state) = (Vec::new(), self.state_suffix());
        let series = self.series();
        for quantity in QUANTITIES.into_iter().filter(|_| !series.is_empty()) {
            let line = |(system, points): &(System, Vec<Point>)| Line {
                name: line_name(*system, points[0]),
                role: system.who().0,
                points: points
                    .iter()
                    .map(|&p| (p.groups as f64, self.median(*system, p, quantity)))
                    .filter(|(_, y)| y.is_finite())
                    .collect(),
            };
            let chart = Chart {
                title: format!("{} by {GROUPS_TITLE}, three replicas{state}", quantity.unit),
                x_title: GROUPS_TITLE,
                y_title: quantity.unit,
                lines: series.iter().map(line).filter(|line| !line.points.is_empty()).collect(),
            };
            charts.push((format!("groups-{}.svg", quantity.name), chart));
        }
        charts
    }

    /// Divides a quantity of the runs `a` by that of the runs `b`, in the rounds that have both.
    fn ratios(&self, quantity: Quantity, a: (System, Point), b: (System, Point)) -> Vec<f64> {
        let ratio = |run: &Run| {
            let other = self.runs_at(b.0, b.1).find(|other| other.round == run.round)?;
            Some((quantity.of)(run) / (quantity.of)(other))
        };
        self.runs_at(a.0, a.1).filter_map(ratio).collect()
    }

    fn add_sweep_figures(&mut self, base: Point) {
        let state = self.state_suffix();
        for (system, point) in distinct(self.runs.iter().map(|run| (run.system, run.point))) {
            for Quantity { name, unit, better, of } in QUANTITIES {
                let what = format!("{system}{state}, {point}, {name}");
                let rounds = self.runs_at(system, point).map(of).filter(|value| value.is_finite());
                let rounds = rounds.collect();
                self.report.add(&what, system.who(), (unit, better), rounds);
            }
        }
        let many = Point { groups: GOAL_GROUPS, ..base };
        for (quantity @ Quantity { name, better, .. }, target) in GROUP_GOALS {
            let what = format!("server, {GOAL_GROUPS} groups against {}, {name}", base.groups);
            let ratios = self.ratios(quantity, (System::Server, many), (System::Server, base));
            self.report.add(&what, OURS, ("×", better), ratios);
            self.report.judge(&what, Bound::Value(target));
        }
        let (peer_goals, peer_groups): (&[_], &[_]) = if self.on_disk {
            (&DISK_GOALS, &DISK_GOAL_GROUPS)
        } else {
            (&PEER_GOALS, &PEER_GOAL_GROUPS)
        };
        for &(quantity, target) in peer_goals {
            for &groups in peer_groups {
                let point = Point { groups, ..base };
                let (ours, theirs) = ((System::Library, point), (System::Dragonboat, point));
                let ratios = match quantity.better {
                    Better::More => self.ratios(quantity, ours, theirs),
                    Better::Less => self.ratios(quantity, theirs, ours),
                };
                let name = quantity.name;
                let what = format!("library over dragonboat{state}, {groups} groups, {name}");
                self.report.add(&what, OURS, ("×", Better::More), ratios);
                self.report.judge(&what, Bound::Value(target));
            }
        }
    }

    fn finish_footprints(&mut self) {
        let mut rows = Vec::new();
        for &Footprint { peer, keys, bytes_per_key, restart_seconds } in &self.footprints {
            let (name, who) = (|what| format!("one node, {keys} keys, {what}"), peer.who());
            self.report.add(&name("memory"), who, ("B per key", Better::Less), vec![bytes_per_key]);
            self.report.add(&name("restart"), who, ("s", Better::Less), vec![restart_seconds]);
            let row = Cells::new("one node", peer.name()).exact("keys", keys);
            rows.push(row.number("B/key", bytes_per_key).number("restart s", restart_seconds));
        }
        print_table(rows, "");
    }
}

fn line_name(system: System, point: Point) -> String {
    format!("{system}, {}", point.access_name())
}

#[cfg(test)]
mod tests {
    use super::super::point::Counters;
    use super::*;
    use crate::load::{Access, histogram};

    #[test]
    fn group_goals_compare_runs_of_the_same_round() {
        let base = Point { groups: 6, keys: 100, value_bytes: 8, access: Access::Uniform };
        let many = Point { groups: GOAL_GROUPS, ..base };
        let mut report = ScaleReport::new(false);
        // The first round has no baseline.
        for (round, point, writes, cpu_seconds) in
            [(1, many, 1, 1.0), (2, base, 100, 1.0), (2, many, 80, 1.6)]
        {
            let mut latency = histogram().unwrap();
            latency.record_n(1_000, writes).unwrap();
            let counters = [Counters::default(), Counters { cpu_seconds, ..Counters::default() }];
            let run = Run::new((System::Server, point), &latency, 1.0, counters);
            report.add_runs("", round, run.map(|run| vec![run]));
        }
        let (name, chart) = &report.charts()[0];
        let report = report.finish(base, None);
        let verdicts: Vec<_> =
            report.verdicts().iter().map(|v| (v.ours.as_str(), v.reached)).collect();
        assert_eq!(verdicts, [("0.80 ×", true), ("2.00 ×", false)]);
        assert_eq!(name, "groups-rate.svg");
        assert_eq!(chart.lines[0].points, [(6.0, 100.0), (3_000.0, 40.5)]);
    }
}
