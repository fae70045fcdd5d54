//! `sim replay`, and the output for a failed run.

use std::process::ExitCode;

use sim::{NANOS_PER_MS, Nanos, Options, Report, run, run_elsewhere};

use super::name;
use crate::Again;

/// How much of the trace is shown before a broken law.
const TRACE_BEFORE: Nanos = 300 * NANOS_PER_MS;
const TRACE_LINES: usize = 80;
/// How much is shown before two runs differ.
const LINES_BEFORE_DIFFERENCE: usize = 20;

pub(crate) fn replay(again: &Again) -> ExitCode {
    let until = again.until.unwrap_or(Nanos::MAX);
    let options = Options { trace_from: 0, until, ..again.one.options() };
    let report = run(again.one.seed, options);
    show(&report.trace, if again.verbose { usize::MAX } else { TRACE_LINES });
    match &report.failure {
        None => ExitCode::SUCCESS,
        Some(failure) => {
            println!("BROKEN: {}", failure.what);
            ExitCode::FAILURE
        }
    }
}

/// What broke, the command that shows it again, and the trace before it.
pub(super) fn tell_failure(report: &Report, given: Options) -> ExitCode {
    let Some(failure) = &report.failure else { return ExitCode::SUCCESS };
    let ms = failure.at as f64 / NANOS_PER_MS as f64;
    println!("\nBROKEN by seed {} at {ms:.3} ms: {}", report.seed, failure.what);
    let mut how = given.plant.map(|plant| format!(" --plant {}", name(plant))).unwrap_or_default();
    how += if given.members { " --members" } else { "" };
    how += if given.beyond { " --beyond" } else { "" };
    how += if given.leases { " --leases" } else { "" };
    how += &given.dies_at.map(|at| format!(" --dies-at {at}")).unwrap_or_default();
    let until = failure.at / NANOS_PER_MS + 1;
    println!("  sim replay --seed {}{how} --until {until}ms --verbose", report.seed);
    let trace_from = failure.at.saturating_sub(TRACE_BEFORE);
    let again = run(report.seed, Options { trace_from, ..given });
    show(&again.trace, TRACE_LINES);
    ExitCode::FAILURE
}

/// Where two runs of a seed begin to differ.
pub(super) fn tell_difference(seed: u64, given: Options) -> ExitCode {
    println!("\nBROKEN by seed {seed}: Determinism: two runs of the seed differ");
    let options = Options { trace_from: 0, ..given };
    let (one, two) = (run(seed, options).trace, run_elsewhere(seed, options).trace);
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
