//! The description of a cluster, and the command-line options that produce it.

use std::path::{Path, PathBuf};

use clap::Args;

use super::Peer;
use crate::network::Link;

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
    /// The path between nodes, or `None` to connect them without a relay. `flaredb dev` and a
    /// Valkey cluster ignore it.
    pub(crate) link: Option<Link>,
    pub(crate) flaredb: FlaredbMode,
    /// Whether the nodes of [`FlaredbMode::Processes`] open a standalone port.
    pub(crate) has_standalone: bool,
    /// Whether they open the HTTP port that serves their metrics.
    pub(crate) has_metrics: bool,
    /// The size of the database's cache in the servers of `bench ycsb`. etcd has none.
    pub(crate) cache_bytes: u64,
    /// Extra arguments for the servers that are processes of this program.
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
            flaredb: FlaredbMode::Dev(Vec::new()),
            has_standalone: false,
            has_metrics: false,
            cache_bytes: 0,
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
}

/// Options of the suites that start servers.
#[derive(Clone, Debug, Args)]
pub(crate) struct ServerArgs {
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

impl ServerArgs {
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the [default setup](Setup::new) of a system.
    pub(crate) fn setup(&self, peer: Peer) -> Setup {
        Setup::new(peer, &self.dir)
    }

    /// Returns a setup in which `flaredb dev` has one core per node.
    pub(crate) fn one_core(&self, peer: Peer, nodes: usize, groups: u64) -> Setup {
        let arguments = vec!["--cores=1".to_owned(), format!("--groups={groups}")];
        Setup { nodes, flaredb: FlaredbMode::Dev(arguments), ..self.setup(peer) }
    }

    /// Returns a setup in which FlareDB has three processes with one core each.
    pub(crate) fn processes(&self, peer: Peer, groups: usize) -> Setup {
        let settings = format!("cores = 1\ngroups = {groups}\nreplicas = 3");
        Setup { flaredb: FlaredbMode::Processes(settings), ..self.setup(peer) }
    }
}
