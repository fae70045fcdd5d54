//! Tables, charts, figures and goals of `bench scale`.

use std::path::Path;

use clap::ValueEnum;
use serde::Serialize;

use super::footprint::Footprint;
use super::overwrite::Overwrite;
use super::point::{CPU, Point, QUANTITIES, Quantity, RATE, Run, Sweep, System};
use crate::error::{BenchError, Tried};
use crate::machine::Machine;
use crate::peers::Peer;
use crate::report::{
    Asked, Axis, Better, Chart, Figures, Found, Goal, Line, Role, Verdict, judge, median,
    print_goals, shown,
};

const OURS: (Role, &str) = (Role::Ours, "FlareDB");
/// The server's goals at this many groups, relative to the baseline.
const GOAL_GROUPS: u64 = 3_000;
const GROUP_GOALS: [(Quantity, f64); 2] = [(RATE, 0.7), (CPU, 1.7)];
/// The factors by which the library should beat dragonboat, at these group counts.
const PEER_GOALS: [(Quantity, f64); 2] = [(RATE, 3.0), (CPU, 5.0)];
const PEER_GOAL_GROUPS: [u64; 2] = [48, 3_000];
/// The same with `--on-disk`.
const DISK_GOALS: [(Quantity, f64); 1] = [(RATE, 2.0)];
const DISK_GOAL_GROUPS: [u64; 1] = [48];
const AMPLIFICATION_MAX: f64 = 4.0;
/// The longest wait must not grow with the data. Single maxima vary by about this factor.
const WAIT_GROWTH_MAX: f64 = 1.5;

/// The results of `bench scale`.
#[derive(Debug, Serialize)]
pub(crate) struct ScaleReport {
    machine: Machine,
    on_disk: bool,
    #[serde(skip)]
    points: Vec<(Sweep, Point)>,
    runs: Vec<Run>,
    overwrites: Vec<Overwrite>,
    footprints: Vec<Footprint>,
    invalid: Vec<String>,
    figures: Figures,
    verdicts: Vec<Verdict>,
}

impl ScaleReport {
    pub(super) fn new(machine: Machine, points: Vec<(Sweep, Point)>, on_disk: bool) -> Self {
        let (runs, overwrites, footprints, invalid, figures, verdicts) = Default::default();
        Self { machine, on_disk, points, runs, overwrites, footprints, invalid, figures, verdicts }
    }

    /// Returns whether every measurement has a result.
    pub(crate) fn is_valid(&self) -> bool {
        self.invalid.is_empty()
    }

    /// Returns the section of `bench all`'s report.
    pub(crate) fn found(self) -> Found {
        let charts = self.charts().into_iter().map(|(_, chart)| chart).collect();
        let Self { figures, verdicts, invalid, .. } = self;
        Found { figures, verdicts, invalid, charts, ..Found::default() }
    }

    /// Writes `<sweep>-<quantity>.svg` files, if a directory is given.
    pub(crate) fn save_charts(&self, dir: Option<&Path>) -> Result<(), BenchError> {
        let Some(dir) = dir else { return Ok(()) };
        std::fs::create_dir_all(dir).tried(format!("creating {}", dir.display()))?;
        self.charts().iter().try_for_each(|(name, chart)| chart.save(&dir.join(name)))
    }

    pub(super) fn add_runs(&mut self, what: &str, round: u64, runs: Result<Vec<Run>, BenchError>) {
        for run in self.valid(what, runs).into_iter().flatten() {
            let Run { system, point, per_second, p99_millis, .. } = run;
            let what = format!("round {round}  {system:<10} {point}");
            println!("{what:<64} {per_second:>9.0}/s  p99 {p99_millis:>7.2} ms");
            self.runs.push(Run { round, ..run });
        }
    }

    pub(super) fn add_overwrite(&mut self, keys: u64, result: Result<Overwrite, BenchError>) {
        let what = format!("overwrites of {keys} keys");
        if let Some(found) = self.valid(&what, result) {
            println!("{what}: {:.2} disk bytes per byte", found.amplification);
            self.overwrites.push(found);
        }
    }

    pub(super) fn add_footprint(
        &mut self,
        peer: Peer,
        keys: u64,
        result: Result<Footprint, BenchError>,
    ) {
        let what = format!("{} with {keys} keys", peer.name());
        if let Some(found) = self.valid(&what, result) {
            println!("{what}: {:.0} bytes per key", found.bytes_per_key);
            self.footprints.push(found);
        }
    }

