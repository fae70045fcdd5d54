//! A cluster of three FlareDB processes that can be killed, paused and restarted.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;

use crate::error::{BenchError, Tried};
use crate::load::ask;
use crate::network::Network;
use crate::peers::{FlaredbOptions, Running, flaredb_program};
use crate::process::{Scratch, Server, free_ports, local};

/// How many nodes there are.
pub(crate) const NODES: usize = 3;

/// A group, as a node describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    /// Its slots, both ends included.
    pub(crate) slots: (usize, usize),
    /// The node that leads it, from 1; 0 if none is known.
    pub(crate) leader: usize,
    /// Keys in the node's replica.
    pub(crate) keys: u64,
}

/// The processes, numbered from 1.
#[derive(Debug)]
pub(crate) struct Nodes {
    program: PathBuf,
    folder: PathBuf,
    clients: Vec<SocketAddr>,
    peers: Vec<SocketAddr>,
    /// Empty if the nodes have no standalone port.
    standalone: Vec<SocketAddr>,
    groups: usize,
    settings: String,
    running: Vec<Option<Server>>,
    starts: usize,
}

/// Options of the suites that start [`Nodes`].
#[derive(Clone, Debug, Args)]
pub(crate) struct NodesArgs {
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Path of the flaredb binary [default: next to this executable, then on PATH].
    #[arg(long)]
    flaredb: Option<PathBuf>,
    /// Extra line for each node's config file, such as `snapshot_log_bytes = 1000000` (repeatable).
    #[arg(long = "setting")]
    settings: Vec<String>,
}

impl NodesArgs {
    /// Starts FlareDB on each node of `network`.
    pub(crate) fn start_on(
        &self,
        dir: &std::path::Path,
        network: &Network,
        cores: u16,
    ) -> Result<Running, BenchError> {
        let settings = format!("cores = {cores}\n{}", self.settings.join("\n"));
        crate::peers::flaredb::start_nodes(dir, network, self.flaredb.clone(), &settings)
    }

    /// Creates a temporary directory on the disk under test.
    pub(crate) fn scratch(&self, name: &str) -> Result<Scratch, BenchError> {
        Scratch::new(&self.dir, name)
    }

    /// Returns the same options for another binary.
    pub(crate) fn with_binary(&self, binary: &Path) -> Self {
        Self { flaredb: Some(binary.to_owned()), ..self.clone() }
    }

    /// Starts three nodes with this many groups, and waits until every slot has a leader.
    pub(crate) fn start(&self, scratch: &Scratch, groups: usize) -> Result<Nodes, BenchError> {
        Nodes::start(self, scratch.path(), groups, false)
    }

    /// Like [`NodesArgs::start`], but each node also opens a standalone port.
    pub(crate) fn start_with_standalone(
        &self,
        scratch: &Scratch,
        groups: usize,
    ) -> Result<Nodes, BenchError> {
        Nodes::start(self, scratch.path(), groups, true)
    }
}

impl Nodes {
    fn start(
        args: &NodesArgs,
        folder: &Path,
        groups: usize,
        standalone: bool,
    ) -> Result<Self, BenchError> {
        let options = FlaredbOptions { binary: args.flaredb.clone(), ..FlaredbOptions::default() };
        let ports = free_ports(if standalone { 3 * NODES } else { 2 * NODES })?;
        let address = |port: &u16| local(*port);
        let mut nodes = Self {
            program: flaredb_program(&options)?,
            folder: folder.to_owned(),
            clients: ports[..NODES].iter().map(address).collect(),
            peers: ports[NODES..2 * NODES].iter().map(address).collect(),
            standalone: ports[2 * NODES..].iter().map(address).collect(),
            groups,
            settings: args.settings.join("\n"),
            running: (0..NODES).map(|_| None).collect(),
            starts: 0,
        };
        for node in 1..=NODES {
            nodes.spawn(node)?;
        }
        for node in 1..=NODES {
            nodes.wait_until_ready(node)?;
        }
        Ok(nodes)
    }

    /// Where clients reach a node.
    pub(crate) fn client(&self, node: usize) -> SocketAddr {
        self.clients[node - 1]
    }

    /// Returns each node's cluster address with its standalone address, if it has one.
    pub(crate) fn standalone_addresses(&self) -> Vec<(SocketAddr, SocketAddr)> {
        self.clients.iter().copied().zip(self.standalone.iter().copied()).collect()
    }

