//! `bench wal`: compares write-ahead logs and the raw disk in alternating rounds.

mod append;
mod figures;
mod recovery;
mod sample;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::error::BenchError;
use crate::logs::{self, Corpus, LogSystem, RAFT_ENGINE};
use crate::report::Report;
use crate::rounds::QuietArgs;
pub(crate) use recovery::{OpenArgs, open};

/// Seconds per measurement, with and without `--quick`.
const SECONDS: (f64, f64) = (0.3, 1.0);
/// Rounds, with and without `--quick`.
const ROUNDS: (usize, usize) = (3, 7);
/// The same for `--stall` and `--recovery`.
const LONG_ROUNDS: (usize, usize) = (1, 3);
/// MiB of payload to recover, with and without `--quick`.
const RECOVERY_MIB: (u64, u64) = (128, 1024);
/// The stall test runs this many times as long, to cross many segments.
const STALL_TIMES: f64 = 5.0;

const EXAMPLES: &str = "Examples:
  bench wal --dir /var/lib/flaredb --quick
  bench wal --dir /var/lib/flaredb --all --json wal.json
  bench wal --outstanding 16 --payload 128,4096 --rounds 15
  bench wal --recovery --recovery-mib 512

To include raft-engine and okaywal: cargo run --release -p bench --features peers -- wal
Method: bench/README.md";

/// Arguments of `bench wal`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct WalArgs {
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Use fewer, shorter rounds and a smaller log to recover: under two minutes, but noisier.
    #[arg(long)]
    quick: bool,
    /// Measure durable appends (the default if no part is selected).
    #[arg(long)]
    append: bool,
    /// Measure the maximum latency across segment switches.
    #[arg(long)]
    stall: bool,
    /// Measure recovery time, read rate and index memory.
    #[arg(long)]
    recovery: bool,
    /// Run --append, --stall and --recovery.
    #[arg(long)]
    all: bool,
    /// Numbers of appends in flight, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,1024")]
    outstanding: Vec<usize>,
    /// Entry sizes in bytes, comma-separated; at most 65536.
    #[arg(long, value_delimiter = ',', default_value = "128,1024,4096")]
    payload: Vec<usize>,
    /// Duration of each measurement, in seconds; --stall runs five times as long [default: 1, or
    /// 0.3 with --quick].
    #[arg(long)]
    seconds: Option<f64>,
    /// Number of rounds [default: 7 for --append and 3 for other parts, or 3 and 1 with --quick].
    #[arg(long)]
    rounds: Option<usize>,
    /// Logs to measure, comma-separated: FlareDB, "FlareDB new", raft-engine, okaywal, disk
    /// [default: all in this build].
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    #[command(flatten)]
    quiet: QuietArgs,
    /// Payload to write for --recovery, in MiB [default: 1024, or 128 with --quick].
    #[arg(long)]
    recovery_mib: Option<u64>,
}

impl WalArgs {
    fn choose<T>(&self, (quick, thorough): (T, T)) -> T {
        if self.quick { quick } else { thorough }
    }

    fn seconds(&self) -> f64 {
        self.seconds.unwrap_or(self.choose(SECONDS))
    }

    fn rounds(&self) -> usize {
        self.rounds.unwrap_or(self.choose(ROUNDS))
    }

    fn long_rounds(&self) -> usize {
        self.rounds.unwrap_or(self.choose(LONG_ROUNDS))
    }

    fn recovery_bytes(&self) -> u64 {
        self.recovery_mib.unwrap_or(self.choose(RECOVERY_MIB)) << 20
    }

    /// Returns the selected logs, FlareDB first and the disk last.
    fn systems(&self) -> Vec<LogSystem> {
        let mut systems = logs::systems();
        systems.retain(|system| {
            let wanted = self.only.iter().any(|name| name.eq_ignore_ascii_case(system.name));
            wanted || self.only.is_empty()
        });
        systems
    }

    fn check(&self) -> Result<(), BenchError> {
        if self.systems().is_empty() {
            return Err(BenchError::Usage(format!(
                "--only {} matches no log; raft-engine and okaywal need --features peers",
                self.only.join(", ")
            )));
        }
        let zero = [&self.outstanding, &self.payload].into_iter().flatten().any(|n| *n == 0);
        let long = self.payload.iter().any(|bytes| *bytes > 64 << 10);
        if zero || self.rounds == Some(0) || self.recovery_mib == Some(0) || long {
            let what = "--rounds, --outstanding, --payload and --recovery-mib must be positive, \
                        and --payload at most 65536";
            return Err(BenchError::Usage(what.to_owned()));
        }
        match Duration::try_from_secs_f64(self.seconds()) {
            Ok(seconds) if seconds > Duration::ZERO => Ok(()),
            _ => Err(BenchError::Usage("--seconds must be positive".to_owned())),
        }
    }
}

pub(crate) fn run(args: &WalArgs) -> Result<Report, BenchError> {
    args.check()?;
    if !logs::systems().iter().any(|system| system.name == RAFT_ENGINE) {
        println!("FlareDB only; build with --features peers to include raft-engine and okaywal");
    }
    let corpus = Corpus::new();
    let (mut append, mut stall, mut recovery) = (Vec::new(), Vec::new(), Vec::new());
    if args.append || args.all || !args.stall && !args.recovery {
        append = append::measure(args, &corpus)?;
    }
    if args.stall || args.all {
        stall = append::measure_stall(args, &corpus)?;
    }
    if args.recovery || args.all {
        recovery = recovery::measure(args, &corpus)?;
    }
    let report = figures::report(&append, &stall, &recovery);
    Ok(report.with_details(json!({ "append": append, "stall": stall, "recovery": recovery })))
}
