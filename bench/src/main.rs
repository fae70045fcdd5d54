//! FlareDB's benchmark harness. It measures FlareDB, comparable systems ("peers") and the
//! hardware's limits in the same run.
//!
//! Every result records its command, commit, date and machine. A run with an unexpected error
//! reply, a broken connection or a timeout has no result. A missed goal is reported but is not an
//! error. See `bench/README.md` for the methods.

mod cli;
mod cores;
mod error;
mod heap;
mod limits;
mod load;
mod logs;
mod machine;
mod meter;
mod network;
mod nodes;
mod peers;
mod probe;
mod process;
mod random;
mod report;
mod suites;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use serde::Serialize;

use crate::cli::{Cli, Suite};
use crate::error::{BenchError, Tried};

/// Runs the suite; true if every figure that was asked for is there.
fn run(cli: Cli) -> Result<bool, BenchError> {
    let valid = match cli.suite {
        Suite::All(args) => return suites::all::run(&args),
        Suite::Compare(args) => return report::compare(&args),
        Suite::Limits(args) => {
            let found = suites::limits::run(&args.dir, Duration::from_secs(args.seconds))?;
            write_json(args.json, &found)?;
            true
        }
        Suite::Cluster(mut args) => {
            let json = args.json.take();
            let found = suites::cluster::run(&args.plan()?)?;
            write_json(json, &found)?;
            found.is_valid()
        }
        Suite::Deployed(args) => {
            let found = suites::deployed::run(&args)?;
            write_json(args.json, &found)?;
            found.is_valid()
        }
        Suite::Scale(args) => {
            let found = suites::scale::sweep(&args)?;
            write_json(args.json, &found)?;
            found.save_charts(args.svg.as_deref())?;
            found.is_valid()
        }
        Suite::Cost(args) => {
            let found = suites::cost::run(&args)?;
            write_json(args.json, &found)?;
            found.is_valid()
        }
        Suite::Catchup(args) => {
            let found = suites::catchup::run(&args)?;
            write_json(args.json, &found)?;
            true
        }
        Suite::Faults(args) => {
            let found = suites::faults::run(&args)?;
            write_json(args.json, &found)?;
            true
        }
        Suite::Reshard(args) => {
            let found = suites::reshard::run(&args)?;
            write_json(args.json, &found)?;
            true
        }
        Suite::Txn(args) => {
            let found = suites::txn::run(&args)?;
            write_json(args.json, &found)?;
            found.is_valid()
        }
        Suite::Types(args) => {
            let found = suites::types::run(&args)?;
            write_json(args.json, &found)?;
            true
        }
        Suite::Shards(args) => {
            let found = suites::shards::run(&args)?;
            write_json(args.json, &found)?;
            true
        }
        Suite::Core(args) => {
            let found = suites::core::run(&args)?;
            write_json(args.json, &found)?;
            true
        }
        Suite::Wal(args) => {
            let found = suites::wal::run(&args)?;
            write_json(args.json, &found)?;
            true
        }
        Suite::Idle(args) => {
            let found = suites::scale::idle(&args)?;
            write_json(args.json, &found)?;
            true
        }
        Suite::Failover(args) => {
            let found = suites::scale::failover(&args)?;
            write_json(args.json, &found)?;
            found.is_valid()
        }
        Suite::Node(args) => suites::scale::node(&args).map(|()| true)?,
        Suite::WalOpen(args) => suites::wal::open(&args).map(|()| true)?,
        Suite::CoreBare(args) => suites::core::bare(&args).map(|()| true)?,
    };
    Ok(valid)
}

fn write_json(path: Option<PathBuf>, figures: &impl Serialize) -> Result<(), BenchError> {
    let Some(path) = path else {
        return Ok(());
    };
    let text = serde_json::to_string_pretty(figures)
        .map_err(|error| BenchError::Usage(error.to_string()))?;
    std::fs::write(&path, text).tried(format!("writing {}", path.display()))
}

fn main() -> ExitCode {
    match run(Cli::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(2),
        Err(error) => {
            eprintln!("bench: {error}");
            ExitCode::FAILURE
        }
    }
}
