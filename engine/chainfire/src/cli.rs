//! The command line.

use std::fs::File;
use std::io::{BufWriter, IsTerminal, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Args, Parser, Subcommand};
use raft_core::GroupId;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use crate::backup;
use crate::config::{Config, NodeEntry};
use crate::machine::Machine;
use crate::node::Salvaged;
use crate::server::Server;
use crate::store::forget_members;

const EXAMPLES: &str = "\
Examples:
  chainfire dev                        three nodes on this machine, clients on 2379 to 2381
  chainfire start --config node.toml   one node of a cluster
  etcdctl put greeting hello

  etcdctl --endpoints 10.0.0.1:2379 snapshot save backup
  chainfire restore --config new.toml --from backup    on each node of a new cluster, before its
                                                       first start";

/// From a node's client port to its peer port.
const PEER_PORT_OFFSET: u16 = 10_000;

#[derive(Debug, Parser)]
#[command(name = "chainfire", version, about, after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a whole cluster in this process, on loopback, to try things
    Dev(DevOptions),
    /// Run one node of a cluster
    Start(NodeOptions),
    /// Make the data folder of a new node from what `etcdctl snapshot save` has saved
    Restore {
        #[command(flatten)]
        node: NodeOptions,
        /// The file; the same one for each node of the new cluster
        #[arg(long)]
        from: PathBuf,
    },
    /// Save what stopped nodes hold, when too few are left to run, in a file for `restore`
    #[command(after_help = "\
The node counts that came furthest: what was acknowledged last may be missing if most nodes are not
among them, and a change may be there that was not acknowledged. Nothing in the folders is changed.

Examples:
  chainfire salvage rest /var/lib/chainfire
  chainfire restore --config new.toml --from rest      on each node of a new cluster")]
    Salvage {
        /// The file to write
        file: PathBuf,
        /// The data folders of all nodes that are left, none of them running
        #[arg(required = true)]
        dirs: Vec<PathBuf>,
    },
}

#[derive(Debug, Args)]
struct NodeOptions {
    /// The configuration file
    #[arg(long)]
    config: PathBuf,
    /// Which of the nodes this is, if the file does not say or says otherwise
    #[arg(long)]
    node: Option<u64>,
    /// The data folder, if the file says otherwise
    #[arg(long)]
    data: Option<PathBuf>,
}

impl NodeOptions {
    fn read(self) -> Result<Config, Failure> {
        let mut config = Config::read(&self.config)?;
        config.node = self.node.unwrap_or(config.node);
        config.data = self.data.unwrap_or(config.data);
        Ok(config)
    }
}

