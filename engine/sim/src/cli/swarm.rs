//! `sim run` and `sim swarm`: run seeds and summarise the results.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;

use sim::{Report, Scenario, ScenarioReport};

use super::replay::{print_difference, print_failure};
use super::total::Total;
use crate::{RunArgs, SwarmArgs};

/// The maximum number of failed seeds that are listed.
const LISTED_MAX: usize = 10;

pub(crate) fn run_seed(args: &RunArgs) -> ExitCode {
    let scenario = args.scenario();
    let ran = scenario.run(args.seed);
    println!("seed {} ended with hash {:016x}", args.seed, ran.report.hash);
    let mut total = Total::default();
    total.add(&ran);
    print!("{total}");
    print_failure(&ran.report, scenario)
}

/// The report of a run and, if it was repeated, whether the traces were equal.
type SeedResult = (ScenarioReport, Option<bool>);

fn run_twice(seed: u64, scenario: Scenario) -> SeedResult {
    let ran = scenario.run(seed);
    if ran.report.failure.is_some() {
        return (ran, None);
    }
    let again = scenario.run_elsewhere(seed).report;
    let equal = (ran.report.hash, ran.report.events) == (again.hash, again.events);
    (ran, Some(equal))
}

pub(crate) fn run_seeds(args: &SwarmArgs) -> ExitCode {
    let (Range { start, end }, scenario) = (args.seeds.clone(), args.flags.scenario());
    let next = AtomicU64::new(start);
    let (reports, results) = mpsc::channel();
    let (mut total, mut failed, mut unequal) = (Total::default(), Vec::new(), Vec::new());
    thread::scope(|scope| {
        for _ in 0..super::workers() {
            let (reports, next) = (reports.clone(), &next);
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || reports.send(run_twice(seed, scenario)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(reports);
        for (ran, equal) in results {
            total.add(&ran);
            let report = ran.report;
            match equal {
                Some(true) => total.repeated += 1,
                Some(false) => unequal.push(report.seed),
                None => {}
            }
            if report.failure.is_some() {
                failed.push(report);
            }
            progress(&total, failed.len() + unequal.len(), end - start);
        }
    });
    eprintln!();
    print!("{total}");
    conclude(scenario, failed, unequal)
}

fn conclude(scenario: Scenario, mut failed: Vec<Report>, mut unequal: Vec<u64>) -> ExitCode {
    failed.sort_by_key(|report| report.seed);
    unequal.sort_unstable();
    println!("failed      {} runs", failed.len() + unequal.len());
    count_by_invariant(&failed)
        .iter()
        .for_each(|(invariant, runs)| println!("  {invariant}: {runs}"));
    for report in failed.iter().take(LISTED_MAX) {
        let what = report.failure.as_ref().map(|f| f.what.lines().next().unwrap_or_default());
        println!("  seed {}: {}", report.seed, what.unwrap_or_default());
    }
    for seed in unequal.iter().take(LISTED_MAX) {
        println!("  seed {seed}: Determinism: two runs of the seed differ");
    }
    match (failed.first(), unequal.first()) {
        (Some(first), _) => print_failure(first, scenario),
        (None, Some(seed)) => print_difference(*seed, scenario),
        (None, None) => ExitCode::SUCCESS,
    }
}

/// Counts the failed runs by invariant.
fn count_by_invariant(failed: &[Report]) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for failure in failed.iter().filter_map(|report| report.failure.as_ref()) {
        *counts.entry(failure.law()).or_default() += 1;
    }
    counts
}

/// Prints the progress: in place on a terminal, and otherwise after each tenth of the runs.
fn progress(total: &Total, failed: usize, all: u64) {
    let hours = total.simulated as f64 / 3.6e12;
    let line = format!("{} of {all} runs, {hours:.2} h simulated, {failed} failed", total.runs);
    if std::io::stderr().is_terminal() {
        eprint!("\r{line} ");
        // Progress output is best effort.
        let _ = std::io::stderr().flush();
    } else if total.runs.is_multiple_of(all.div_ceil(10)) {
        eprintln!("{line}");
    }
}
