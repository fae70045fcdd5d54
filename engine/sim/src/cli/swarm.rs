//! `sim run`, `swarm`, `beyond` and `deaths`: run seeds and summarise the results.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use sim::{Options, Report, Scenario, ScenarioReport};

use super::Bug;
use super::replay::{print_difference, print_failure};
use super::total::Total;
use crate::{DeathsArgs, RunArgs, SwarmArgs};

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

pub(crate) fn run_seeds(args: &SwarmArgs, beyond: bool) -> ExitCode {
    let flags = &args.flags;
    let repairs = flags.repair || flags.combined || flags.strangers || flags.splits || flags.ranges;
    if beyond && (repairs || matches!(flags.plant, Some(Bug::Repair(_)))) {
        eprintln!("error: `sim beyond` does not support repair; use `sim swarm --repair`");
        return ExitCode::from(2);
    }
    let implies_reshard =
        flags.plant.is_some_and(|bug| !matches!(bug, Bug::Base(_) | Bug::Messaging(_)));
    if beyond && (flags.reshard || flags.transactions || flags.autopilot || implies_reshard) {
        eprintln!("error: `sim beyond` does not support the resharding workload; use `sim swarm`");
        return ExitCode::from(2);
    }
    let mut scenario = flags.scenario();
    scenario.options.beyond = beyond;
    scenario.cores &= !beyond;
    let runs: Vec<Job> = args.seeds.clone().map(|seed| (seed, scenario)).collect();
    run_all(&runs, args.jobs, args.once)
}

/// Runs each seed once per WAL operation, with a crash at that operation.
pub(crate) fn deaths(args: &DeathsArgs) -> ExitCode {
    let crash_at = |dies_at| {
        Scenario::from(Options { dies_at: Some(dies_at), ..Options::default() })
            .with_messaging(args.messaging)
    };
    // A run without a crash counts the operations.
    let at_each =
        |seed| (1..=crash_at(0).run(seed).report.log_operations).map(move |n| (seed, crash_at(n)));
    let runs: Vec<Job> = args.seeds.clone().flat_map(at_each).collect();
    run_all(&runs, args.jobs, true)
}

/// The seed and scenario of one run.
type Job = (u64, Scenario);

/// The report of a run and, if it was repeated, whether the traces were equal.
type JobResult = (ScenarioReport, Option<bool>);

fn run_once_or_twice((seed, scenario): Job, once: bool) -> JobResult {
    let ran = scenario.run(seed);
    if once || ran.report.failure.is_some() {
        return (ran, None);
    }
    let again = scenario.run_elsewhere(seed).report;
    let equal = (ran.report.hash, ran.report.events) == (again.hash, again.events);
    (ran, Some(equal))
}

fn run_all(runs: &[Job], jobs: usize, once: bool) -> ExitCode {
    let next = AtomicUsize::new(0);
    let (reports, results) = mpsc::channel();
    let (mut total, mut failed, mut unequal) = (Total::default(), Vec::new(), Vec::new());
    thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let (reports, next) = (reports.clone(), &next);
            scope.spawn(move || {
                while let Some(this) = runs.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if reports.send((this.1, run_once_or_twice(*this, once))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(reports);
        for (scenario, (ran, equal)) in results {
            total.add(&ran);
            let report = ran.report;
            match equal {
                Some(true) => total.repeated += 1,
                Some(false) => unequal.push((report.seed, scenario)),
                None => {}
            }
            if report.failure.is_some() {
                failed.push((report, scenario));
            }
            progress(&total, failed.len() + unequal.len(), runs.len() as u64);
        }
    });
    eprintln!();
    print!("{total}");
    conclude(failed, unequal)
}

fn conclude(mut failed: Vec<(Report, Scenario)>, mut unequal: Vec<Job>) -> ExitCode {
    failed.sort_by_key(|(report, scenario)| (report.seed, scenario.options.dies_at));
    unequal.sort_by_key(|(seed, _)| *seed);
    println!("failed      {} runs", failed.len() + unequal.len());
    count_by_invariant(&failed)
        .iter()
        .for_each(|(invariant, runs)| println!("  {invariant}: {runs}"));
    for (report, _) in failed.iter().take(LISTED_MAX) {
        let what = report.failure.as_ref().map(|f| f.what.lines().next().unwrap_or_default());
        println!("  seed {}: {}", report.seed, what.unwrap_or_default());
    }
    for (seed, _) in unequal.iter().take(LISTED_MAX) {
        println!("  seed {seed}: Determinism: two runs of the seed differ");
    }
    match (failed.first(), unequal.first()) {
        (Some((first, scenario)), _) => print_failure(first, *scenario),
        (None, Some((seed, scenario))) => print_difference(*seed, *scenario),
        (None, None) => ExitCode::SUCCESS,
    }
}

/// Counts the failed runs by invariant.
fn count_by_invariant(failed: &[(Report, Scenario)]) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for failure in failed.iter().filter_map(|(report, _)| report.failure.as_ref()) {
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