#[derive(Debug, Args)]
struct DevOptions {
    /// How many nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// The client port of the first node
    #[arg(long, default_value_t = 2379, value_parser = clap::value_parser!(u16).range(1..=50_000))]
    port: u16,
    /// Where to keep the data [default: a temporary folder, removed at the end]
    #[arg(long)]
    data: Option<PathBuf>,
    /// What is logged
    #[arg(long, default_value = "warn")]
    log: String,
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Runs the program: the exit code is 0 if all went well, 1 if it did not, 2 if it was called
/// wrongly.
#[must_use]
pub fn run() -> ExitCode {
    let cli = Cli::parse();
    raise_file_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let ended = runtime.map_err(Failure::from).and_then(|runtime| match cli.command {
        Command::Dev(options) => runtime.block_on(dev(&options)),
        Command::Start(node) => runtime.block_on(async { start(&node.read()?).await }),
        Command::Restore { node, from } => restore(node, &from),
        Command::Salvage { file, dirs } => salvage(&file, &dirs),
    });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("chainfire: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Asks for as many open files as the system allows: what it gives to programs that do not is few
/// for a server, since each client takes one.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    // It goes with fewer too.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

async fn start(config: &Config) -> Result<(), Failure> {
    log_to_stderr(&config.log);
    let server = Server::start(config).await?;
    println!("node {} of cluster {} is up", config.node, config.cluster);
    let tls = if config.client_tls.is_some() { "https://" } else { "" };
    println!("connect: etcdctl --endpoints {tls}{} endpoint status", server.client_address());
    run_until_signal(vec![server]).await
}

fn restore(node: NodeOptions, from: &Path) -> Result<(), Failure> {
    let config = node.read()?;
    let unread = |error| format!("the file {} cannot be read: {error}", from.display());
    let (snapshot, cluster) = backup::open(from).map_err(unread)?;
    if cluster == Some(config.cluster_id() as u64) {
        let text = "the snapshot is of a cluster of this name: call the new one something else in \
                    its configuration, or nodes of the old one would be taken for its own";
        return Err(text.into());
    }
    let index = crate::node::bootstrap_from_snapshot(&config.node()?, snapshot, forget_members)?;
    println!(
        "node {} of cluster {} has everything up to entry {index}",
        config.node, config.cluster
    );
    println!("restore the same file on the other nodes, then start them all");
    Ok(())
}

fn salvage(file: &Path, dirs: &[PathBuf]) -> Result<(), Failure> {
    let beside = |ending: &str| {
        let mut name = file.as_os_str().to_owned();
        name.push(ending);
        PathBuf::from(name)
    };
    let (snapshot, partial) = (beside(".snapshot"), beside(".partial"));
    let saved = write_salvaged_backup(dirs, &snapshot, &partial);
    // What was there under the name of the file stays until the new one is whole.
    let named = saved.and_then(|saved| Ok((std::fs::rename(&partial, file)?, saved)));
    for path in [snapshot, partial] {
        // The second is gone if all went well.
        let _ = std::fs::remove_file(path);
    }
    let ((), Salvaged { last, error, .. }) = named?;
    println!("{} has everything up to entry {}", file.display(), last.index);
    error.map_or(Ok(()), |error| Err(format!("but no more, as {error}").into()))
}

fn write_salvaged_backup(
    dirs: &[PathBuf],
    snapshot: &Path,
    to: &Path,
) -> Result<Salvaged, Failure> {
    let machine = || Machine::new(Arc::default());
    let out = BufWriter::new(File::create(snapshot)?);
    let saved = crate::node::salvage(dirs, GroupId(1), machine, out)?;
    let (mut file, mut written) = (File::create(to)?, Ok(()));
    backup::save(snapshot, saved.cluster as u64, |part, _| {
        written = file.write_all(&part);
        written.is_ok()
    })?;
    written?;
    file.sync_all()?;
    Ok(saved)
}

async fn dev(options: &DevOptions) -> Result<(), Failure> {
    log_to_stderr(&options.log);
    let dir = DevDir::open(options.data.as_deref())?;
    let local = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let entry = |place| {
        let client = options.port + place;
        let (peer, client) = (local(client + PEER_PORT_OFFSET), local(client));
        NodeEntry { id: u64::from(place) + 1, peer, client }
    };
    let nodes: Vec<_> = (0..options.nodes).map(entry).collect();
    let mut servers = Vec::new();
    for id in nodes.iter().map(|node| node.id) {
        let data = dir.path.join(format!("node-{id}"));
        servers.push(Server::start(&Config::new(id, "dev", data, nodes.clone())).await?);
    }
    println!("{} nodes are up:", servers.len());
    for server in &servers {
        println!("  node {}  {}", server.status().node, server.client_address());
    }
    let kept = if dir.temporary { ", removed at the end" } else { "" };
    println!("data: {}{kept}", dir.path.display());
    println!("connect: ETCDCTL_API=3 etcdctl --endpoints {} put greeting hello", nodes[0].client);
    println!("end it with Ctrl-C");
    run_until_signal(servers).await
}

/// Runs nodes until a signal comes or one of them fails.
async fn run_until_signal(servers: Vec<Server>) -> Result<(), Failure> {
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let failed = async {
        let (stopped_tx, mut stopped_rx) = tokio::sync::mpsc::channel::<()>(1);
        let watch = |server: &Server| {
            let (ended, stopped_tx) = (server.ended(), stopped_tx.clone());
            tokio::spawn(async move {
                ended.await;
                // Another may have said so before.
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
    println!("shutting down");
    // All at once: a node that ends alone would hand its leadership to one that ends next.
    let ends: Vec<_> = servers.into_iter().map(|s| tokio::spawn(s.shutdown())).collect();
    for end in ends {
        end.await?;
    }
    if failed { Err("a node has failed and the program ends; see the log".into()) } else { Ok(()) }
}

/// A folder that is removed at the end if nobody asked to keep it.
struct DevDir {
    path: PathBuf,
    temporary: bool,
}

impl DevDir {
    fn open(asked: Option<&Path>) -> std::io::Result<Self> {
        // On a disk if possible: `/tmp` may be memory, and a log in memory is not durable.
        let disk = Path::new("/var/tmp");
        let root = if disk.is_dir() { disk.to_owned() } else { std::env::temp_dir() };
        let new = || root.join(format!("chainfire-dev-{}", std::process::id()));
        let path = asked.map_or_else(new, Path::to_owned);
        std::fs::create_dir_all(&path)?;
        Ok(Self { path, temporary: asked.is_none() })
    }
}

impl Drop for DevDir {
    fn drop(&mut self) {
        if self.temporary {
            // It is in a folder for temporary files: if it stays, the system clears it away.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

fn log_to_stderr(filter: &str) {
    let filter = EnvFilter::try_new(filter).unwrap_or_else(|_| EnvFilter::new("info"));
    // A second subscriber is refused; the first one goes on.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(std::io::stderr)
        .try_init();
}
