//! The configuration that the three nodes share, and their processes.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use engine::{Engine, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec};

use crate::Result;
use crate::ledger::Ledger;

/// The first argument of a child process.
pub(crate) const NODE_FLAG: &str = "--node";
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

pub(crate) struct Cluster {
    groups: u64,
    ip: Ipv4Addr,
    directory: PathBuf,
}

/// A node in a child process. Dropping it sends `SIGKILL`.
pub(crate) struct NodeProcess(Child);

impl Cluster {
    pub(crate) fn new(directory: &Path, groups: u64) -> Self {
        // A loopback address per process, so that several copies of this program can run at once.
        let ip = Ipv4Addr::from(0x7f00_0000 | std::process::id());
        Self { groups, ip, directory: directory.to_owned() }
    }

    /// Starts a node in this process.
    pub(crate) fn start(&self, node: NodeId) -> Result<Engine> {
        let peer_addr = |id: NodeId| SocketAddr::from((self.ip, 7600 + id.0 as u16));
        let nodes = NODES.map(|id| NodeSpec { id, peer_addr: peer_addr(id), client_addr: None });
        let group = |id| GroupSpec { id: GroupId(id), replicas: NODES.to_vec() };
        let config = EngineConfig {
            groups: (1..=self.groups).map(group).collect(),
            // The nodes share this machine's CPUs.
            shards: (std::thread::available_parallelism()?.get() / NODES.len()).clamp(1, 4),
            pin: false,
            ..EngineConfig::new(node, nodes.to_vec(), self.directory.join(node.to_string()))
        };
        Ok(Engine::builder(config).state_machine(|_group| Box::<Ledger>::default()).start()?)
    }

    /// Starts a node in a child process, which calls [`run_child`].
    pub(crate) fn spawn(&self, node: NodeId) -> io::Result<NodeProcess> {
        Command::new(std::env::current_exe()?)
            .args([NODE_FLAG, &node.to_string(), &self.groups.to_string(), &self.ip.to_string()])
            .arg(&self.directory)
            .stdin(Stdio::piped())
            .spawn()
            .map(NodeProcess)
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // These fail only if the process is gone already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a node until the parent process exits, which closes the standard input.
pub(crate) fn run_child(arguments: &[String]) -> Result<()> {
    let [node, groups, ip, directory] = arguments else {
        return Err(format!("{NODE_FLAG} needs NODE GROUPS IP DIRECTORY").into());
    };
    let cluster = Cluster { groups: groups.parse()?, ip: ip.parse()?, directory: directory.into() };
    let engine = cluster.start(NodeId(node.parse()?))?;
    io::copy(&mut io::stdin(), &mut io::sink())?;
    engine.shutdown();
    Ok(())
}
