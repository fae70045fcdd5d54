//! `bench all`: runs every suite and writes the report.

mod parts;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use clap::{Args, CommandFactory, Parser};
use serde::Serialize;

use crate::cli::{Cli, Suite};
use crate::error::{BenchError, Tried};
use crate::machine::{self, Machine};
use crate::peers::{FlaredbOptions, flaredb_program};
use crate::report::{Figures, Found, Page, Part, Verdict, write_percentiles};
use crate::suites;
use parts::{PARTS, Plan};

const EXAMPLES: &str = "Examples:
  bench all --quick --dir /var/lib/flaredb
  bench all --dir /var/lib/flaredb --out report-2
  bench all --only faults,reshard --dir /var/lib/flaredb";

/// `bench all`
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct AllArgs {
    /// Use fewer, shorter rounds: under ten minutes, but noisier.
    #[arg(long)]
    quick: bool,
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Output directory for report.html, report.json and the .hgrm latency histograms.
    #[arg(long, default_value = "bench-report")]
    out: PathBuf,
    /// Run only these suites, comma-separated [default: all].
    #[arg(long, value_delimiter = ',', value_name = "SUITES")]
    only: Vec<String>,
}

/// What `report.json` holds.
#[derive(Serialize)]
struct Saved<'a> {
    machine: &'a Machine,
    seconds: u64,
    /// Processors that everything else on the machine kept busy meanwhile.
    others: f64,
    figures: Figures,
    verdicts: Vec<&'a Verdict>,
    invalid: Vec<&'a String>,
}

/// Measures everything; true if all of it has figures.
pub(crate) fn run(args: &AllArgs) -> Result<bool, BenchError> {
    let plans = select(&args.only, args.quick)?;
    let (machine, started) = (Machine::look(), Instant::now());
    let before = taken_by_others();
    std::fs::create_dir_all(&args.out).tried(format!("creating {}", args.out.display()))?;
    build_what_is_missing()?;
    let (mut parts, mut latencies) = (Vec::new(), Vec::new());
    for (nth, (plan, lines)) in plans.iter().enumerate() {
        let mut found = Found::default();
        for line in lines {
            let seconds = started.elapsed().as_secs();
            let time = format!("{}:{:02}", seconds / 60, seconds % 60);
            eprintln!("\n[{} of {}, {time}] {}: {line}", nth + 1, plans.len(), plan.title);
            match measure(line, &args.dir) {
                Ok(more) => found.extend(more),
                Err(error) => found.invalid.push(format!("{line}: {error}")),
            }
        }
        found.verdicts.extend(plan.proofs());
        latencies.append(&mut found.latencies);
        parts.push(Part { title: plan.title, words: plan.words, found });
    }
    let seconds = started.elapsed().as_secs();
    let others = (taken_by_others() - before).max(0.0) / started.elapsed().as_secs_f64();
    let files = write_percentiles(&args.out, &latencies)?;
    let page = Page { machine: &machine, seconds, others, parts: &parts, files: &files };
    let valid = write(&args.out, &page)?;
    println!("\nwrote {} after {seconds} s", args.out.join("report.html").display());
    Ok(valid)
}

/// Returns the parts that run any of the suites in `only`, with those suites' command lines. An
/// empty list selects every suite.
fn select(
    only: &[String],
    quick: bool,
) -> Result<Vec<(&'static Plan, Vec<&'static str>)>, BenchError> {
    let runs = |line: &str, suite: &str| line.split(' ').next() == Some(suite);
    let all = PARTS.iter().flat_map(|plan| plan.commands(quick));
    if let Some(name) = only.iter().find(|suite| !all.clone().any(|line| runs(line, suite))) {
        return Err(BenchError::Usage(format!("--only: the report has no suite named {name}")));
    }
    let wanted = |line: &&str| only.is_empty() || only.iter().any(|suite| runs(line, suite));
    let lines = |plan: &Plan| plan.commands(quick).iter().copied().filter(wanted).collect();
    let plans = PARTS.iter().map(|plan| (plan, lines(plan)));
    Ok(plans.filter(|(_, lines): &(_, Vec<_>)| !lines.is_empty()).collect())
}

/// Processor seconds that neither this program nor what it started has used so far.
fn taken_by_others() -> f64 {
    machine::busy_seconds() + machine::steal_seconds() - machine::own_seconds()
}

