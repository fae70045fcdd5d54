//! `flaredb generate`: prints a systemd unit, Kubernetes manifests, a seccomp profile, a Grafana
//! dashboard, alert rules or shell completions, or writes a secret or certificates.

mod grafana;
mod kubernetes;

use std::error::Error;
use std::path::PathBuf;

use clap::{Args, Command, Subcommand};
use clap_complete::Shell;
use server_common::certs::{self, ClusterNames};
use server_common::kubernetes::{ManifestOptions, SECCOMP_PROFILE};

use crate::config::Sources;

/// Arguments of `flaredb generate`.
#[derive(Clone, Debug, Args)]
pub(crate) struct GenerateOptions {
    #[command(subcommand)]
    artifact: Artifact,
}

/// The subcommands: those of [`GenerateOptions`], which only print, and two that write files.
#[derive(Debug, Subcommand)]
pub(super) enum Generate {
    #[command(flatten)]
    Text(Artifact),
    /// Write a new random cluster secret or password, which only its owner can read
    Secret {
        /// File to create; an existing one is kept
        file: PathBuf,
    },
    /// Write a CA and a TLS certificate for each node
    Certs(certs::CertsOptions),
}

impl Generate {
    /// Returns the text to print.
    pub(super) fn run(self, program: &mut Command) -> Result<String, Box<dyn Error>> {
        match self {
            Self::Text(artifact) => Ok(text(&GenerateOptions { artifact }, program)),
            Self::Secret { file } => {
                server_common::secret::create(&file)?;
                Ok(format!(
                    "wrote {}; copy it to every node, and keep it private\n",
                    file.display()
                ))
            }
            Self::Certs(options) => certs::write(&options, "[client_tls] and [http_tls]", |file| {
                let values = Sources::from_file(file)?.into_values();
                let domain = values.tls.and_then(|tls| tls.domain).or(values.cluster);
                Ok(ClusterNames { nodes: values.nodes, auto_join: values.auto_join, domain })
            }),
        }
    }
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Artifact {
    /// Print a systemd service unit that runs this binary
    Systemd {
        /// Configuration file of the node
        #[arg(long, default_value = "/etc/flaredb/node.toml", value_name = "FILE")]
        config: PathBuf,
        /// User to run the service as
        #[arg(long, default_value = "flaredb")]
        user: String,
        /// Path of the installed program [default: this binary]
        #[arg(long, value_name = "FILE")]
        binary: Option<PathBuf>,
    },
    /// Print Kubernetes manifests: a StatefulSet with its services and policies
    Kubernetes(ManifestOptions),
    /// Print a seccomp profile for containers that allows io_uring
    Seccomp,
    /// Print a Grafana dashboard for the Prometheus metrics at /metrics
    Grafana,
    /// Print Prometheus alert rules
    Alerts,
    /// Print a shell completion script
    Completions {
        /// Shell to generate completions for
        shell: Shell,
    },
}

/// Returns the generated file. `program` is the command definition used for completions.
#[must_use]
pub(crate) fn text(options: &GenerateOptions, program: &mut Command) -> String {
    match &options.artifact {
        Artifact::Systemd { config, user, binary } => {
            let description = "FlareDB, a sharded, replicated key-value store";
            server_common::systemd::unit("flaredb", description, binary.as_deref(), config, user)
        }
        Artifact::Kubernetes(options) => kubernetes::manifests(options),
        Artifact::Seccomp => SECCOMP_PROFILE.to_owned(),
        Artifact::Grafana => format!("{:#}\n", grafana::dashboard()),
        Artifact::Alerts => include_str!("alerts.yml").to_owned(),
        Artifact::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, program, "flaredb", &mut script);
            String::from_utf8_lossy(&script).into_owned()
        }
    }
}
