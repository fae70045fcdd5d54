//! `generate`: prints the files of a deployment, or writes secrets and certificates.

use std::path::PathBuf;

use clap::Subcommand;
use ranges::Config;
use ranges::bare::metric_prefix;
use server_common::address::NodeAddresses;
use server_common::certs::{self, CertsOptions, ClusterNames};
use server_common::kubernetes::{ManifestOptions, SECCOMP_PROFILE, Schema, SizingRules, Workload};
use server_common::{secret, systemd};

use crate::Result;
use crate::settings::{Choice, Settings};

/// Further pods join, so the configuration does not depend on their number.
const FOUNDERS: u16 = 3;

const POD_SETTINGS: &str = r#"auto_join = "@NAME@-{ordinal}.@DOMAIN@"
listen_http = "0.0.0.0:7900"
client_token_file = "/etc/@PROGRAM@/tokens/client"
operator_token_file = "/etc/@PROGRAM@/tokens/operator"
# The pods take turns. Each keeps its backups on its volume, and needs room for one more.
backup_dir = "/var/lib/@PROGRAM@/backups"
backup_interval = "6h"
backup_keep = 2"#;

/// With the first variable, the commands for operators need no flags in a pod.
const POD_ENVIRONMENT: &str = r#"env:
  - { name: RANGES_CONFIG, value: /etc/@PROGRAM@/config/node.toml }
  - name: RANGES_ZONE
    valueFrom:
      fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }"#;

#[derive(Debug, Subcommand)]
pub(crate) enum Artifact {
    /// Print an example of the configuration file
    Config,
    /// Write a random cluster secret or token to each new file, which only its owner can read
    Secret {
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Write a CA and a TLS certificate for each node
    Certs(CertsOptions),
    /// Print a systemd service unit that runs this binary
    Systemd {
        /// Configuration file [default: /etc/PROGRAM/node.toml]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// ID of the unit's node [default: the setting `node`]
        #[arg(long, value_name = "ID")]
        node: Option<u64>,
        /// User to run the service as [default: the program's name]
        #[arg(long)]
        user: Option<String>,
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
}

impl Artifact {
    pub(super) fn text(self, program: &str) -> Result<String> {
        Ok(match self {
            Self::Config => {
                let text = include_str!("../../example.toml").replace("PROGRAM", program);
                text.replace("/shop/", &format!("/{program}/"))
            }
            Self::Secret { files } => {
                let create = |path: &PathBuf| {
                    secret::create(path).map(|()| format!("wrote {}\n", path.display()))
                };
                files.iter().map(create).collect::<Result<_, _>>()?
            }
            Self::Certs(options) => certificates(&options)?,
            Self::Systemd { config, node, user, binary } => {
                let config = config.unwrap_or_else(|| format!("/etc/{program}/node.toml").into());
                let description = format!("{program}, a sharded, replicated service");
                let user = user.as_deref().unwrap_or(program);
                let unit = systemd::unit(program, &description, binary.as_deref(), &config, user);
                let Some(node) = node else { return Ok(unit) };
                // The required mounts are paths from the file, which all nodes share.
                let unit = unit.replace("{node}", &node.to_string());
                unit.replacen("\nUser=", &format!("\nEnvironment=RANGES_NODE={node}\nUser="), 1)
            }
            Self::Kubernetes(options) => manifests(program, &options),
            Self::Seccomp => SECCOMP_PROFILE.to_owned(),
            Self::Alerts => include_str!("alerts.yml")
                .replace("PREFIX_", &metric_prefix(program))
                .replace("PROGRAM", program),
        })
    }
}

fn certificates(options: &CertsOptions) -> Result<String> {
    let mut has_secret = false;
    let report = certs::write(options, "[client_tls]", |file| {
        let config = Settings::read(file, Choice::Any(None))?.config;
        has_secret = config.cluster_secret_file.is_some();
        Ok(names(config))
    })?;
    // The list of files is followed by the table `[tls]`, which the secret replaces.
    Ok(match report.split_once("\n\n") {
        Some((files, _)) if has_secret => format!(
            "{files}\n\nKeep ca.key secret and off the nodes. Copy ca.pem, node-N.pem and \
             node-N.key to node N,\ninto the directory that [client_tls] names.\n"
        ),
        _ => report,
    })
}

fn names(config: Config) -> ClusterNames {
    let entry = |id: &u64| {
        let peer = config.address_of(*id)?;
        Some(NodeAddresses { id: *id, client: peer.clone(), peer })
    };
    let nodes = config.nodes.keys().chain(config.hosts.keys()).map(entry).collect();
    let domain = Some(config.tls.map_or(config.cluster, |tls| tls.domain));
    ClusterNames { nodes, auto_join: config.auto_join, domain }
}

fn manifests(program: &str, options: &ManifestOptions) -> String {
    let sizing = options.size(SizingRules::Ranges);
    sizing.warnings().iter().for_each(|warning| eprintln!("{program}: warning: {warning}"));
    let (cores, cache_mib) = (sizing.cores(), sizing.budget_mib());
    sizing.render(&Workload {
        program,
        schema: Schema::NodeTable,
        founders: FOUNDERS,
        peer_port: 7800,
        client_port: 7700,
        other_ports: &[("http", 7900)],
        probes: (7900, "HTTP"),
        settings: &format!("{POD_SETTINGS}\ncores = {cores}\ncache_bytes = \"{cache_mib}MiB\""),
        environment: POD_ENVIRONMENT,
        secrets: &["tls", "tokens"],
    })
}
