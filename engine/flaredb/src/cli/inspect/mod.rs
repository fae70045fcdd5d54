//! `flaredb inspect wal`: lists, verifies and exports a core's WAL, and quarantines corruption.

use std::io::{self, BufWriter, StdoutLock, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use clap::{Args, Subcommand};
use engine::{ForeignDirectory, GroupId, check_data_directory};
use wal::inspect::{Files, Follow, InspectError, TailBatch, stat, tail, verify};

mod export;
mod json;
mod quarantine;
mod tables;

const EXAMPLES: &str = "\
DIR is the WAL directory of one core, such as flaredb-data/core-000/wal.

Examples:
  flaredb inspect wal verify DIR
  flaredb inspect wal stat DIR --json
  flaredb inspect wal dump DIR --group 7 --from 100 --to 120
  flaredb inspect wal tail DIR -n 20 --live
  flaredb inspect wal export DIR --group 7 > group-7.jsonl
  flaredb inspect wal quarantine DIR

Exit codes:
  0  success
  1  verify found corruption
  2  the command failed, or quarantine needs --yes to proceed";

/// How often to poll a log for new batches.
const FOLLOW_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(crate) struct InspectOptions {
    #[command(subcommand)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Target {
    /// Inspect the write-ahead log (WAL) of one core
    #[command(after_help = EXAMPLES)]
    Wal(WalOptions),
}

#[derive(Debug, Args)]
struct WalOptions {
    #[command(subcommand)]
    command: WalCommand,
}

#[derive(Debug, Subcommand)]
enum WalCommand {
    /// List records with their location, group and size
    #[command(after_help = "Examples:
  flaredb inspect wal dump flaredb-data/core-000/wal
  flaredb inspect wal dump flaredb-data/core-000/wal --group 7 --from 100 --to 120")]
    Dump(DumpOptions),
    /// Verify the whole WAL as a starting node would, without modifying it
    #[command(after_help = "\
Verdicts:
  sound       the WAL is intact (exit code 0)
  torn tail   a crash interrupted unacknowledged writes; the next start discards them (exit code 0)
  corruption  data is invalid although later batches prove that it was durable (exit code 1)

Batches written in the last 10 ms before a crash may have no such proof yet, so corruption in them
is reported as a torn tail.

Examples:
  flaredb inspect wal verify flaredb-data/core-000/wal
  flaredb inspect wal verify flaredb-data/core-000/wal --json | jq .verdict")]
    Verify(VerifyOptions),
    /// Count segments, batches, records and groups
    #[command(after_help = "Examples:
  flaredb inspect wal stat flaredb-data/core-000/wal
  flaredb inspect wal stat flaredb-data/core-000/wal --live --json")]
    Stat(StatOptions),
    /// Show the last batches
    #[command(after_help = "Examples:
  flaredb inspect wal tail flaredb-data/core-000/wal
  flaredb inspect wal tail flaredb-data/core-000/wal -n 50 --live
  flaredb inspect wal tail flaredb-data/core-000/wal --live --follow")]
    Tail(TailOptions),
    /// Export a group's Raft state and entries as JSON Lines; the WAL must not be corrupt
    #[command(after_help = "\
The first line is the group's state. Each further line is one entry, with hex-encoded data.

Examples:
  flaredb inspect wal export flaredb-data/core-000/wal --group 7 > group-7.jsonl")]
    Export(ExportOptions),
    /// Move everything from the first corruption onward to DIR/quarantine
    #[command(after_help = "\
Without --yes this is a dry run that prints the affected segments and the risks. No data is deleted
or overwritten.

Examples:
  flaredb inspect wal quarantine flaredb-data/core-000/wal
  flaredb inspect wal quarantine flaredb-data/core-000/wal --yes")]
    Quarantine(QuarantineOptions),
}

#[derive(Debug, Args)]
struct Source {
    /// WAL directory of one core
    dir: PathBuf,
    /// Read the WAL of a running node; writes in progress may appear corrupt
    #[arg(long)]
    live: bool,
}

#[derive(Debug, Args)]
struct DumpOptions {
    #[command(flatten)]
    source: Source,
    /// Show only this group
    #[arg(long)]
    group: Option<u64>,
    /// Show only entries at or after this log index
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// Show only entries at or before this log index
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
}

#[derive(Debug, Args)]
struct VerifyOptions {
    /// WAL directory of one core
    dir: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct StatOptions {
    #[command(flatten)]
    source: Source,
    /// Print JSON, including all groups
    #[arg(long)]
    json: bool,
    /// Number of groups to list, largest first
    #[arg(long, default_value_t = 20, value_name = "N")]
    groups: usize,
}

#[derive(Debug, Args)]
struct TailOptions {
    #[command(flatten)]
    source: Source,
    /// Number of batches to show
    #[arg(short = 'n', long, default_value_t = 10, value_name = "N")]
    batches: usize,
    /// Keep printing new batches until interrupted; requires --live
    #[arg(short = 'f', long, requires = "live")]
    follow: bool,
}

#[derive(Debug, Args)]
struct ExportOptions {
    /// WAL directory of one core
    dir: PathBuf,
    /// ID of the group to export
    #[arg(long)]
    group: u64,
}

#[derive(Debug, Args)]
struct QuarantineOptions {
    /// WAL directory of one core
    dir: PathBuf,
    /// Move the data instead of doing a dry run
    #[arg(long)]
    yes: bool,
}

/// Why an inspection failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Inspect(#[from] InspectError),
    #[error(transparent)]
    Foreign(#[from] ForeignDirectory),
    #[error("cannot write to standard output: {0}")]
    Output(#[from] io::Error),
}

type Output = BufWriter<StdoutLock<'static>>;

/// Runs an inspection and returns the exit code.
pub(crate) fn run(options: &InspectOptions) -> Result<ExitCode, Failure> {
    let Target::Wal(options) = &options.target;
    check_owner(&options.command)?;
    let mut out = BufWriter::new(io::stdout().lock());
    let result = execute(&options.command, &mut out).and_then(|code| {
        out.flush()?;
        Ok(code)
    });
    match result {
        // The reader has closed the pipe, which is not a failure.
        Err(Failure::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            Ok(ExitCode::SUCCESS)
        }
        other => other,
    }
}

/// Refuses a data directory of ChainFire. The WAL inside it has the same format and is accepted.
fn check_owner(command: &WalCommand) -> Result<(), ForeignDirectory> {
    let dir = match command {
        WalCommand::Dump(DumpOptions { source, .. })
        | WalCommand::Stat(StatOptions { source, .. })
        | WalCommand::Tail(TailOptions { source, .. }) => &source.dir,
        WalCommand::Verify(VerifyOptions { dir, .. })
        | WalCommand::Export(ExportOptions { dir, .. })
        | WalCommand::Quarantine(QuarantineOptions { dir, .. }) => dir,
    };
    check_data_directory(dir)
}

fn execute(command: &WalCommand, out: &mut Output) -> Result<ExitCode, Failure> {
    match command {
        WalCommand::Dump(options) => {
            let filter = tables::Filter {
                group: options.group.map(GroupId),
                from: options.from,
                to: options.to,
            };
            tables::dump(&mut open(&options.source)?, &filter, out)?;
        }
        WalCommand::Verify(options) => {
            let report = verify(&mut Files::open(&options.dir)?)?;
            if options.json {
                writeln!(out, "{}", json::report(&report))?;
            } else {
                tables::report(&report, out)?;
            }
            let damaged = matches!(report.verdict, wal::inspect::Verdict::Damaged(_));
            return Ok(ExitCode::from(u8::from(damaged)));
        }
        WalCommand::Stat(options) => {
            let stat = stat(&mut open(&options.source)?)?;
            if options.json {
                writeln!(out, "{}", json::stat(&stat))?;
            } else {
                tables::stat(&stat, options.groups, out)?;
            }
        }
        WalCommand::Tail(options) => {
            let mut files = open(&options.source)?;
            // Somewhere must be where to go on from.
            let count = options.batches.max(usize::from(options.follow));
            let (batches, gaps) = tail(&mut files, count)?;
            tables::tail(&batches, &gaps, out)?;
            if options.follow {
                follow(&mut files, batches.last(), out)?;
            }
        }
        WalCommand::Export(options) => {
            export::export(&mut Files::open(&options.dir)?, GroupId(options.group), out)?;
        }
        WalCommand::Quarantine(options) => {
            return quarantine::quarantine(&mut Files::open(&options.dir)?, options.yes, out);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the batches that are appended to a log after `last`, indefinitely.
fn follow(files: &mut Files, last: Option<&TailBatch>, out: &mut Output) -> Result<(), Failure> {
    let mut follow = last.map(Follow::behind);
    loop {
        out.flush()?;
        thread::sleep(FOLLOW_EVERY);
        match &mut follow {
            Some(follow) => {
                while let Some(batch) = follow.next(files)? {
                    tables::tail_batch(&batch, out)?;
                }
            }
            None => {
                let (batches, _) = tail(files, usize::MAX)?;
                batches.iter().try_for_each(|batch| tables::tail_batch(batch, out))?;
                follow = batches.last().map(Follow::behind);
            }
        }
    }
}

fn open(source: &Source) -> Result<Files, InspectError> {
    if !source.live {
        return Files::open(&source.dir);
    }
    eprintln!(
        "flaredb: the WAL may be in use: it can change while it is read, and its tail may appear \
         corrupt"
    );
    Files::live(&source.dir)
}
