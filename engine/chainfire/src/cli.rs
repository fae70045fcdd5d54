//! The `chainfire` command line: `dev`, `start`, `restore` and `salvage`.

use std::fs::{DirBuilder, File};
use std::io::BufWriter;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::UNIX_EPOCH;

use clap::{Args, CommandFactory, Parser, Subcommand};
use net::{PortSecurity, TlsError};
use raft_core::GroupId;
use server_common::address::{Address, NodeAddresses, is_unresolved, wait_for_names};
use server_common::{atomic_file, data_dir, files, print_line, systemd};
use tokio::signal::unix::{SignalKind, signal};

use crate::addresses::Addresses;
use crate::backup;
use crate::backup_schedule::BackupSchedule;
use crate::config::{Config, ConfigError};
use crate::environment::{Artifact, log_to_stderr};
use crate::machine::Machine;
use crate::node::{Salvaged, StartError, check_data_directory};
use crate::restore::{RestoreOptions, restore};
use crate::security::ClientPort;
use crate::server::Server;

const EXAMPLES: &str = "\
Examples:
  chainfire dev                        Run three local nodes, client ports 2379 to 2381
  chainfire start --config node.toml   Run one node of a cluster
  etcdctl put greeting hello           Write a key
  etcdctl snapshot save backup.db      Save a backup for `chainfire restore`";

/// Offset from a `dev` node's client port to its peer port.
const PEER_PORT_OFFSET: u16 = 10_000;

#[derive(Debug, Parser)]
#[command(name = "chainfire", version, about, after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a development cluster in one process, on loopback
    Dev(DevOptions),
    /// Run one node of a cluster
    Start {
        #[command(flatten)]
        node: NodeArgs,
        /// Validate the settings, the secrets, the TLS files and the data directory, and exit
        #[arg(long)]
        check: bool,
        /// Form a new cluster although a minority of [[nodes]] is absent; only for the first start
        #[arg(long)]
        bootstrap_with_majority: bool,
    },
    /// Generate a secret, a systemd unit, Kubernetes manifests, alert rules or shell completions
    #[command(subcommand)]
    Generate(Artifact),
    /// Initialize a new node's data directory from a backup
    #[command(after_help = "\
Restore the same file on every node of the new cluster before its first start. The data directory
must be unused. The cluster may keep its name; members with data from before cannot join it.

If clients such as Kubernetes cache keys and watch them, keep the revision from falling by passing
--bump-revision 1000000000 --mark-compacted, with the same number on every node.")]
    Restore {
        #[command(flatten)]
        node: NodeArgs,
        #[command(flatten)]
        options: RestoreOptions,
    },
    /// Create a backup from the data directories of stopped nodes after quorum is lost
    #[command(after_help = "\
Uses the directory with the most advanced log, and modifies none of them. The backup may include
unacknowledged writes. Without the directories of a majority, it may lack acknowledged writes.

Examples:
  chainfire salvage salvaged.db /var/lib/chainfire
  chainfire restore --config new.toml --from salvaged.db   (on each node of the new cluster)")]
    Salvage {
        /// Backup file to create; an existing one is never replaced
        file: PathBuf,
        /// Data directories of all surviving nodes, which must be stopped
        #[arg(required = true, value_name = "DIR")]
        dirs: Vec<PathBuf>,
    },
}

