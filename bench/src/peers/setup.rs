//! The description of a cluster, and the command-line options that produce it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use super::Peer;
use crate::network::{Link, parse_mbit, parse_millis};

/// The cluster that [`Cluster::start`](super::Cluster::start) starts.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) peer: Peer,
    /// The server binary, or `None` to search for it.
    pub(crate) program: Option<PathBuf>,
    /// The parent of the temporary data directory.
    pub(crate) dir: PathBuf,
    pub(crate) nodes: usize,
    /// Further FlareDB nodes that only get addresses. They can be started and added later.
    pub(crate) spare_nodes: usize,
    /// The path between nodes, or `None` to connect them without a relay. `flaredb dev` and Redis
    /// Cluster ignore it.
    pub(crate) link: Option<Link>,
    /// Whether each node runs under its own Unix group ID, for firewall rules.
    pub(crate) has_gids: bool,
    pub(crate) flaredb: FlaredbMode,
    /// Whether the nodes of [`FlaredbMode::Processes`] open a standalone port.
    pub(crate) has_standalone: bool,
    /// Whether they open the HTTP port that serves their metrics.
    pub(crate) has_metrics: bool,
    /// Extra arguments for the servers of `bench ycsb`, except etcd.
    pub(crate) arguments: Vec<String>,
}

impl Setup {
    /// Returns the default setup of a system, without a delay. FlareDB runs as `flaredb dev`.
    pub(crate) fn new(peer: Peer, dir: &Path) -> Self {
        Self {
            peer,
            program: None,
            dir: dir.to_owned(),
            nodes: peer.nodes(),
            spare_nodes: 0,
            link: None,
            has_gids: false,
            flaredb: FlaredbMode::Dev(Vec::new()),
            has_standalone: false,
            has_metrics: false,
            arguments: Vec::new(),
        }
    }
}

/// How FlareDB runs. Other systems ignore it.
#[derive(Clone, Debug)]
pub(crate) enum FlaredbMode {
    /// All nodes in one `flaredb dev` process, with these extra arguments.
    Dev(Vec<String>),
    /// One process per node, with these extra lines in each config file.
    Processes(String),
    /// A cluster that is already running, with a node at this address.
    External(String),
}

/// Options of the suites that start servers.
#[derive(Clone, Debug, Args)]
pub(crate) struct ServerArgs {
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Path of the flaredb binary [default: next to this executable, then on PATH].
    #[arg(long)]
    flaredb: Option<PathBuf>,
}

impl ServerArgs {
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Applies these options to [`Setup::new`].
    pub(crate) fn setup(&self, peer: Peer) -> Setup {
        let program = self.flaredb.clone().filter(|_| peer.is_flaredb());
        Setup { program, ..Setup::new(peer, &self.dir) }
    }

    /// Returns a setup in which `flaredb dev` has one core per node.
    pub(crate) fn one_core(&self, peer: Peer, nodes: usize, groups: u64) -> Setup {
        let arguments = vec!["--cores=1".to_owned(), format!("--groups={groups}")];
        Setup { nodes, flaredb: FlaredbMode::Dev(arguments), ..self.setup(peer) }
    }
}

/// Options of the suites that run one FlareDB process per node.
#[derive(Clone, Debug, Args)]
pub(crate) struct NodesArgs {
    #[command(flatten)]
    server: ServerArgs,
    /// Extra line for each FlareDB node's config file, such as `read_leases = true` (repeatable).
    #[arg(long = "setting")]
    settings: Vec<String>,
}

impl NodesArgs {
    pub(crate) fn dir(&self) -> &Path {
        self.server.dir()
    }

    /// Returns a setup in which FlareDB has three nodes with one core each.
    pub(crate) fn setup(&self, peer: Peer, groups: usize) -> Setup {
        self.with_settings(peer, &format!("cores = 1\ngroups = {groups}\nreplicas = 3"))
    }

    /// Returns a setup in which FlareDB has these settings, and those of `--setting`.
    pub(crate) fn with_settings(&self, peer: Peer, settings: &str) -> Setup {
        let settings = format!("{settings}\n{}", self.settings.join("\n"));
        Setup { flaredb: FlaredbMode::Processes(settings), ..self.server.setup(peer) }
    }
}

/// Options of the suites that delay the traffic between nodes.
#[derive(Clone, Debug, Args)]
pub(crate) struct NetworkArgs {
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..))]
    pub(crate) nodes: u8,
    /// Round-trip time between nodes, in milliseconds; 0 without --bandwidth uses no relay.
    #[arg(long, default_value = "10", value_parser = parse_millis)]
    pub(crate) rtt: Duration,
    /// Bandwidth between nodes in each direction, in Mbit/s [default: no limit].
    #[arg(long, value_parser = parse_mbit)]
    bandwidth: Option<f64>,
    /// Path of the chainfire binary [default: next to this executable, then on PATH].
    #[arg(long)]
    chainfire: Option<PathBuf>,
}

impl NetworkArgs {
    /// Applies these options, and opens FlareDB's standalone and HTTP ports.
    pub(crate) fn apply(&self, mut setup: Setup) -> Setup {
        if setup.peer == Peer::Chainfire {
            setup.program.clone_from(&self.chainfire);
        }
        let (nodes, link) = (self.nodes.into(), Link::new(self.rtt, self.bandwidth).if_limited());
        Setup { nodes, link, has_standalone: true, has_metrics: true, ..setup }
    }
}
