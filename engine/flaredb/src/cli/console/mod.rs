//! `flaredb status` and `flaredb top`: cluster health and activity, read from the HTTP ports.

mod format;
mod poll;
mod stats;
mod status;
mod top;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use server_common::values::parse_duration;

use poll::Poller;
use stats::Overview;

use crate::cli::dial::{DialOptions, NodeAddress};
use crate::cli::print_stdout;

/// Output width of `top --once`.
const COLUMNS: u16 = 132;
/// How long `status` samples the busiest keys, and waits to confirm an under-replicated group.
const CONFIRM_AFTER: Duration = Duration::from_millis(300);

/// Options shared by `status` and `top`.
#[derive(Clone, Debug, Args)]
struct CommonOptions {
    /// Comma-separated HTTP addresses of nodes (their `http` setting). One is enough
    /// [default: 127.0.0.1:8001 to 8003, as in `flaredb dev`]. FLAREDB_HTTP_PASSWORD is sent if set
    #[arg(long, value_delimiter = ',', value_name = "ADDR")]
    #[arg(value_parser = NodeAddress::parse)]
    at: Vec<NodeAddress>,
    /// Print one report as JSON and exit
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    dial: DialOptions,
}

/// Arguments of `flaredb status`.
#[derive(Clone, Debug, Args)]
pub(crate) struct StatusOptions {
    #[command(flatten)]
    nodes: CommonOptions,
}

/// Arguments of `flaredb top`.
#[derive(Clone, Debug, Args)]
pub(crate) struct TopOptions {
    #[command(flatten)]
    nodes: CommonOptions,
    /// Print one report and exit; the exit code is that of `flaredb status`
    #[arg(long)]
    once: bool,
    /// Sampling interval (ms, s or m)
    #[arg(long, default_value = "1s", value_parser = parse_duration, value_name = "DURATION")]
    every: Duration,
}

/// Why `status` or `top` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConsoleError {
    /// No node returned its state.
    #[error("cannot get status from {addr}: {why}. Pass a running node's `http` address with --at")]
    Nobody {
        /// The first address that was tried.
        addr: SocketAddr,
        /// The cause.
        why: String,
    },
    /// The terminal cannot be used.
    #[error("cannot use the terminal: {0}; try --once")]
    Terminal(#[from] std::io::Error),
    /// The report cannot be encoded as JSON.
    #[error("cannot encode the report as JSON: {0}")]
    Json(#[from] serde_json::Error),
}

/// Prints cluster health. Returns exit code 1 if a node or a leader is missing, a group is
/// under-replicated, or a node is impaired, relayed, or close to its memory limit or over it.
///
/// # Errors
/// See [`ConsoleError`].
pub(crate) fn status(options: &StatusOptions) -> Result<ExitCode, ConsoleError> {
    let nodes = Poller::find(&options.nodes.at, &options.nodes.dial)?;
    let observe = || {
        let sample = nodes.sample();
        Overview::between(&sample, &sample)
    };
    std::thread::sleep(CONFIRM_AFTER);
    let mut overview = observe();
    // The followers of a new leader count as behind for one round trip.
    if overview.missing.is_empty() && overview.under_replicated().next().is_some() {
        std::thread::sleep(CONFIRM_AFTER);
        overview = observe();
    }
    print_stdout(&match options.nodes.json {
        true => serde_json::to_string_pretty(&overview)? + "\n",
        false => status::text(&overview),
    });
    Ok(exit_code(&overview))
}

fn exit_code(overview: &Overview) -> ExitCode {
    if overview.is_healthy() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Shows cluster activity until the user quits. With `--once` or `--json`, prints one report and
/// returns the exit code of [`status()`].
///
/// # Errors
/// See [`ConsoleError`].
pub(crate) fn top(options: &TopOptions) -> Result<ExitCode, ConsoleError> {
    let nodes = Poller::find(&options.nodes.at, &options.nodes.dial)?;
    if !options.once && !options.nodes.json {
        top::run(&nodes, options.every)?;
        return Ok(ExitCode::SUCCESS);
    }
    let before = nodes.sample();
    std::thread::sleep(options.every);
    let overview = Overview::between(&before, &nodes.sample());
    print_stdout(&match options.nodes.json {
        true => serde_json::to_string_pretty(&overview)? + "\n",
        false => top::text(&overview, COLUMNS),
    });
    Ok(exit_code(&overview))
}