    /// Hands the processes over as a target of the load generator.
    pub(crate) fn into_running(self) -> Result<Running, BenchError> {
        Running::of_cluster(self.running.into_iter().flatten().collect(), self.clients[0])
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self, node: usize) {
        self.running[node - 1] = None;
    }

    /// Stops a node where it stands (`SIGSTOP`), or lets it go on.
    pub(crate) fn stand_still(&self, node: usize, still: bool) -> Result<(), BenchError> {
        let signal = if still { libc::SIGSTOP } else { libc::SIGCONT };
        self.running[node - 1].as_ref().map_or(Ok(()), |server| server.signal(signal))
    }

    /// Starts a node on the data it had, without waiting for anything.
    pub(crate) fn spawn(&mut self, node: usize) -> Result<(), BenchError> {
        self.starts += 1;
        let path = self.folder.join(format!("node-{node}.toml"));
        fs::write(&path, self.toml(node)).tried(format!("writing {}", path.display()))?;
        let mut command = Command::new(&self.program);
        command.arg("start").arg("--config").arg(&path);
        if let Some(address) = self.standalone.get(node - 1) {
            command.arg("--standalone").arg(address.to_string());
        }
        let log = self.folder.join(format!("node-{node}-{}.log", self.starts));
        self.running[node - 1] = Some(Server::start("flaredb", &mut command, log)?);
        Ok(())
    }

    /// Waits until a node says that every slot is led by somebody who can be reached.
    pub(crate) fn wait_until_ready(&mut self, node: usize) -> Result<(), BenchError> {
        let address = self.client(node);
        let Some(server) = self.running[node - 1].as_mut() else {
            return Err(BenchError::Usage(format!("node {node} is not running")));
        };
        server.wait_until(|| {
            let info = ask(address, &[b"CLUSTER", b"INFO"]).ok().and_then(|reply| reply.text());
            info.is_some_and(|text| text.contains("cluster_state:ok"))
        })
    }

    /// What a node says about every group; nothing while it does not answer.
    pub(crate) fn groups(&self, node: usize) -> Option<BTreeMap<u64, Group>> {
        let text = self.info(node)?;
        Some(text.lines().filter_map(group).collect())
    }

    /// A number that a node gives in `INFO`.
    pub(crate) fn number(&self, node: usize, name: &str) -> Option<u64> {
        let text = self.info(node)?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        value.trim().parse().ok()
    }

    fn info(&self, node: usize) -> Option<String> {
        ask(self.client(node), &[b"INFO"]).ok()?.text()
    }

    fn toml(&self, node: usize) -> String {
        let data = self.folder.join(format!("node-{node}"));
        let mut text = format!(
            "node = {node}\ncluster = \"bench\"\ndata = \"{}\"\ncores = 1\npin = false\n\
             groups = {}\nreplicas = {NODES}\n{}\n",
            data.display(),
            self.groups,
            self.settings
        );
        for (place, (peer, client)) in self.peers.iter().zip(&self.clients).enumerate() {
            let id = place + 1;
            let entry = format!("id = {id}\npeer = \"{peer}\"\nclient = \"{client}\"\n");
            text.push_str(&format!("\n[[nodes]]\n{entry}"));
        }
        text
    }
}

/// `group3:slots=0-99,leader=2,core=0,keys=7` as a number and what it says.
fn group(line: &str) -> Option<(u64, Group)> {
    let (name, value) = line.trim().split_once(':')?;
    let number = name.strip_prefix("group")?.parse().ok()?;
    let field = |wanted: &str| {
        let mut pairs = value.split(',').filter_map(|pair| pair.split_once('='));
        pairs.find(|(name, _)| *name == wanted).map(|(_, value)| value)
    };
    let (first, last) = field("slots")?.split_once('-')?;
    let slots = (first.parse().ok()?, last.parse().ok()?);
    let (leader, keys) = (field("leader")?.parse().ok()?, field("keys")?.parse().ok()?);
    Some((number, Group { slots, leader, keys }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_read_from_its_line() {
        let read = group("group3:slots=0-99,leader=2,core=0,keys=7\r");
        assert_eq!(read, Some((3, Group { slots: (0, 99), leader: 2, keys: 7 })));
        assert_eq!(group("groups:16"), None);
        assert_eq!(group("groups_led:5"), None);
    }
}
