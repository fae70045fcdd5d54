//! Instructions per entry, counted by valgrind and so independent of machine load.

use std::process::Command;

use super::{PER_ENTRY, add_rounds};
use crate::cores::System;
use crate::error::{BenchError, Context};
use crate::report::Report;

/// The lengths of two runs. Start-up and warm-up cancel out in their difference.
const ENTRIES: (usize, usize) = (4_096, 20_480);

/// Counts instructions for every core and batch size, unless valgrind is missing.
pub(super) fn measure(
    systems: &[System],
    batches: &[usize],
    report: &mut Report,
) -> Result<(), BenchError> {
    if Command::new("valgrind").arg("--version").output().is_err() {
        println!("skipping --instructions: valgrind is not on PATH (apt-get install valgrind)");
        return Ok(());
    }
    for &batch in batches {
        let what = format!("instructions, batch {batch}");
        add_rounds(report, &what, PER_ENTRY, systems, 1, |at| per_entry(&systems[at], batch))?;
    }
    Ok(())
}

fn per_entry(system: &System, batch: usize) -> Result<f64, BenchError> {
    let short = ENTRIES.0.next_multiple_of(batch);
    let long = ENTRIES.1.next_multiple_of(batch);
    let count = |entries| counted(system.name, batch, entries, long);
    let difference = count(long)?.saturating_sub(count(short)?);
    Ok(difference as f64 / (long - short) as f64)
}

/// Instructions of one whole run.
fn counted(core: &str, batch: usize, entries: usize, room: usize) -> Result<u64, BenchError> {
    let program = std::env::current_exe().context("locating the bench executable")?;
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg(program)
        .args(["core-bare", "--core", core])
        .args(["--batch", &batch.to_string(), "--entries", &entries.to_string()])
        .args(["--room", &room.to_string()])
        .output()
        .context("starting valgrind")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    match collected(&stderr) {
        Some(instructions) if output.status.success() => Ok(instructions),
        _ => Err(BenchError::Reply(format!("no instruction count from valgrind: {stderr}"))),
    }
}

/// The number in a line like `==17== Collected : 123456`.
fn collected(stderr: &str) -> Option<u64> {
    let (_, figure) = stderr.lines().rev().find_map(|line| line.split_once("Collected :"))?;
    figure.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_is_found() {
        let stderr = "==17== Events    : Ir\n==17== Collected : 123456\n==17== \n";
        assert_eq!(collected(stderr), Some(123_456));
        assert_eq!(collected("valgrind: failed"), None);
    }
}
