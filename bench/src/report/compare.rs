//! `bench compare`: regression detection between two saved results.
//!
//! Machine speed drifts, so a figure is a regression only if it is worse both in absolute terms and
//! relative to the peers and limits of the same rounds, by more than the variation between rounds.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::Deserialize;

use super::figures::{Better, Figure, Figures, Role, median};
use crate::error::{BenchError, Tried};
use crate::machine::Machine;
use crate::random::next_random;

const EXAMPLES: &str = "Examples:
  bench compare before/report.json after/report.json
  bench compare --tolerance 0.05 before.json after.json

Exits with code 2 if any figure regressed.";

/// Resamples that an interval is made of, and what is left out of it at either end.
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

/// What has become of a figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Slower,
    Faster,
    None,
}

/// How many times as good something is, and between which bounds with 99 % confidence.
#[derive(Clone, Copy, Debug)]
struct Times {
    middle: f64,
    low: f64,
    high: f64,
}

impl Times {
    /// A ratio whose variation is unknown.
    fn unbounded(middle: f64) -> Self {
        Self { middle, low: 0.0, high: f64::INFINITY }
    }

    fn is_bounded(self) -> bool {
        self.high.is_finite()
    }
}

/// Compares and prints; true if nothing has become slower.
pub(crate) fn run(args: &CompareArgs) -> Result<bool, BenchError> {
    let (before, after) = (read(&args.before)?, read(&args.after)?);
    for (name, Saved { machine, .. }) in [("before", &before), ("after", &after)] {
        println!("{name:<7} commit {}, {}, {}", machine.commit, machine.date, machine.processors);
    }
    println!();
    println!("{:<56} {:>24} {:>24}  ", "figure", "speedup", "normalised speedup");
    let (mut slower, mut compared, mut undecided) = (0, 0, 0);
    for figure in after.figures.0.iter().filter(|figure| figure.role == Role::Ours) {
        let Some(earlier) = before.figures.of(&figure.what, &figure.who) else {
            continue;
        };
        compared += 1;
        let own = times(&oriented(earlier), &oriented(figure));
        let beside = beside(&before.figures, &after.figures, figure);
        let change = judge(own, beside, args.tolerance);
        slower += usize::from(change == Change::Slower);
        undecided += usize::from(!own.is_bounded() || beside.is_some_and(|it| !it.is_bounded()));
        let word = match change {
            Change::Slower => "SLOWER",
            Change::Faster => "faster",
            Change::None => "",
        };
        let beside = beside.map_or_else(|| "-".to_owned(), show);
        let what = format!("{}, {}", figure.what, figure.unit);
        println!("{what:<56} {:>24} {beside:>24}  {word}", show(own));
    }
    if compared == 0 {
        return Err(BenchError::Usage(
            "the two files have no figure in common; compare results of the same command"
                .to_owned(),
        ));
    }
    println!();
    println!("speedup: 2.00 is twice the rate or half the cost (99 % confidence interval)");
    println!("normalised: relative to the run's peers and limits; SLOWER: worse by both measures");
    if undecided > 0 {
        println!("{undecided} figures have too few rounds for a verdict; measure more rounds");
    }
    println!("{slower} of {compared} figures regressed");
    Ok(slower == 0)
}

fn read(path: &Path) -> Result<Saved, BenchError> {
    let text = std::fs::read(path).tried(format!("reading {}", path.display()))?;
    serde_json::from_slice(&text).map_err(|error| {
        let path = path.display();
        BenchError::Usage(format!(
            "cannot parse {path}: {error}; expected a file from --json or `bench all`"
        ))
    })
}

fn show(times: Times) -> String {
    format!("{:.2} ({:.2}..{:.2})", times.middle, times.low, times.high)
}

/// The rounds such that more is better.
fn oriented(figure: &Figure) -> Vec<f64> {
    let turned = |round: &f64| if figure.better == Better::More { *round } else { 1.0 / round };
    figure.rounds.iter().map(turned).filter(|round| round.is_finite()).collect()
}

/// Ours beside everybody else that was measured with it in both runs.
fn beside(before: &Figures, after: &Figures, ours: &Figure) -> Option<Times> {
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
    Some(times(&within(before)?, &within(after)?))
}

/// The ratio of the medians, with an interval by resampling the rounds.
fn times(before: &[f64], after: &[f64]) -> Times {
    let mut random = 0x9e37_79b9_7f4a_7c15;
    let mut resampled = |rounds: &[f64]| {
        let one = |_| {
            random = next_random(random);
            rounds[random as usize % rounds.len()]
        };
        median((0..rounds.len()).map(one).collect::<Vec<f64>>())
    };
    if before.is_empty() || after.is_empty() {
        return Times::unbounded(1.0);
    }
    let middle = median(after.iter().copied()) / median(before.iter().copied());
    if before.len() == 1 || after.len() == 1 {
        // Every resample of one round is the same, which would give noise an interval of width 0.
        return Times::unbounded(middle);
    }
    let mut ratios: Vec<f64> =
        (0..RESAMPLES).map(|_| resampled(after) / resampled(before)).collect();
    ratios.sort_by(f64::total_cmp);
    Times { middle, low: ratios[TAIL], high: ratios[RESAMPLES - 1 - TAIL] }
}

fn judge(own: Times, beside: Option<Times>, tolerance: f64) -> Change {
    let all = |holds: fn(&Times, f64) -> bool| {
        holds(&own, tolerance) && beside.is_none_or(|times| holds(&times, tolerance))
    };
    if all(|times, tolerance| times.high < 1.0 - tolerance) {
        Change::Slower
    } else if all(|times, tolerance| times.low > 1.0 + tolerance) {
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
        let own = times(&oriented(earlier), &oriented(later));
        judge(own, beside(before, after, later), 0.1)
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
        // Nor is a peer that had luck.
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
        assert_eq!(show(times(&[100.0], &[70.0])), "0.70 (0.00..inf)");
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
        let times = times(&oriented(&figure(&[4.0, 4.1])), &oriented(&figure(&[2.0, 2.1])));
        assert_eq!(judge(times, None, 0.1), Change::Faster);
    }
}
