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
use crate::logs::{self, Corpus, RAFT_ENGINE};
use crate::report::Report;
pub(crate) use recovery::{OpenArgs, open};

/// The default number of rounds, of appends and of `--recovery`.
const APPEND_ROUNDS: usize = 7;
const RECOVERY_ROUNDS: usize = 3;

const EXAMPLES: &str = "Examples:
  bench wal --dir /var/lib/flaredb --json wal.json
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
    /// Measure recovery time, read rate and index memory, instead of durable appends.
    #[arg(long)]
    recovery: bool,
    /// Numbers of appends in flight, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,1024")]
    outstanding: Vec<usize>,
    /// Entry sizes in bytes, comma-separated; at most 65536.
    #[arg(long, value_delimiter = ',', default_value = "128,1024,4096")]
    payload: Vec<usize>,
    /// Duration of each measurement of appends, in seconds.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Number of rounds [default: 7, or 3 with --recovery].
    #[arg(long)]
    rounds: Option<usize>,
    /// Payload to write for --recovery, in MiB.
    #[arg(long, default_value_t = 1024)]
    recovery_mib: u64,
}

impl WalArgs {
    fn rounds(&self) -> usize {
        self.rounds.unwrap_or(if self.recovery { RECOVERY_ROUNDS } else { APPEND_ROUNDS })
    }

    fn recovery_bytes(&self) -> u64 {
        self.recovery_mib << 20
    }

    fn check(&self) -> Result<(), BenchError> {
        let zero = [&self.outstanding, &self.payload].into_iter().flatten().any(|n| *n == 0);
        let long = self.payload.iter().any(|bytes| *bytes > 64 << 10);
        if zero || self.rounds == Some(0) || self.recovery_mib == 0 || long {
            let what = "--rounds, --outstanding, --payload and --recovery-mib must be positive, \
                        and --payload at most 65536";
            return Err(BenchError::Usage(what.to_owned()));
        }
        match Duration::try_from_secs_f64(self.seconds) {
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
    let (append, recovery) = if args.recovery {
        (Vec::new(), recovery::measure(args, &corpus)?)
    } else {
        (append::measure(args, &corpus)?, Vec::new())
    };
    let report = figures::report(&append, &recovery);
    Ok(report.with_details(json!({ "append": append, "recovery": recovery })))
}
