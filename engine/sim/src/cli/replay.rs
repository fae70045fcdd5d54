//! `sim replay`, and the output for a failed run.

use std::process::ExitCode;

use sim::{NANOS_PER_MS, Nanos, Report, Scenario};

use super::{Bug, name};
use crate::ReplayArgs;

/// How much of the trace is printed before a violation.
const TRACE_BEFORE: Nanos = 300 * NANOS_PER_MS;
const TRACE_LINES: usize = 80;
/// The trace lines that are printed before the first difference between two runs.
const LINES_BEFORE_DIFFERENCE: usize = 20;

pub(crate) fn replay(args: &ReplayArgs) -> ExitCode {
    let mut scenario = args.run.scenario();
    scenario.options.trace_from = 0;
    scenario.options.until = args.until.unwrap_or(Nanos::MAX);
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
    let plant = Bug::of_scenario(scenario).map(name);
    let how = plant.map(|name| format!(" --plant {name}")).unwrap_or_default() + &flags(scenario);
    let until = failure.at / NANOS_PER_MS + 1;
    println!("  sim replay --seed {}{how} --until {until}ms --verbose", report.seed);
    scenario.options.trace_from = failure.at.saturating_sub(TRACE_BEFORE);
    let again = scenario.run(report.seed).report;
    show(&again.trace, TRACE_LINES);
    ExitCode::FAILURE
}

/// Returns the flags that select a scenario, except `--plant`, each after a space.
pub(super) fn flags(scenario: Scenario) -> String {
    let (given, mut how) = (scenario.options, String::new());
    how += if scenario.strangers { " --strangers" } else { "" };
    how += if scenario.repair { " --repair" } else { "" };
    how += if scenario.messaging { " --messaging" } else { "" };
    how += if scenario.reshard { " --reshard" } else { "" };
    how += if scenario.collections { " --collections" } else { "" };
    how += if scenario.short_turns { " --short-turns" } else { "" };
    how += if scenario.follower_reads { " --follower-reads" } else { "" };
    how += if scenario.on_disk { " --on-disk" } else { "" };
    how += if scenario.machine_faults { " --machine-faults" } else { "" };
    how += if scenario.staging { " --staging" } else { "" };
    how += if scenario.stalls { " --stalls" } else { "" };
    how += if scenario.degraded { " --degraded" } else { "" };
    how += if scenario.bandwidth { " --bandwidth" } else { "" };
    how += if scenario.splits { " --splits" } else { "" };
    how += if scenario.ranges { " --ranges" } else { "" };
    how += if scenario.damage { " --damage" } else { "" };
    how += if scenario.closures { " --closures" } else { "" };
    how += if scenario.outboxes { " --outboxes" } else { "" };
    how += if scenario.lateness { " --lateness" } else { "" };
    how += if scenario.remote { " --remote" } else { "" };
    how += if scenario.round_trips { " --round-trips" } else { "" };
    how += if scenario.cores { " --cores" } else { "" };
    how += if scenario.autopilot { " --autopilot" } else { "" };
    how += if scenario.cuts { " --cuts" } else { "" };
    how += if scenario.transactions { " --transactions" } else { "" };
    how += if scenario.scripts { " --scripts" } else { "" };
    how += if given.members { " --members" } else { "" };
    how += if given.beyond { " --beyond" } else { "" };
    how += if given.leases { " --leases" } else { "" };
    how += &given.dies_at.map(|at| format!(" --dies-at {at}")).unwrap_or_default();
    how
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
