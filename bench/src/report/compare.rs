//! `bench compare`: regression detection between two saved results.
//!
//! Machine speed drifts, so a figure is a regression only if it is worse both in absolute terms and
//! relative to the peers and limits of the same rounds, by more than the variation between rounds.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::Deserialize;

use super::Report;
use super::figures::{Better, Figure, Figures, Role, median};
use super::table::{Cells, print_table};
use crate::error::{BenchError, Context};
use crate::machine::Machine;
use crate::random::next_random;

const EXAMPLES: &str = "Examples:
  bench compare before/report.json after/report.json
  bench compare --tolerance 0.05 before.json after.json

Exits with code 2 if any figure regressed.";

const LEGEND: &str = "\
speedup: 2.00 is twice the rate or half the cost (99 % confidence interval)
normalised: relative to the run's peers and limits; SLOWER: worse by both measures";

/// The number of bootstrap resamples, and of those cut from each tail of the interval.
const RESAMPLES: usize = 2_000;
const TAIL: usize = RESAMPLES / 200;

/// `bench compare`
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CompareArgs {
    /// Baseline results, written by `--json` or `bench all`.
    before: PathBuf,
    /// Results of the same command for the build under test.
    after: PathBuf,
    /// Smallest change to report, as a fraction of the baseline.
    #[arg(long, default_value_t = 0.1)]
    tolerance: f64,
}

/// The part of a file that is compared.
#[derive(Debug, Deserialize)]
struct Saved {
    machine: Machine,
    figures: Figures,
}

/// The verdict on a figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Slower,
    Faster,
    None,
}

/// A speedup and its 99 % confidence interval.
#[derive(Clone, Copy, Debug)]
struct Speedup {
    median_ratio: f64,
    low: f64,
    high: f64,
}

impl Speedup {
    /// A ratio whose variation is unknown.
    fn unbounded(median_ratio: f64) -> Self {
        Self { median_ratio, low: 0.0, high: f64::INFINITY }
    }

    fn is_bounded(self) -> bool {
        self.high.is_finite()
    }
}

/// Prints the comparison. The report lists the regressions as failures.
pub(crate) fn run(args: &CompareArgs) -> Result<Report, BenchError> {
    let (before, after) = (read(&args.before)?, read(&args.after)?);
    for (name, Saved { machine, .. }) in [("before", &before), ("after", &after)] {
        println!("{name:<7} commit {}, {}, {}", machine.commit, machine.date, machine.processors);
    }
    let (mut rows, mut report, mut undecided) = (Vec::new(), Report::default(), 0);
    for figure in after.figures.0.iter().filter(|figure| figure.role == Role::Ours) {
        let Some(earlier) = before.figures.of(&figure.what, &figure.who) else {
            continue;
        };
        let own = speedup(&oriented(earlier), &oriented(figure));
        let normalised = normalised(&before.figures, &after.figures, figure);
        let change = judge(own, normalised, args.tolerance);
        if change == Change::Slower {
            report.add_invalid(figure.what.clone());
        }
        undecided +=
            usize::from(!own.is_bounded() || normalised.is_some_and(|it| !it.is_bounded()));
        let word = match change {
            Change::Slower => "SLOWER",
            Change::Faster => "faster",
            Change::None => "",
        };
        let normalised = normalised.map_or_else(|| "-".to_owned(), show);
        let row = Cells::new("figure", format!("{}, {}", figure.what, figure.unit))
            .exact("speedup", show(own))
            .exact("normalised speedup", normalised);
        rows.push(row.text("", word));
    }
    let compared = rows.len();
    if compared == 0 {
        return Err(BenchError::Usage(
            "the two files have no figure in common; compare results of the same command"
                .to_owned(),
        ));
    }
    print_table(rows, LEGEND);
    if undecided > 0 {
        println!("{undecided} figures have too few rounds for a verdict; measure more rounds");
    }
    println!("{} of {compared} figures regressed", report.invalid().len());
    Ok(report)
}

fn read(path: &Path) -> Result<Saved, BenchError> {
    let text = std::fs::read(path).context(format!("reading {}", path.display()))?;
    serde_json::from_slice(&text).map_err(|error| {
        let path = path.display();
        BenchError::Usage(format!(
            "cannot parse {path}: {error}; expected a file from --json or `bench all`"
        ))
    })
}

fn show(speedup: Speedup) -> String {
    format!("{:.2} ({:.2}..{:.2})", speedup.median_ratio, speedup.low, speedup.high)
}

/// Returns the rounds, inverted if necessary so that higher is better.
fn oriented(figure: &Figure) -> Vec<f64> {
    let orient = |round: &f64| if figure.better == Better::More { *round } else { 1.0 / round };
    figure.rounds.iter().map(orient).filter(|round| round.is_finite()).collect()
}

