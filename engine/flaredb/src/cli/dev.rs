//! `flaredb dev`: runs a local cluster in one process, on loopback.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use engine::{ForeignDirectory, StartError, check_data_directory};
use server_common::address::{Address, NodeAddresses};
use server_common::print_line;
use server_common::values::parse_duration;

use crate::cli::load::{self, LoadError};
use crate::config::{Config, ConfigError, NumberOrWord, Sources, Values};
use crate::server::node::Node;
use crate::state::topology::Health;

/// From a node's client port to its http port.
const HTTP_PORT_GAP: u16 = 1_000;
/// From a node's client port to its peer port.
const PEER_PORT_GAP: u16 = 10_000;
/// How long the cluster may take to elect leaders.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Arguments of `flaredb dev`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DevOptions {
    /// Number of nodes, 1 to 9
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Cores per node [default: available CPUs divided by nodes, from 1 to 4]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1024))]
    pub cores: Option<u64>,
    /// Client port of the first node; the others use the following ports. A node's HTTP port is its
    /// client port + 1000, and its peer port is its client port + 10000
    #[arg(long, default_value_t = 7001)]
    pub port: u16,
    /// Number of Raft groups in the cluster [default: 2 x cores x nodes]
    #[arg(long)]
    pub groups: Option<usize>,
    /// Serve reads from each node's own replicas, under leases
    #[arg(long)]
    pub read_leases: bool,
    /// Data directory [default: a temporary directory, removed on exit]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Run a SET/GET load for this long (ms, s or m), print a report and exit
    #[arg(long, value_parser = parse_duration, value_name = "DURATION")]
    pub load: Option<Duration>,
    /// Log level (error, warn, info, debug, trace) or a filter such as info,engine=debug
    #[arg(long, default_value = "warn", value_name = "FILTER")]
    pub log: String,
}

impl DevOptions {
    fn cores_per_node(&self) -> u64 {
        let machine = std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
        self.cores.unwrap_or_else(|| (machine / u64::from(self.nodes.max(1))).clamp(1, 4))
    }
}

/// Why `flaredb dev` failed. Any nodes it started have been stopped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DevError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A node failed to start.
    #[error("node {node} failed to start: {error}")]
    Start {
        /// The node.
        node: u64,
        /// The cause.
        error: StartError,
    },
    /// The data directory cannot be created.
    #[error("cannot create directory {path}: {error}")]
    Folder {
        /// The directory.
        path: PathBuf,
        /// The underlying I/O error.
        error: std::io::Error,
    },
    /// The peer ports derived from this client port are out of range.
    #[error(
        "--port {0} is too high: peer ports are {PEER_PORT_GAP} above client ports and must be \
         below 65535"
    )]
    Port(u16),
    /// Some groups did not elect a leader in time.
    #[error("leader election timed out after {} s; see the log", READY_TIMEOUT.as_secs())]
    NotReady,
    /// A core of this node failed.
    #[error("a core of node {0} has failed; see the log")]
    Failed(u64),
    /// The load generator failed.
    #[error(transparent)]
    Load(#[from] LoadError),
}

/// Returns the parent of temporary directories. Prefers a disk, because `/tmp` may be in memory,
/// where a WAL is not durable and not always supported.
pub(super) fn temporary_root() -> PathBuf {
    let disk = Path::new("/var/tmp");
    if std::env::var_os("TMPDIR").is_none() && disk.is_dir() {
        return disk.to_owned();
    }
    std::env::temp_dir()
}

/// The data directory, removed on drop if it is temporary.
struct DataDir {
    path: PathBuf,
    temporary: bool,
}

