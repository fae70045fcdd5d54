//! The child process that opens one log and reports its measurements.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use serde::{Deserialize, Serialize};

use crate::error::BenchError;
use crate::logs::{self, Corpus, DISK, EntryReader, group_and_index};
use crate::machine::proc_number;
use crate::meter;
use crate::random::next_random;

/// Arguments of `bench wal-open`.
#[derive(Clone, Debug, Args)]
pub(crate) struct OpenArgs {
    /// Name of the log, or `disk` for a raw scan of FlareDB's segments.
    #[arg(long)]
    system: String,
    /// Parent of the `log` directory.
    #[arg(long)]
    dir: PathBuf,
    /// Entry size, in bytes.
    #[arg(long)]
    payload: usize,
    /// Number of entries in the log.
    #[arg(long)]
    entries: u64,
    /// Verify every entry, then time random reads for this many seconds; 0 skips both.
    #[arg(long, default_value_t = 0.0)]
    read_seconds: f64,
}

/// The cost of opening a log, and its read rates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct OpenStats {
    pub(crate) seconds: f64,
    pub(crate) cpu_seconds: f64,
    /// Bytes read from the device rather than the page cache.
    pub(crate) device_bytes: u64,
    /// The growth of anonymous resident memory.
    pub(crate) memory_bytes: u64,
    /// Entries read and verified per second in log order, or 0 if not measured.
    pub(crate) compared_per_second: f64,
    /// Entries then read per second in random order, or 0 if not measured.
    pub(crate) reads_per_second: f64,
}

/// Opens a log and prints the [`OpenStats`].
pub(crate) fn open(args: &OpenArgs) -> Result<(), BenchError> {
    let stats = if args.system == DISK { scan(&args.dir)? } else { measure_open(args)? };
    println!("{}", serde_json::to_string(&stats)?);
    Ok(())
}

/// The counters before a log is opened.
struct Counters {
    memory: u64,
    device: u64,
    cpu: f64,
    at: Instant,
}

impl Counters {
    fn now() -> Self {
        let (memory, device) = (memory(), device_bytes());
        Self { memory, device, cpu: meter::own_seconds(), at: Instant::now() }
    }

    fn after(&self) -> OpenStats {
        OpenStats {
            seconds: self.at.elapsed().as_secs_f64(),
            cpu_seconds: meter::own_seconds() - self.cpu,
            device_bytes: device_bytes() - self.device,
            memory_bytes: memory().saturating_sub(self.memory),
            ..OpenStats::default()
        }
    }
}

fn scan(dir: &Path) -> Result<OpenStats, BenchError> {
    let before = Counters::now();
    logs::scan(dir)?;
    Ok(before.after())
}

fn measure_open(args: &OpenArgs) -> Result<OpenStats, BenchError> {
    let named = logs::systems().into_iter().find(|system| system.name == args.system);
    let reopen = named.and_then(|system| system.reopen);
    let reopen = reopen
        .ok_or_else(|| BenchError::Usage(format!("no recovery benchmark for {}", args.system)))?;
    let corpus = (args.read_seconds > 0.0).then(Corpus::new);
    let before = Counters::now();
    let mut log = (reopen.open)(&args.dir)?;
    let mut stats = before.after();
    if let Some(corpus) = corpus {
        stats.compared_per_second = compare(log.as_mut(), &corpus, args)?;
        // The first pass warms up the page tables and TLBs.
        read(log.as_mut(), args)?;
        stats.reads_per_second = read(log.as_mut(), args)?;
    }
    Ok(stats)
}

/// Verifies every entry, and returns the entries per second.
fn compare(log: &mut dyn EntryReader, corpus: &Corpus, args: &OpenArgs) -> Result<f64, BenchError> {
    let started = Instant::now();
    for number in 0..args.entries {
        let (group, index) = group_and_index(number);
        let mut same = false;
        let expected = corpus.payload(number, args.payload);
        log.read(group, index, &mut |data| same = *data == *expected)?;
        if !same {
            let what = format!("entry {index} of group {group} differs from the written data");
            return Err(BenchError::Log(what));
        }
    }
    Ok(args.entries as f64 / started.elapsed().as_secs_f64())
}

/// Reads random entries, and returns the entries per second.
fn read(log: &mut dyn EntryReader, args: &OpenArgs) -> Result<f64, BenchError> {
    let (mut reads, mut word, mut bytes) = (0_u64, 0x9E37_79B9_7F4A_7C15_u64, 0);
    let (started, time) = (Instant::now(), Duration::from_secs_f64(args.read_seconds));
    while started.elapsed() < time {
        for _ in 0..64 {
            word = next_random(word);
            let (group, index) = group_and_index(word % args.entries);
            log.read(group, index, &mut |data| bytes += data.len() as u64)?;
            reads += 1;
        }
    }
    if bytes != reads * args.payload as u64 {
        return Err(BenchError::Log(format!(
            "wrong total size: {reads} reads returned {bytes} bytes"
        )));
    }
    Ok(reads as f64 / started.elapsed().as_secs_f64())
}

/// Returns the anonymous resident bytes, after the allocator has released free memory.
fn memory() -> u64 {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call touches only memory that the allocator owns.
    let _ = unsafe { libc::malloc_trim(0) };
    proc_number("self/status", "RssAnon") * 1024
}

fn device_bytes() -> u64 {
    proc_number("self/io", "read_bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::Scratch;

    #[test]
    fn logs_are_found_as_they_were_filled() {
        let corpus = Corpus::new();
        for system in logs::systems() {
            let Some(reopen) = system.reopen else {
                continue;
            };
            let dir = Scratch::new(Path::new("."), "reopen").unwrap();
            (reopen.fill)(dir.path(), &corpus, 3_000, 128).unwrap();
            let args = |payload| OpenArgs {
                system: system.name.to_owned(),
                dir: dir.path().to_owned(),
                payload,
                entries: 3_000,
                read_seconds: 0.01,
            };
            let stats = measure_open(&args(128)).unwrap();
            assert!(stats.seconds > 0.0 && stats.reads_per_second > 1.0, "{stats:?}");
            assert!(measure_open(&args(127)).is_err(), "{} accepts a wrong payload", system.name);
        }
    }

    #[test]
    fn memory_in_use_is_seen() {
        if test_support::ran_in_own_process() {
            return;
        }
        let before = memory();
        let block = std::hint::black_box(vec![7_u8; 32 << 20]);
        assert!(memory() >= before + (16 << 20), "{}", block.len());
    }
}