/// Returns the speedup relative to the geometric mean of the peers and limits in both runs.
fn normalised(before: &Figures, after: &Figures, ours: &Figure) -> Option<Speedup> {
    let others = |figure: &&Figure| figure.role != Role::Ours;
    let common: Vec<&str> = after
        .all(&ours.what)
        .filter(others)
        .filter(|figure| before.of(&ours.what, &figure.who).is_some())
        .map(|figure| figure.who.as_str())
        .collect();
    if common.is_empty() {
        return None;
    }
    let within = |figures: &Figures| -> Option<Vec<f64>> {
        let mut rounds = oriented(figures.of(&ours.what, &ours.who)?);
        for who in &common {
            let other = oriented(figures.of(&ours.what, who)?);
            let share = 1.0 / common.len() as f64;
            rounds = rounds.iter().zip(other).map(|(own, other)| own / other.powf(share)).collect();
        }
        Some(rounds)
    };
    Some(speedup(&within(before)?, &within(after)?))
}

/// Returns the ratio of the medians, with a bootstrap confidence interval.
fn speedup(before: &[f64], after: &[f64]) -> Speedup {
    let mut random = 0x9e37_79b9_7f4a_7c15;
    let mut resampled = |rounds: &[f64]| {
        let one = |_| {
            random = next_random(random);
            rounds[random as usize % rounds.len()]
        };
        median((0..rounds.len()).map(one).collect::<Vec<f64>>())
    };
    if before.is_empty() || after.is_empty() {
        return Speedup::unbounded(1.0);
    }
    let median_ratio = median(after.iter().copied()) / median(before.iter().copied());
    if before.len() == 1 || after.len() == 1 {
        // Every resample of one round is the same, which would give noise an interval of width 0.
        return Speedup::unbounded(median_ratio);
    }
    let mut ratios: Vec<f64> =
        (0..RESAMPLES).map(|_| resampled(after) / resampled(before)).collect();
    ratios.sort_by(f64::total_cmp);
    Speedup { median_ratio, low: ratios[TAIL], high: ratios[RESAMPLES - 1 - TAIL] }
}

fn judge(own: Speedup, normalised: Option<Speedup>, tolerance: f64) -> Change {
    let all = |holds: fn(&Speedup, f64) -> bool| {
        holds(&own, tolerance) && normalised.is_none_or(|speedup| holds(&speedup, tolerance))
    };
    if all(|speedup, tolerance| speedup.high < 1.0 - tolerance) {
        Change::Slower
    } else if all(|speedup, tolerance| speedup.low > 1.0 + tolerance) {
        Change::Faster
    } else {
        Change::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(ours: &[f64], peer: &[f64]) -> Figures {
        let mut figures = Figures::default();
        figures.add("x", (Role::Ours, "a"), ("/s", Better::More), ours.to_vec());
        figures.add("x", (Role::Peer, "b"), ("/s", Better::More), peer.to_vec());
        figures
    }

    fn change(before: &Figures, after: &Figures) -> Change {
        let (earlier, later) = (before.of("x", "a").unwrap(), after.of("x", "a").unwrap());
        let own = speedup(&oriented(earlier), &oriented(later));
        judge(own, normalised(before, after, later), 0.1)
    }

    #[test]
    fn a_slower_build_is_found() {
        let before = figures(&[100.0, 104.0, 97.0], &[50.0, 51.0, 49.0]);
        let after = figures(&[70.0, 72.0, 69.0], &[50.0, 52.0, 49.0]);
        assert_eq!(change(&before, &after), Change::Slower);
        assert_eq!(change(&after, &before), Change::Faster);
    }

    #[test]
    fn a_slower_machine_is_no_slower_build() {
        let before = figures(&[100.0, 104.0, 97.0], &[50.0, 51.0, 49.0]);
        let after = figures(&[60.0, 61.0, 58.0], &[30.0, 31.0, 29.0]);
        assert_eq!(change(&before, &after), Change::None);
        // A faster peer is no regression either.
        let after = figures(&[101.0, 102.0, 99.0], &[80.0, 81.0, 79.0]);
        assert_eq!(change(&before, &after), Change::None);
    }

    #[test]
    fn chance_is_no_change() {
        let before = figures(&[100.0, 70.0, 97.0], &[50.0, 51.0, 49.0]);
        let after = figures(&[75.0, 99.0, 69.0], &[50.0, 52.0, 49.0]);
        assert_eq!(change(&before, &after), Change::None);
    }

    #[test]
    fn a_single_round_gives_no_verdict() {
        let (fast, slow) = (figures(&[100.0], &[50.0]), figures(&[70.0], &[50.0]));
        assert_eq!(change(&fast, &slow), Change::None);
        assert_eq!(change(&slow, &fast), Change::None);
        assert_eq!(change(&figures(&[100.0, 101.0], &[50.0, 50.0]), &slow), Change::None);
        assert_eq!(show(speedup(&[100.0], &[70.0])), "0.70 (0.00..inf)");
    }

    #[test]
    fn of_times_less_is_faster() {
        let figure = |rounds: &[f64]| Figure {
            what: "x".to_owned(),
            who: "a".to_owned(),
            role: Role::Ours,
            unit: "ms".to_owned(),
            better: Better::Less,
            rounds: rounds.to_vec(),
        };
        let speedup = speedup(&oriented(&figure(&[4.0, 4.1])), &oriented(&figure(&[2.0, 2.1])));
        assert_eq!(judge(speedup, None, 0.1), Change::Faster);
    }
}