#[derive(Debug, Args)]
struct NodeArgs {
    /// TOML configuration file (see node.example.toml)
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// ID of this node, in decimal [default: `node` in the configuration file]
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Data directory [default: `data` in the configuration file]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

impl NodeArgs {
    fn read(&self) -> Result<Config, Failure> {
        let mut config = Config::read(&self.config)?;
        if let Some(node) = self.node {
            config.node = node;
        } else if config.node_from_hostname {
            config.node = node_from_hostname(&config)?;
        }
        config.data = self.data.clone().unwrap_or(config.data);
        crate::values::check(&config)?;
        data_dir::warning(&config.data).inspect(|text| eprintln!("chainfire: warning: {text}"));
        Ok(config)
    }
}

fn node_from_hostname(config: &Config) -> Result<u64, String> {
    if config.node != 0 {
        return Err("`node` and `node_from_hostname` are both set; remove one".to_owned());
    }
    let node = server_common::ordinal::own_node()?;
    if config.nodes.iter().all(|listed| listed.id != node) {
        return Err(format!(
            "the host name makes this node {node}, which is not in [[nodes]]; a running cluster \
             grows only with `etcdctl member add`"
        ));
    }
    Ok(node)
}

#[derive(Debug, Args)]
struct DevOptions {
    /// Number of nodes, 1 to 9
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    #[arg(value_name = "COUNT")]
    nodes: u16,
    /// First client port, at most 50000; each node's peer port is its client port + 10000
    #[arg(long, default_value_t = 2379, value_parser = clap::value_parser!(u16).range(1..=50_000))]
    port: u16,
    /// Data directory [default: a temporary directory, removed on exit]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Log level (error, warn, info, debug, trace) or tracing filter
    #[arg(long, default_value = "warn", value_name = "FILTER")]
    log: String,
}

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A failure of `start` to read its settings.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Misconfigured(Failure);

/// Runs the command given by the process arguments. Returns exit code 0 on success and 1 on
/// failure, or 78 for a configuration error under systemd; a usage error exits the process with
/// code 2.
pub fn run() -> ExitCode {
    let cli = Cli::parse();
    files::raise_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let ended = runtime.map_err(Failure::from).and_then(|runtime| match cli.command {
        Command::Generate(artifact) => Ok(artifact.print(Cli::command())?),
        Command::Dev(options) => runtime.block_on(dev(&options)),
        Command::Start { node, check: true, .. } => check(&node.read().map_err(Misconfigured)?),
        Command::Start { node, check: false, bootstrap_with_majority } => {
            let config = wait_for_names("chainfire", || node.read()).map_err(Misconfigured)?;
            runtime.block_on(start(&Config { bootstrap_with_majority, ..config }))
        }
        Command::Restore { node, options } => restore(&node.read()?, &options),
        Command::Salvage { file, dirs } => salvage(&file, &dirs),
    });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("chainfire: {error}");
            ExitCode::from(if is_misconfigured(&error) { systemd::config_error_code() } else { 1 })
        }
    }
}

/// Returns whether a restart cannot help. A host name or a file may appear later in a boot.
fn is_misconfigured(error: &Failure) -> bool {
    use StartError::{ClientTls, Config, Foreign, OpenPeerPort, Tls};
    if let Some(Misconfigured(cause)) = error.downcast_ref() {
        let is_unreadable = matches!(cause.downcast_ref(), Some(ConfigError::Read { .. }));
        return !is_unreadable && !is_unresolved(cause);
    }
    match error.downcast_ref() {
        Some(Tls(cause) | ClientTls(cause)) => !matches!(cause, TlsError::File { .. }),
        other => matches!(other, Some(Config(_) | Foreign { .. } | OpenPeerPort(_))),
    }
}

async fn start(config: &Config) -> Result<(), Failure> {
    log_to_stderr(&config.log);
    crate::etcd_variables::warn();
    let server = Server::start(config).await?;
    print_line!("node {} of cluster {} is up", config.node, config.cluster);
    let tls = if config.client_tls.is_some() { "https://" } else { "" };
    print_line!("connect: etcdctl --endpoints {tls}{} endpoint status", server.client_address());
    run_until_signal(vec![server]).await
}

fn check(config: &Config) -> Result<(), Failure> {
    // Shows the warnings about addresses and ports that a start would log.
    log_to_stderr("warn");
    server_common::cluster_name::warning(&config.cluster, &config.data)
        .inspect(|text| tracing::warn!("{text}"));
    let addresses = Addresses::resolve(config)?;
    let listen = addresses.listen_client;
    let client_port = ClientPort::new(config, listen, config.client_tls()?);
    config.root_password()?;
    BackupSchedule::new(config)?;
    let node = config.node()?;
    crate::node::check_start(&node)?;
    let (peer_addr, peer_tls) =
        (Some(addresses.listen_peer), node.peer_tls(addresses.listen_peer)?);
    let peer_port = PortSecurity { peer_addr, peer_tls, client_tls: None };
    for warning in peer_port.warnings().into_iter().chain(client_port.warnings()) {
        tracing::warn!("{warning}");
    }
    print_line!("the configuration of node {} of cluster {} is valid", config.node, config.cluster);
    print_line!("clients: {}, peers: {}", addresses.listen_client, addresses.listen_peer);
    print_line!("data: {}", config.data.display());
    Ok(())
}

