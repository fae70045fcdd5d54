//! Integration with the host: logging, and `chainfire generate` for systemd, Kubernetes and shells.

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

use clap::{Command, Subcommand};
use clap_complete::Shell;
use server_common::kubernetes::{ManifestOptions, SECCOMP_PROFILE, Schema, SizingRules, Workload};
use server_common::log::LogFilter;
use tracing_subscriber::EnvFilter;

const POD_SETTINGS: &str = r#"auto_compaction_seconds = 3600
root_password_file = "/etc/@PROGRAM@/passwords/root"
# Each pod keeps its backups on its volume.
backup_dir = "/var/lib/@PROGRAM@/backups"
backup_interval = "6h"
backup_keep = 2"#;

/// The files that `chainfire generate` prints or writes.
#[derive(Debug, Subcommand)]
pub(crate) enum Artifact {
    /// Write a random cluster secret or password to a new file, which only its owner can read
    Secret {
        /// File to create
        file: PathBuf,
    },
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
    /// Print Kubernetes manifests: a StatefulSet with its services and policies
    Kubernetes(ManifestOptions),
    /// Print a seccomp profile for containers that allows io_uring
    Seccomp,
    /// Print Prometheus alert rules
    Alerts,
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
            Self::Secret { file } => {
                server_common::secret::create(file)?;
                writeln!(text, "wrote {}", file.display())?;
            }
            Self::Alerts => text = include_str!("alerts.yml").into(),
            Self::Systemd { config, user, binary } => {
                let (description, binary) =
                    ("ChainFire, an etcd-compatible metadata store", binary.as_deref());
                text = server_common::systemd::unit("chainfire", description, binary, config, user)
                    .into();
            }
            Self::Kubernetes(options) => text = manifests(options)?.into(),
            Self::Seccomp => text = SECCOMP_PROFILE.into(),
            Self::Completions { shell } => {
                clap_complete::generate(*shell, &mut program, "chainfire", &mut text);
            }
        }
        io::stdout().write_all(&text)
    }
}

fn manifests(options: &ManifestOptions) -> io::Result<String> {
    if options.nodes() > 9 {
        return Err(io::Error::other("--nodes must be at most 9, because every node votes"));
    }
    let sizing = options.size(SizingRules::ChainFire);
    sizing.warnings().iter().for_each(|warning| eprintln!("chainfire: warning: {warning}"));
    let quota = sizing.budget_mib();
    Ok(sizing.render(&Workload {
        program: "chainfire",
        schema: Schema::NodeList,
        founders: options.nodes(),
        peer_port: 2380,
        client_port: 2379,
        other_ports: &[],
        probes: (2379, "HTTPS"),
        settings: &format!("quota_bytes = \"{quota}MiB\"\n{POD_SETTINGS}"),
        environment: "",
        secrets: &["tls", "passwords"],
    }))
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
