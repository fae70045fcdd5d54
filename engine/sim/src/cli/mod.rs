//! Subcommand implementations.

pub(crate) mod plants;
pub(crate) mod replay;
pub(crate) mod swarm;
mod total;

use std::process::ExitCode;

/// Returns the number of worker threads: one for each available CPU.
fn workers() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// `sim invariants`.
pub(crate) fn list_invariants() -> ExitCode {
    let section = |(runs, list): &(&str, &[&str])| format!("{runs}:\n  {}", list.join("\n  "));
    println!("{}", Vec::from_iter(sim::INVARIANTS.iter().map(section)).join("\n\n"));
    ExitCode::SUCCESS
}
