//! `sim run`, `swarm`, `beyond` and `deaths`: run seeds and summarise the results.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use sim::{Options, Report, Scenario, ScenarioReport};

use super::Bug;
use super::replay::{tell_difference, tell_failure};
use super::total::Total;
use crate::{Many, One, Sweep};

/// The maximum number of failed seeds that are listed.
const LISTED_MAX: usize = 10;

pub(crate) fn one(one: &One) -> ExitCode {
    let given = one.scenario();
    let ran = given.run(one.seed);
    println!("seed {} ended with hash {:016x}", one.seed, ran.report.hash);
    let mut total = Total::default();
    total.add(&ran);
    print!("{total}");
    tell_failure(&ran.report, given)
}

pub(crate) fn many(many: &Many, beyond: bool) -> ExitCode {
    let flags = &many.flags;
    let repairs = flags.repair || flags.combined || flags.strangers;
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
    let mut given = flags.scenario();
    given.options.beyond = beyond;
    given.cores &= !beyond;
    let wanted: Vec<Wanted> = many.seeds.clone().map(|seed| (seed, given)).collect();
    all(&wanted, many.jobs, many.once)
}

/// Runs each seed once per WAL operation, with a crash at that operation.
pub(crate) fn deaths(sweep: &Sweep) -> ExitCode {
    let dies = |dies_at| {
        Scenario::from(Options { dies_at: Some(dies_at), ..Options::default() })
            .with_messaging(sweep.messaging)
    };
    // A run without a crash counts the operations.
    let at_each =
        |seed| (1..=dies(0).run(seed).report.log_operations).map(move |n| (seed, dies(n)));
    let wanted: Vec<Wanted> = sweep.seeds.clone().flat_map(at_each).collect();
    all(&wanted, sweep.jobs, true)
}

/// The seed and scenario of one run.
type Wanted = (u64, Scenario);

/// The report of a run and, if it was repeated, whether the traces were equal.
type Ran = (ScenarioReport, Option<bool>);

fn run_once_or_twice((seed, given): Wanted, once: bool) -> Ran {
    let ran = given.run(seed);
    if once || ran.report.failure.is_some() {
        return (ran, None);
    }
    let again = given.run_elsewhere(seed).report;
    let equal = (ran.report.hash, ran.report.events) == (again.hash, again.events);
    (ran, Some(equal))
}

fn all(wanted: &[Wanted], jobs: usize, once: bool) -> ExitCode {
    let next = AtomicUsize::new(0);
    let (reports, arrivals) = mpsc::channel();
    let (mut total, mut failed, mut unequal) = (Total::default(), Vec::new(), Vec::new());
    thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let (reports, next) = (reports.clone(), &next);
            scope.spawn(move || {
                while let Some(this) = wanted.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if reports.send((this.1, run_once_or_twice(*this, once))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(reports);
        for (given, (ran, equal)) in arrivals {
            total.add(&ran);
            let report = ran.report;
            match equal {
                Some(true) => total.repeated += 1,
                Some(false) => unequal.push((report.seed, given)),
                None => {}
            }
            if report.failure.is_some() {
                failed.push((report, given));
            }
            progress(&total, failed.len() + unequal.len(), wanted.len() as u64);
        }
    });
    eprintln!();
    print!("{total}");
    conclude(failed, unequal)
}

fn conclude(mut failed: Vec<(Report, Scenario)>, mut unequal: Vec<Wanted>) -> ExitCode {
    failed.sort_by_key(|(report, given)| (report.seed, given.options.dies_at));
    unequal.sort_by_key(|(seed, _)| *seed);
    println!("failed      {} runs", failed.len() + unequal.len());
    laws(&failed).iter().for_each(|(law, runs)| println!("  {law}: {runs}"));
    for (report, _) in failed.iter().take(LISTED_MAX) {
        let what = report.failure.as_ref().map(|f| f.what.lines().next().unwrap_or_default());
        println!("  seed {}: {}", report.seed, what.unwrap_or_default());
    }
    for (seed, _) in unequal.iter().take(LISTED_MAX) {
        println!("  seed {seed}: Determinism: two runs of the seed differ");
    }
    match (failed.first(), unequal.first()) {
        (Some((first, given)), _) => tell_failure(first, *given),
        (None, Some((seed, given))) => tell_difference(*seed, *given),
        (None, None) => ExitCode::SUCCESS,
    }
}

/// Counts the failed runs by invariant.
fn laws(failed: &[(Report, Scenario)]) -> BTreeMap<String, u64> {
    let mut laws = BTreeMap::new();
    for failure in failed.iter().filter_map(|(report, _)| report.failure.as_ref()) {
        *laws.entry(failure.law()).or_default() += 1;
    }
    laws
}

/// Prints the progress: in place on a terminal, and otherwise after each tenth of the runs.
fn progress(total: &Total, failed: usize, all: u64) {
    let hours = total.simulated as f64 / 3.6e12;
    let line = format!("{} of {all} runs, {hours:.2} h simulated, {failed} failed", total.runs);
    if std::io::stderr().is_terminal() {
        eprint!("\r{line} ");
        // Progress output is best effort.
        let _ = std::io::stderr().flush();
    } else if total.runs % all.div_ceil(10) == 0 {
        eprintln!("{line}");
    }
}