    fn valid<T>(&mut self, what: &str, result: Result<T, BenchError>) -> Option<T> {
        let record = |error| {
            println!("{what} INVALID: {error}");
            self.invalid.push(format!("{what}: {error}"));
        };
        result.map_err(record).ok()
    }

    /// Prints the tables, and derives the figures and verdicts. `base` is the baseline point.
    pub(super) fn finish(&mut self, base: Point) {
        Sweep::ALL.into_iter().for_each(|sweep| self.print_sweep(sweep));
        self.print_single_node();
        for invalid in &self.invalid {
            println!("no result: {invalid}");
        }
        let mut goals = self.sweep_figures(base);
        goals.extend(self.single_node_figures());
        self.verdicts = judge(&self.figures, &goals);
        print_goals(&self.verdicts);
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

    /// Returns the measured points of a sweep in ascending order, per system and distribution.
    fn series(&self, sweep: Sweep) -> Vec<(System, Vec<Point>)> {
        let mut series: Vec<(System, Vec<Point>)> = Vec::new();
        for &system in System::value_variants() {
            let points = self.points.iter().filter(|(of, _)| *of == sweep).map(|(_, point)| *point);
            let mut points: Vec<Point> =
                points.filter(|point| self.runs_at(system, *point).next().is_some()).collect();
            points.sort_by_key(|point| (point.access as u8, sweep.x(*point) as u64));
            let lines = points.chunk_by(|a, b| a.access == b.access);
            series.extend(lines.map(|line| (system, line.to_vec())));
        }
        series
    }

    fn print_sweep(&self, sweep: Sweep) {
        let series = self.series(sweep);
        if series.is_empty() {
            return;
        }
        if self.on_disk {
            print!("\nWrites by {}{}", sweep.names().1, self.state_suffix());
        }
        print!("\n{:<20} {:>13}", "median of rounds", sweep.names().1);
        QUANTITIES.iter().for_each(|quantity| print!(" {:>14}", quantity.unit));
        println!();
        for (system, points) in series {
            for point in points {
                print!("{:<20} {:>13}", line_name(system, point), sweep.x(point));
                for quantity in QUANTITIES {
                    print!(" {:>14}", shown(self.median(system, point, quantity)));
                }
                println!();
            }
        }
    }

    fn print_single_node(&self) {
        if !self.overwrites.is_empty() {
            println!(
                "\noverwritten keys  seconds  snapshots  writes/s  disk B/B   p99 ms  longest ms"
            );
        }
        for row in &self.overwrites {
            println!(
                "{:>16} {:>8.1} {:>10} {:>9.0} {:>9.2} {:>8.2} {:>11.1}",
                row.keys,
                row.seconds,
                row.snapshots,
                row.per_second,
                row.amplification,
                row.p99_millis,
                row.longest_millis
            );
        }
        if !self.footprints.is_empty() {
            println!("\none node         keys  memory B/key  restart s");
        }
        for Footprint { peer, keys, bytes_per_key, restart_seconds } in &self.footprints {
            println!(
                "{:<10} {keys:>10} {bytes_per_key:>13.0} {restart_seconds:>10.2}",
                peer.name()
            );
        }
    }

    /// Returns the file name and chart of each measured sweep and quantity.
    fn charts(&self) -> Vec<(String, Chart)> {
        let (mut charts, state) = (Vec::new(), self.state_suffix());
        for sweep in Sweep::ALL {
            let (series, (name, x_title)) = (self.series(sweep), sweep.names());
            for quantity in QUANTITIES.into_iter().filter(|_| !series.is_empty()) {
                let line = |(system, points): &(System, Vec<Point>)| Line {
                    name: line_name(*system, points[0]),
                    role: system.who().0,
                    points: points
                        .iter()
                        .map(|&p| (sweep.x(p), self.median(*system, p, quantity)))
                        .filter(|(_, y)| y.is_finite())
                        .collect(),
                };
                let chart = Chart {
                    title: format!("{} by {x_title}, three replicas{state}", quantity.unit),
                    x: Axis::log(x_title),
                    y: Axis::even(quantity.unit),
                    lines: series.iter().map(line).filter(|line| !line.points.is_empty()).collect(),
                    events: Vec::new(),
                };
                charts.push((format!("{name}-{}.svg", quantity.name), chart));
            }
        }
        charts
    }

    fn sweep_figures(&mut self, base: Point) -> Vec<Goal> {
        let (mut figures, mut goals) = (Figures::default(), Vec::new());
        let state = self.state_suffix();
        for run @ &Run { system, point, .. } in &self.runs {
            for quantity in QUANTITIES.into_iter().filter(|quantity| (quantity.of)(run).is_finite())
            {
                let what = format!("{system}{state}, {point}, {}", quantity.name);
                if figures.of(&what, system.who().1).is_none() {
                    let rounds = self.runs_at(system, point).map(quantity.of).collect();
                    figures.add(what, system.who(), (quantity.unit, quantity.better), rounds);
                }
            }
        }
        let many = Point { groups: GOAL_GROUPS, ..base };
        for (Quantity { name, better, of, .. }, target) in GROUP_GOALS {
            let ratios = self.runs_at(System::Server, many).filter_map(|run| {
                let few = self.runs_at(System::Server, base).find(|few| few.round == run.round)?;
                Some(of(run) / of(few))
            });
            let what = format!("server, {GOAL_GROUPS} groups against {}, {name}", base.groups);
            figures.add(&what, OURS, ("×", better), ratios.collect());
            goals.push(Goal { what, who: OURS.1, asked: Asked::Figure(target) });
        }
        let (peer_goals, peer_groups): (&[_], &[_]) = if self.on_disk {
            (&DISK_GOALS, &DISK_GOAL_GROUPS)
        } else {
            (&PEER_GOALS, &PEER_GOAL_GROUPS)
        };
        for &(quantity, target) in peer_goals {
            for &groups in peer_groups {
                let point = Point { groups, ..base };
                let ratios = self.runs_at(System::Library, point).filter_map(|run| {
                    let mut peers = self.runs_at(System::Dragonboat, point);
                    let ratio = (quantity.of)(run)
                        / (quantity.of)(peers.find(|peer| peer.round == run.round)?);
                    Some(if quantity.better == Better::More { ratio } else { ratio.recip() })
                });
                let ratios: Vec<f64> = ratios.collect();
                if !ratios.is_empty() {
                    let name = quantity.name;
                    let what = format!("library over dragonboat{state}, {groups} groups, {name}");
                    figures.add(&what, OURS, ("×", Better::More), ratios);
                    goals.push(Goal { what, who: OURS.1, asked: Asked::Figure(target) });
                }
            }
        }
        self.figures.0.extend(figures.0);
        goals
    }

    fn single_node_figures(&mut self) -> Vec<Goal> {
        let mut goals = Vec::new();
        let mut add = |what: String, who, unit, value, max: Option<f64>| {
            self.figures.add(&what, who, (unit, Better::Less), vec![value]);
            goals.extend(max.map(|max| Goal { what, who: OURS.1, asked: Asked::Figure(max) }));
        };
        for Overwrite { keys, amplification, longest_millis, .. } in &self.overwrites {
            let what = |what| format!("overwrites of {keys} keys, {what}");
            add(what("disk bytes per byte"), OURS, "", *amplification, Some(AMPLIFICATION_MAX));
            add(what("longest wait"), OURS, "ms", *longest_millis, None);
        }
        self.overwrites.sort_by_key(|row| row.keys);
        if let [small, .., large] = &self.overwrites[..] {
            let what = format!("longest wait, {} keys against {}", large.keys, small.keys);
            add(
                what,
                OURS,
                "×",
                large.longest_millis / small.longest_millis,
                Some(WAIT_GROWTH_MAX),
            );
        }
        for Footprint { peer, keys, bytes_per_key, restart_seconds } in &self.footprints {
            let who = (peer.role(), peer.name());
            add(format!("one node, {keys} keys, memory"), who, "B per key", *bytes_per_key, None);
            add(format!("one node, {keys} keys, restart"), who, "s", *restart_seconds, None);
        }
        goals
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
        let mut report = ScaleReport::new(
            Machine::look(),
            vec![(Sweep::Groups, many), (Sweep::Groups, base)],
            false,
        );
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
        report.finish(base);
        let verdicts: Vec<_> =
            report.verdicts.iter().map(|v| (v.ours.as_str(), v.reached)).collect();
        assert_eq!(verdicts, [("0.80 ×", Some(true)), ("2.00 ×", Some(false))]);
        let (name, chart) = &report.charts()[0];
        assert_eq!(name, "groups-rate.svg");
        assert_eq!(chart.lines[0].points, [(6.0, 100.0), (3_000.0, 40.5)]);
    }
}
