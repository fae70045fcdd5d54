//! `flaredb generate`: files for other programs, made from what this one knows of itself.

mod grafana;

use std::path::PathBuf;

use clap::{Args, Command, Subcommand};
use clap_complete::Shell;

/// What `flaredb generate` is given.
#[derive(Clone, Debug, Args)]
pub struct GenerateOptions {
    #[command(subcommand)]
    what: What,
}

#[derive(Clone, Debug, Subcommand)]
enum What {
    /// A unit file for systemd
    Systemd {
        /// The configuration file of the node
        #[arg(long, default_value = "/etc/flaredb/node.toml")]
        config: PathBuf,
        /// The user that it runs as
        #[arg(long, default_value = "flaredb")]
        user: String,
    },
    /// A dashboard for Grafana, over what Prometheus reads from `/metrics`
    Grafana,
    /// Alerts for Prometheus: what an operator has to know at once, and what to do
    Alerts,
    /// Completions for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
}

/// The text of a file. `program` is the command line as it is defined.
#[must_use]
pub fn text(options: &GenerateOptions, program: &mut Command) -> String {
    match &options.what {
        What::Systemd { config, user } => {
            let binary = std::env::current_exe().unwrap_or_else(|_| "/usr/bin/flaredb".into());
            format!(
                include_str!("flaredb.service"),
                binary = binary.display(),
                config = config.display(),
                user = user
            )
        }
        What::Grafana => format!("{:#}\n", grafana::dashboard()),
        What::Alerts => include_str!("alerts.yml").to_owned(),
        What::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, program, "flaredb", &mut script);
            String::from_utf8_lossy(&script).into_owned()
        }
    }
}
