//! `flaredb status` and `flaredb top`: a cluster at a glance, from the http ports of its nodes.

mod format;
mod poll;
mod stats;
mod status;
mod top;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use poll::Look;
use stats::Overview;

use crate::cli::load;
use crate::cli::say;

/// The terminal of those who have none.
const COLUMNS: u16 = 110;

/// Which nodes to look at.
#[derive(Clone, Debug, Args)]
struct Nodes {
    /// Http ports of nodes, their setting `http`. One is enough where these are as far apart as the
    /// client ports [default: those of `flaredb dev`]
    #[arg(long, value_delimiter = ',')]
    at: Vec<SocketAddr>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// What `flaredb status` is given.
#[derive(Clone, Debug, Args)]
pub struct StatusOptions {
    #[command(flatten)]
    nodes: Nodes,
}

/// What `flaredb top` is given.
#[derive(Clone, Debug, Args)]
pub struct TopOptions {
    #[command(flatten)]
    nodes: Nodes,
    /// Look once and print it
    #[arg(long)]
    once: bool,
    /// How often to look: 500ms, 2s
    #[arg(long, default_value = "1s", value_parser = load::duration)]
    every: Duration,
}

/// Why there is nothing to show.
#[derive(Debug, thiserror::Error)]
pub enum ConsoleError {
    /// Nobody answered.
    #[error("{addr} tells nothing: {why}. --at takes http ports, the setting `http` of nodes")]
    Nobody {
        /// The first that was asked.
        addr: SocketAddr,
        /// What went wrong.
        why: String,
    },
    /// The terminal cannot be used.
    #[error("the terminal cannot be used ({0}); try --once")]
    Terminal(#[from] std::io::Error),
    /// The figures cannot be written.
    #[error("the figures cannot be written: {0}")]
    Json(#[from] serde_json::Error),
}

/// Prints how the cluster is. The exit code is 1 if a node or a leader is missing.
///
/// # Errors
/// [`ConsoleError`], one sentence.
pub fn status(options: &StatusOptions) -> Result<ExitCode, ConsoleError> {
    let nodes = poll::find(&options.nodes.at)?;
    let look = Look::at(&nodes);
    let overview = Overview::between(&look, &look);
    say(&match options.nodes.json {
        true => serde_json::to_string_pretty(&overview)? + "\n",
        false => status::text(&overview),
    });
    Ok(exit_code(&overview))
}

fn exit_code(overview: &Overview) -> ExitCode {
    if overview.is_well() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Shows what the cluster does, again and again or once. The exit code of a single look is 1 if a
/// node or a leader is missing.
///
/// # Errors
/// [`ConsoleError`], one sentence.
pub fn top(options: &TopOptions) -> Result<ExitCode, ConsoleError> {
    let nodes = poll::find(&options.nodes.at)?;
    if !options.once && !options.nodes.json {
        top::run(&nodes, options.every)?;
        return Ok(ExitCode::SUCCESS);
    }
    let before = Look::at(&nodes);
    std::thread::sleep(options.every);
    let overview = Overview::between(&before, &Look::at(&nodes));
    say(&match options.nodes.json {
        true => serde_json::to_string_pretty(&overview)? + "\n",
        false => top::text(&overview, COLUMNS)?,
    });
    Ok(exit_code(&overview))
}
