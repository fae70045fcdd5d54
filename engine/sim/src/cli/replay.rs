//! `sim replay`, and the output for a failed run.

use std::process::ExitCode;

use sim::{NANOS_PER_MS, Nanos, Report, Scenario};

use crate::ReplayArgs;

/// How much of the trace is printed before a violation.
const TRACE_BEFORE: Nanos = 300 * NANOS_PER_MS;
const TRACE_LINES: usize = 80;
/// The trace lines that are printed before the first difference between two runs.
const LINES_BEFORE_DIFFERENCE: usize = 20;

pub(crate) fn replay(args: &ReplayArgs) -> ExitCode {
    let mut scenario = args.run.scenario();
    scenario.options.trace_from = 0;
    scenario.options.until =
        args.until.and_then(|time| time.as_nanos().try_into().ok()).unwrap_or(Nanos::MAX);
    let report = scenario.run(args.run.seed).report;
    show(&report.trace, if args.verbose { usize::MAX } else { TRACE_LINES });
    match &report.failure {
        None => ExitCode::SUCCESS,
        Some(failure) => {
            println!("BROKEN: {}", failure.what);
            ExitCode::FAILURE
        }
    }
}

/// Prints the violation, the command that reproduces it, and the trace that precedes it.
pub(super) fn print_failure(report: &Report, mut scenario: Scenario) -> ExitCode {
    let Some(failure) = &report.failure else { return ExitCode::SUCCESS };
    let ms = failure.at as f64 / NANOS_PER_MS as f64;
    println!("\nBROKEN by seed {} at {ms:.3} ms: {}", report.seed, failure.what);
    let how =
        scenario.bug.map(|bug| format!(" --plant {bug}")).unwrap_or_default() + &scenario.flags();
    let until = failure.at / NANOS_PER_MS + 1;
    println!("  sim replay --seed {}{how} --until {until}ms --verbose", report.seed);
    scenario.options.trace_from = failure.at.saturating_sub(TRACE_BEFORE);
    let again = scenario.run(report.seed).report;
    show(&again.trace, TRACE_LINES);
    ExitCode::FAILURE
}

/// Prints the first difference between the traces of two runs of a seed.
pub(super) fn print_difference(seed: u64, mut scenario: Scenario) -> ExitCode {
    println!("\nBROKEN by seed {seed}: Determinism: two runs of the seed differ");
    scenario.options.trace_from = 0;
    let (one, two) = (scenario.run(seed).report.trace, scenario.run_elsewhere(seed).report.trace);
    let Some(at) = (0..one.len().max(two.len())).find(|n| one.get(*n) != two.get(*n)) else {
        println!("  not reproduced: the text traces of two more runs are equal");
        return ExitCode::FAILURE;
    };
    show(&one[at.saturating_sub(LINES_BEFORE_DIFFERENCE)..at], usize::MAX);
    for (run, lines) in [("run 1", &one), ("run 2", &two)] {
        println!("  {run}: {}", lines.get(at).map_or("(end of trace)", |line| line));
    }
    ExitCode::FAILURE
}

fn show(trace: &[String], lines_max: usize) {
    let skipped = trace.len().saturating_sub(lines_max);
    if skipped > 0 {
        println!("  ... {skipped} lines before");
    }
    trace[skipped..].iter().for_each(|line| println!("  {line}"));
}
