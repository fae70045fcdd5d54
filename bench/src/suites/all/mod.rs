//! `bench all`: runs every suite and writes the report.

mod parts;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use clap::{Args, CommandFactory, Parser};
use serde_json::json;

use self::parts::{PARTS, Plan};
use crate::cli::Cli;
use crate::error::{BenchError, Context};
use crate::machine::{self, Machine};
use crate::peers::Peer;
use crate::report::{Page, Part, Report};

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

pub(crate) fn run(args: &AllArgs) -> Result<Report, BenchError> {
    let plans = select(&args.only, args.quick)?;
    let (machine, started) = (Machine::detect(), Instant::now());
    let before = other_cpu_seconds();
    std::fs::create_dir_all(&args.out).context(format!("creating {}", args.out.display()))?;
    build_servers()?;
    let (mut parts, mut total) = (Vec::new(), Report::default());
    for (nth, (plan, lines)) in plans.iter().enumerate() {
        let mut report = Report::default();
        for line in lines {
            let seconds = started.elapsed().as_secs();
            let time = format!("{}:{:02}", seconds / 60, seconds % 60);
            eprintln!("\n[{} of {}, {time}] {}: {line}", nth + 1, plans.len(), plan.title);
            let cli =
                parse(line, &args.dir).map_err(|error| BenchError::Usage(error.to_string()))?;
            if let Some(results) = report.check(line, cli.suite.run()) {
                report.extend(results);
            }
        }
        plan.tested_goals().for_each(|verdict| report.add_verdict(verdict));
        total.extend(report.clone());
        parts.push(Part { title: plan.title, intro: plan.intro, report });
    }
    let seconds = started.elapsed().as_secs();
    let others = (other_cpu_seconds() - before).max(0.0) / started.elapsed().as_secs_f64();
    let total = total.with_details(json!({ "seconds": seconds, "others": others }));
    total.save_json(&machine, &args.out.join("report.json"))?;
    let files = total.save_latencies(&args.out)?;
    let page = Page { machine: &machine, seconds, others, parts: &parts, files: &files };
    let path = args.out.join("report.html");
    std::fs::write(&path, page.html()?).context(format!("writing {}", path.display()))?;
    println!("\nwrote {} after {seconds} s", path.display());
    Ok(total)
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

/// Returns the CPU seconds used so far outside this process and its children.
fn other_cpu_seconds() -> f64 {
    machine::busy_seconds() + machine::steal_seconds() - machine::process_tree_seconds()
}

/// Parses the command line of a suite, adding `--dir` if the suite accepts it.
fn parse(line: &str, dir: &Path) -> Result<Cli, clap::Error> {
    let mut words: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
    let command = Cli::command();
    let suite = words.first().and_then(|name| command.find_subcommand(name));
    if suite.is_some_and(|suite| suite.get_arguments().any(|argument| argument.get_id() == "dir")) {
        words.extend(["--dir".into(), dir.into()]);
    }
    Cli::try_parse_from(std::iter::once("bench".into()).chain(words))
}

/// Builds the servers if they are missing, because `cargo run -p bench` does not.
fn build_servers() -> Result<(), BenchError> {
    if Peer::Flaredb.find_program().is_ok() {
        return Ok(());
    }
    eprintln!("flaredb not found; running cargo build --release -p flaredb -p chainfire");
    let status = Command::new("cargo")
        .args(["build", "--release", "-p", "flaredb", "-p", "chainfire"])
        .status()
        .context("starting cargo")?;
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
