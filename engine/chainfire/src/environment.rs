//! Integration with the host: logging, and `chainfire generate` for systemd and shells.

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

use clap::{Command, Subcommand};
use clap_complete::Shell;
use server_common::log::LogFilter;
use tracing_subscriber::EnvFilter;

/// The files that `chainfire generate` prints.
#[derive(Debug, Subcommand)]
pub(crate) enum Artifact {
    /// Print a systemd service unit that runs this binary
    Systemd {
        /// Configuration file of the node
        #[arg(long, default_value = "/etc/chainfire/node.toml", value_name = "FILE")]
        config: PathBuf,
        /// User to run the service as
        #[arg(long, default_value = "chainfire")]
        user: String,
        /// Path of the installed program [default: this binary]
        #[arg(long, value_name = "FILE")]
        binary: Option<PathBuf>,
    },
    /// Print a shell completion script
    Completions {
        /// Shell to generate completions for
        shell: Shell,
    },
}

impl Artifact {
    /// Prints the file. `program` is the command definition used for completions.
    pub(crate) fn print(&self, mut program: Command) -> io::Result<()> {
        let mut text = Vec::new();
        match self {
            Self::Systemd { config, user, binary } => {
                let (description, binary) =
                    ("ChainFire, an etcd-compatible metadata store", binary.as_deref());
                text = server_common::systemd::unit("chainfire", description, binary, config, user)
                    .into();
            }
            Self::Completions { shell } => {
                clap_complete::generate(*shell, &mut program, "chainfire", &mut text);
            }
        }
        io::stdout().write_all(&text)
    }
}

/// Installs the logger.
pub(crate) fn log_to_stderr(filter: &str) {
    let filter = LogFilter::parse(filter);
    // Fails only if a subscriber is already installed.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(filter.directives()))
        .with_ansi(io::stderr().is_terminal())
        .with_writer(io::stderr)
        .try_init();
    filter.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
}