fn salvage(file: &Path, dirs: &[PathBuf]) -> Result<(), Failure> {
    let write = |out: &mut File| -> Result<Salvaged, Failure> {
        // It may be a better backup than these directories yield.
        if file.metadata().is_ok_and(|file| file.len() > 0) {
            return Err("the file exists, and is kept; choose a new name".into());
        }
        let mut snapshot = BufWriter::new(out);
        let saved = crate::node::salvage(dirs, GroupId(1), Machine::default, &mut snapshot)?;
        let out = snapshot.into_inner().map_err(|error| error.into_error())?;
        backup::seal(out, saved.cluster as u64)?;
        Ok(saved)
    };
    let saved = atomic_file::replace_with(file, 0o600, |_, error| error.into(), write);
    let Salvaged { last, error, .. } = saved.map_err(|error| {
        let dirs: Vec<_> = dirs.iter().map(|dir| dir.to_string_lossy()).collect();
        format!("cannot salvage {} into {}: {error}", dirs.join(", "), file.display())
    })?;
    print_line!("wrote {} with the state up to log index {}", file.display(), last.index);
    error.map_or(Ok(()), |error| Err(format!("later entries were not recovered: {error}").into()))
}

async fn dev(options: &DevOptions) -> Result<(), Failure> {
    log_to_stderr(&options.log);
    crate::etcd_variables::warn();
    let dir = DevDir::open(options.data.as_deref())?;
    let local = |port: u16| Address::Ip(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let entry = |place| {
        let client = options.port + place;
        let (peer, client) = (local(client + PEER_PORT_OFFSET), local(client));
        NodeAddresses { id: u64::from(place) + 1, peer, client }
    };
    let nodes: Vec<_> = (0..options.nodes).map(entry).collect();
    let data = |id| dir.path.join(format!("node-{id}"));
    // Before any node starts and creates its directory.
    check_data_directory(&dir.path)?;
    nodes.iter().try_for_each(|node| check_data_directory(&data(node.id)))?;
    let mut servers = Vec::new();
    for id in nodes.iter().map(|node| node.id) {
        servers.push(Server::start(&Config::new(id, "dev", data(id), nodes.clone())).await?);
    }
    print_line!("{} nodes are up:", servers.len());
    for server in &servers {
        print_line!("  node {}  {}", server.status().node, server.client_address());
    }
    let kept = if dir.temporary { ", removed on exit" } else { "" };
    print_line!("data: {}{kept}", dir.path.display());
    print_line!(
        "connect: ETCDCTL_API=3 etcdctl --endpoints {} put greeting hello",
        nodes[0].client
    );
    print_line!("press Ctrl-C to stop");
    run_until_signal(servers).await
}

/// Runs until SIGINT or SIGTERM arrives or a node stops.
async fn run_until_signal(servers: Vec<Server>) -> Result<(), Failure> {
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    if let Err(error) = systemd::notify_ready() {
        tracing::warn!(%error, "failed to notify the service manager");
    }
    let _reclaimer = crate::server::reclaim_memory(&servers);
    let failed = async {
        let (stopped_tx, mut stopped_rx) = tokio::sync::mpsc::channel::<()>(1);
        let watch = |server: &Server| {
            let (ended, stopped_tx) = (server.ended(), stopped_tx.clone());
            tokio::spawn(async move {
                ended.await;
                // The receiver is gone if another node stopped first.
                let _ = stopped_tx.send(()).await;
            });
        };
        servers.iter().for_each(watch);
        stopped_rx.recv().await
    };
    let failed = tokio::select! {
        _ = interrupt.recv() => false,
        _ = terminate.recv() => false,
        _ = failed => true,
    };
    print_line!("shutting down");
    // Stop concurrently, or each node would transfer leadership to the next one to stop.
    let ends: Vec<_> = servers.into_iter().map(|s| tokio::spawn(s.shutdown())).collect();
    for end in ends {
        end.await?;
    }
    if failed { Err("a node failed or was removed; see the log".into()) } else { Ok(()) }
}

/// The `dev` data directory, removed on drop unless the user supplied it.
struct DevDir {
    path: PathBuf,
    temporary: bool,
}

impl DevDir {
    fn open(asked: Option<&Path>) -> Result<Self, Failure> {
        // Prefer `/var/tmp`: `/tmp` may be a tmpfs, where the WAL is not durable.
        let disk = Path::new("/var/tmp");
        let root = if disk.is_dir() { disk.to_owned() } else { std::env::temp_dir() };
        // A temporary directory must be new, and process IDs repeat.
        let nanos = UNIX_EPOCH.elapsed()?.subsec_nanos();
        let new = || root.join(format!("chainfire-dev-{}-{nanos}", std::process::id()));
        let path = asked.map_or_else(new, Path::to_owned);
        DirBuilder::new()
            .recursive(asked.is_some())
            .mode(0o700)
            .create(&path)
            .map_err(|error| format!("cannot create data directory {}: {error}", path.display()))?;
        Ok(Self { path, temporary: asked.is_none() })
    }
}

impl Drop for DevDir {
    fn drop(&mut self) {
        if self.temporary {
            // Best effort: the system eventually cleans its temporary directory.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}