/// Writes the report in both forms; whether everything has a figure.
fn write(folder: &Path, page: &Page<'_>) -> Result<bool, BenchError> {
    let found = || page.parts.iter().map(|part| &part.found);
    let saved = Saved {
        machine: page.machine,
        seconds: page.seconds,
        others: page.others,
        figures: Figures(found().flat_map(|found| found.figures.0.clone()).collect()),
        verdicts: found().flat_map(|found| &found.verdicts).collect(),
        invalid: found().flat_map(|found| &found.invalid).collect(),
    };
    crate::write_json(Some(folder.join("report.json")), &saved)?;
    let path = folder.join("report.html");
    std::fs::write(&path, page.html()?).tried(format!("writing {}", path.display()))?;
    Ok(saved.invalid.is_empty())
}

/// The command line of a suite, on this disk if the suite uses one.
fn parse(line: &str, dir: &Path) -> Result<Cli, clap::Error> {
    let mut words: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
    let command = Cli::command();
    let suite = words.first().and_then(|name| command.find_subcommand(name));
    if suite.is_some_and(|suite| suite.get_arguments().any(|argument| argument.get_id() == "dir")) {
        words.extend(["--dir".into(), dir.into()]);
    }
    Cli::try_parse_from(std::iter::once("bench".into()).chain(words))
}

/// Runs one suite as its own command line would.
fn measure(line: &str, dir: &Path) -> Result<Found, BenchError> {
    let cli = parse(line, dir).map_err(|error| BenchError::Usage(error.to_string()))?;
    let figures = |figures, verdicts| Found { figures, verdicts, ..Found::default() };
    Ok(match cli.suite {
        Suite::Limits(args) => {
            let limits = suites::limits::run(&args.dir, Duration::from_secs(args.seconds))?;
            figures(limits.figures(), Vec::new())
        }
        Suite::Core(args) => {
            let report = suites::core::run(&args)?;
            figures(report.figures, report.verdicts)
        }
        Suite::Wal(args) => {
            let report = suites::wal::run(&args)?;
            figures(report.figures, report.verdicts)
        }
        Suite::Shards(args) => {
            let report = suites::shards::run(&args)?;
            figures(report.figures, report.verdicts)
        }
        Suite::Cluster(args) => suites::cluster::run(&args.plan()?)?.found(),
        Suite::Scale(args) => suites::scale::sweep(&args)?.found(),
        Suite::Idle(args) => {
            let report = suites::scale::idle(&args)?;
            figures(report.figures, report.verdicts)
        }
        Suite::Failover(args) => {
            let report = suites::scale::failover(&args)?;
            figures(report.figures, report.verdicts)
        }
        Suite::Faults(args) => {
            let report = suites::faults::run(&args)?;
            let charts = vec![report.chart()];
            Found { charts, figures: report.figures, ..Found::default() }
        }
        Suite::Catchup(args) => {
            let report = suites::catchup::run(&args)?;
            figures(report.figures, report.verdicts)
        }
        Suite::Reshard(args) => suites::reshard::run(&args)?.found(),
        Suite::Txn(args) => suites::txn::run(&args)?.found(),
        _ => {
            return Err(BenchError::Usage(format!("not a suite that `bench all` can run: {line}")));
        }
    })
}

/// The servers are programs of their own, which `cargo run -p bench` does not build.
fn build_what_is_missing() -> Result<(), BenchError> {
    if flaredb_program(&FlaredbOptions::default()).is_ok() {
        return Ok(());
    }
    eprintln!("flaredb not found; running cargo build --release -p flaredb -p chainfire");
    let status = Command::new("cargo")
        .args(["build", "--release", "-p", "flaredb", "-p", "chainfire"])
        .status()
        .tried("starting cargo")?;
    if status.success() { Ok(()) } else { Err(BenchError::Usage("cargo build failed".to_owned())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_selects_suites_by_name() {
        assert_eq!(select(&[], true).unwrap().len(), PARTS.len());
        let selected = select(&["failover".to_owned()], true).unwrap();
        let lines: Vec<_> = selected.into_iter().map(|(_, lines)| lines).collect();
        assert_eq!(lines, [["failover --groups 15000 --rounds 1"]]);
        assert!(select(&["fail".to_owned()], true).is_err());
    }

    #[test]
    fn every_part_is_a_command() {
        for part in PARTS {
            for line in part.commands(true).iter().chain(part.commands(false)) {
                parse(line, Path::new("/elsewhere")).unwrap();
            }
        }
    }
}
