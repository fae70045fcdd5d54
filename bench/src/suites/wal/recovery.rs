//! Recovery time, index memory and read rate of an existing log.
//!
//! Each open runs in a child process, so that its memory can be measured in isolation.

mod child;

use std::path::Path;
use std::process::Command;

use serde::Serialize;

use super::WalArgs;
use crate::error::{BenchError, Context};
use crate::files;
use crate::logs::{self, Corpus, DISK, LogSystem, OURS};
use crate::process::Scratch;
use crate::report::{Cells, distinct, median, median_ratio, print_table};
use crate::rounds::schedule;
pub(crate) use child::{OpenArgs, OpenStats, open};

/// Seconds of random reads.
const READ_SECONDS: f64 = 1.0;

const LEGEND: &str = "\
cold s, warm s: time to open the log with an empty and a warm page cache;
  FlareDB bypasses the page cache and verifies every byte in both cases
cpu s: CPU time of the cold open; MiB: data read from the device
B/entry: memory per entry after opening
first/s: entries read and verified in log order after a warm open
random/s: entries then read in random order
ratio: cold open time divided by FlareDB's
disk: sequential scan of FlareDB's segments, without verification";

/// One measured open of a log.
#[derive(Clone, Debug, Serialize)]
pub(super) struct RecoverySample {
    pub(super) system: &'static str,
    /// Entry size, in bytes.
    pub(super) payload: usize,
    /// Entries in the log.
    pub(super) entries: u64,
    /// Which round, from 1.
    pub(super) round: usize,
    /// Whether the log was evicted from the page cache first.
    pub(super) cold: bool,
    #[serde(flatten)]
    pub(super) stats: OpenStats,
}

impl RecoverySample {
    /// Seconds per GiB of payload.
    pub(super) fn per_gib(&self) -> f64 {
        self.stats.seconds * f64::from(1 << 30) / (self.entries * self.payload as u64) as f64
    }

    /// Bytes of memory that the open log takes for each entry.
    pub(super) fn index_bytes(&self) -> f64 {
        self.stats.memory_bytes as f64 / self.entries as f64
    }
}

/// Fills the logs, one payload size after the other, and opens them in alternating rounds.
pub(super) fn measure(args: &WalArgs, corpus: &Corpus) -> Result<Vec<RecoverySample>, BenchError> {
    let rounds = args.rounds();
    let mib = args.recovery_bytes() >> 20;
    println!("\nrecovery of {mib} MiB of payload, {rounds} alternating rounds, one thread");
    let mut samples = Vec::new();
    for &payload in &args.payload {
        println!("measuring entries of {payload} B");
        measure_one(args, corpus, payload, rounds, &mut samples)?;
    }
    let logs = distinct(samples.iter().map(|sample| (sample.system, sample.payload)));
    print_table(logs.into_iter().map(|(system, payload)| row(&samples, system, payload)), LEGEND);
    Ok(samples)
}

fn measure_one(
    args: &WalArgs,
    corpus: &Corpus,
    payload: usize,
    rounds: usize,
    samples: &mut Vec<RecoverySample>,
) -> Result<(), BenchError> {
    let entries = (args.recovery_bytes() / payload as u64).max(1);
    let mut filled: Vec<(LogSystem, Scratch)> = Vec::new();
    for system in logs::systems() {
        if let Some(reopen) = system.reopen {
            let scratch = Scratch::new(&args.dir, "reopen")?;
            (reopen.fill)(scratch.path(), corpus, entries, payload)?;
            filled.push((system, scratch));
        }
    }
    let mut logs: Vec<(&'static str, &Path)> = Vec::new();
    if let Some((_, ours)) = filled.iter().find(|(system, _)| system.name == OURS) {
        logs.push((DISK, ours.path()));
    }
    logs.extend(filled.iter().map(|(system, scratch)| (system.name, scratch.path())));
    for (round, &(system, dir)) in schedule(&logs, rounds) {
        for cold in [true, false] {
            if cold {
                files::list(&dir.join("log"))?.iter().try_for_each(|path| files::evict(path))?;
            }
            // Verifying every entry is slow, so only the first warm open does it.
            let stats = child(system, dir, payload, entries, !cold && round == 1)?;
            samples.push(RecoverySample { system, payload, entries, round, cold, stats });
        }
    }
    Ok(())
}

fn child(
    system: &str,
    dir: &Path,
    payload: usize,
    entries: u64,
    read: bool,
) -> Result<OpenStats, BenchError> {
    let program = std::env::current_exe().context("locating the bench executable")?;
    let seconds = if read { READ_SECONDS } else { 0.0 };
    let output = Command::new(program)
        .args(["wal-open", "--system", system, "--dir"])
        .arg(dir)
        .args(["--payload", &payload.to_string(), "--entries", &entries.to_string()])
        .args(["--read-seconds", &seconds.to_string()])
        .output()
        .context("starting the process that opens the log")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(BenchError::Log(format!("opening {system}: {}", stderr.trim())));
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| BenchError::Log(format!("opening {system}: {error}")))
}

/// Returns a value of each round of one log, skipping rounds that did not measure it.
pub(super) fn rounds(
    samples: &[RecoverySample],
    (system, payload, cold): (&str, usize, bool),
    of: fn(&RecoverySample) -> f64,
) -> Vec<f64> {
    let same = |r: &&RecoverySample| r.system == system && r.payload == payload && r.cold == cold;
    samples.iter().filter(same).map(of).filter(|figure| *figure > 0.0).collect()
}

fn row(samples: &[RecoverySample], system: &str, payload: usize) -> Cells {
    let seconds = |system| rounds(samples, (system, payload, true), |r| r.stats.seconds);
    let cold = |value| median(rounds(samples, (system, payload, true), value));
    let warm = |value| median(rounds(samples, (system, payload, false), value));
    let mib = |r: &RecoverySample| r.stats.device_bytes as f64 / f64::from(1 << 20);
    let row = Cells::new("bytes", payload)
        .text("system", system)
        .rounds("cold s", &seconds(system))
        .number("ratio", median_ratio(&seconds(system), &seconds(OURS)))
        .number("cpu s", cold(|r| r.stats.cpu_seconds))
        .number("warm s", warm(|r| r.stats.seconds))
        .number("cold MiB", cold(mib))
        .number("warm MiB", warm(mib));
    if system == DISK {
        return row;
    }
    row.number("B/entry", cold(RecoverySample::index_bytes))
        .number("first/s", warm(|r| r.stats.compared_per_second))
        .number("random/s", warm(|r| r.stats.reads_per_second))
}
