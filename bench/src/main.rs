//! FlareDB's benchmark harness. It measures FlareDB, comparable systems ("peers") and the
//! hardware's limits in the same run.
//!
//! Every result records its command, commit, date and machine. A run with an unexpected error
//! reply, a broken connection or a timeout has no result. A missed goal is reported but is not an
//! error. See `bench/README.md` for the methods.

mod cli;
mod control;
mod cores;
mod error;
mod files;
mod heap;
mod limits;
mod load;
mod logs;
mod machine;
mod meter;
mod network;
mod peers;
mod probe;
mod process;
mod random;
mod report;
mod rounds;
mod rows;
mod suites;
mod wait;

use std::process::ExitCode;

use clap::Parser;

use crate::cli::Cli;

fn main() -> ExitCode {
    match Cli::parse().suite.run() {
        Ok(report) if report.invalid().is_empty() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(2),
        Err(error) => {
            eprintln!("bench: {error}");
            ExitCode::FAILURE
        }
    }
}
