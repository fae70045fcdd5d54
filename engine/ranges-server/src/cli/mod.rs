//! The built-in commands.

mod generate;
mod operator;
mod start;
mod target;

use std::path::PathBuf;

use clap::Subcommand;
use ranges::Service;

pub(crate) use self::target::Target;
use crate::Result;
use crate::http::AdminCall;
use crate::server::Parts;

#[derive(Debug, Subcommand)]
pub(crate) enum Builtin {
    /// Run three nodes in this process, on loopback and without tokens
    Dev(start::DevOptions),
    /// Run one node of a cluster, until SIGTERM
    Start(start::StartOptions),
    /// Print the nodes, ranges and warnings of a cluster
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Change the nodes and ranges of a cluster, or check them
    Admin {
        #[command(subcommand)]
        call: AdminCall,
        #[command(flatten)]
        target: Target,
    },
    /// Save all keys, as they are at one instant
    Backup {
        /// New or empty directory on the node's machine
        directory: PathBuf,
        #[command(flatten)]
        target: Target,
    },
    /// Load a backup into a new cluster
    Restore {
        /// Directory of the backup on the node's machine
        directory: PathBuf,
        #[command(flatten)]
        target: Target,
    },
    /// Generate a configuration, secrets, certificates, a systemd unit, manifests or alert rules
    #[command(subcommand)]
    Generate(generate::Artifact),
}

impl Builtin {
    pub(crate) fn run<S: Service>(self, parts: &Parts<S>) -> Result {
        match self {
            Self::Dev(options) => start::dev(parts, &options),
            Self::Start(options) => start::start(parts, options),
            Self::Status { json, target } => operator::status(&target, json),
            Self::Admin { call, target } => operator::call(&target, call),
            Self::Backup { directory, target } => {
                operator::call(&target, AdminCall::Backup { directory })
            }
            Self::Restore { directory, target } => {
                operator::call(&target, AdminCall::Restore { directory })
            }
            Self::Generate(artifact) => print(&artifact.text(&parts.name)?),
        }
    }
}

/// Prints a result. A reader that has seen enough is no failure.
fn print(text: &str) -> Result {
    match std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}