impl DataDir {
    fn open(asked: Option<&Path>) -> Result<Self, DevError> {
        let temporary = asked.is_none();
        let path = asked.map_or_else(
            || temporary_root().join(format!("flaredb-dev-{}", std::process::id())),
            Path::to_owned,
        );
        // A temporary directory must be new: it is removed at the end.
        let made = if temporary {
            std::fs::DirBuilder::new().mode(0o700).create(&path)
        } else {
            std::fs::create_dir_all(&path)
        };
        made.map_err(|error| DevError::Folder { path: path.clone(), error })?;
        Ok(Self { path, temporary })
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if self.temporary {
            // If the removal fails, the system cleans up its temporary directory eventually.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

/// Runs the cluster until `stop` is set or the requested load has finished.
///
/// # Errors
/// See [`DevError`].
pub(crate) fn run(options: &DevOptions, stop: &AtomicBool) -> Result<(), DevError> {
    let dir = DataDir::open(options.data.as_deref())?;
    let ids = 1..=u64::from(options.nodes);
    let mut configs =
        ids.map(|id| config(options, id, &dir.path)).collect::<Result<Vec<_>, _>>()?;
    for config in &mut configs {
        super::startup::fit_file_limit(config, options.nodes.into());
        // Before any node starts and creates its directory.
        let refused =
            |error: ForeignDirectory| DevError::Start { node: config.node, error: error.into() };
        [&dir.path, &config.data]
            .into_iter()
            .try_for_each(|path| check_data_directory(path))
            .map_err(refused)?;
    }
    let are_self_healing = configs.iter().all(Config::is_self_healing);
    let nodes = start(&configs)?;
    let mut founders = Vec::new();
    for (config, node) in configs.iter().zip(&nodes).filter(|_| are_self_healing) {
        founders.push(super::self_healing::start(config, node).map_err(|error| {
            DevError::Start { node: config.node, error: StartError::Thread(error.to_string()) }
        })?);
    }
    let _reclaimer = super::startup::reclaim_memory(&nodes);
    wait_until_ready(&nodes, stop)?;
    if !stop.load(Ordering::Relaxed) {
        announce(options, &nodes, &dir);
    }
    let driven = match options.load {
        Some(duration) => load::drive(&nodes, duration, stop)
            .map_err(DevError::from)
            // A failed core explains a failed connection.
            .or_else(|error| check_running(&nodes).and(Err(error)))
            .and_then(|()| check_running(&nodes)),
        None => wait(&nodes, stop),
    };
    print_line!("shutting down");
    drop(founders);
    // All at once: a node that ends alone would hand its groups to one that ends next.
    std::thread::scope(|scope| {
        for node in nodes {
            scope.spawn(move || node.shutdown());
        }
    });
    driven
}

/// Starts all nodes at once: those that came first would lead everything for a while.
fn start(configs: &[Config]) -> Result<Vec<Node>, DevError> {
    std::thread::scope(|scope| {
        let start = |config| (config, scope.spawn(move || Node::start(config)));
        let starting: Vec<(&Config, _)> = configs.iter().map(start).collect();
        let started = starting.into_iter().map(|(config, thread)| match thread.join() {
            Ok(node) => node.map_err(|error| DevError::Start { node: config.node, error }),
            Err(_) => Err(DevError::Failed(config.node)),
        });
        started.collect()
    })
}

fn config(options: &DevOptions, id: u64, dir: &Path) -> Result<Config, DevError> {
    let last = options.port.checked_add(options.nodes).ok_or(DevError::Port(options.port))?;
    last.checked_add(PEER_PORT_GAP).ok_or(DevError::Port(options.port))?;
    let local = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let nodes = (0..options.nodes).map(|place| NodeAddresses {
        id: u64::from(place) + 1,
        peer: Address::Ip(local(options.port + place + PEER_PORT_GAP)),
        client: Address::Ip(local(options.port + place)),
    });
    let values = Values {
        node: Some(id),
        cluster: Some("dev".into()),
        nodes: Some(nodes.collect()),
        data: Some(dir.join(format!("node-{id}"))),
        cores: NumberOrWord::Number(options.cores_per_node()),
        groups: options.groups,
        read_leases: options.read_leases,
        http: Some(local(options.port + id as u16 - 1 + HTTP_PORT_GAP)),
        standalone: (id == 1).then(|| local(0)),
        // The nodes share the machine's cores, so none may claim one for itself.
        pin: false,
        ..Values::default()
    };
    Ok(Config::new(Sources::of(values))?.with_cgroup_limit(options.nodes.into()))
}

fn wait_until_ready(nodes: &[Node], stop: &AtomicBool) -> Result<(), DevError> {
    let started = Instant::now();
    let ready = |node: &Node| Health::of(&node.view(), node.server().slot_table()).is_ok();
    while !nodes.iter().all(ready) && !stop.load(Ordering::Relaxed) {
        check_running(nodes)?;
        if started.elapsed() > READY_TIMEOUT {
            return Err(DevError::NotReady);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn announce(options: &DevOptions, nodes: &[Node], dir: &DataDir) {
    print_line!(
        "cluster is up: {} node(s), {} core(s) each",
        nodes.len(),
        options.cores_per_node()
    );
    for node in nodes {
        let view = node.view();
        let Some(addr) = view.node_spec(view.node()).and_then(|spec| spec.client_addr) else {
            continue;
        };
        let led = node.server().led(&view).count();
        let fsync = node.fsync_text();
        print_line!("  node {}  {addr}  leads {led} groups, fsync {fsync}", view.node());
    }
    let kept = if dir.temporary { " (removed on exit)" } else { "" };
    print_line!("data:    {}{kept}", dir.path.display());
    print_line!("connect: redis-cli -c -p {}", options.port);
    if let Some(addr) = nodes.first().and_then(Node::standalone_addr) {
        print_line!(
            "         redis-cli -p {}  (standalone port, for any Redis client)",
            addr.port()
        );
    }
    if let Some(addr) = nodes.first().and_then(Node::http_addr) {
        print_line!("status:  http://{addr}/");
    }
}

fn wait(nodes: &[Node], stop: &AtomicBool) -> Result<(), DevError> {
    print_line!("press Ctrl-C to stop");
    while !stop.load(Ordering::Relaxed) {
        check_running(nodes)?;
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn check_running(nodes: &[Node]) -> Result<(), DevError> {
    match nodes.iter().find(|node| !node.is_running()) {
        Some(failed) => Err(DevError::Failed(failed.view().node().0)),
        None => Ok(()),
    }
}
