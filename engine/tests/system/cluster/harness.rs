//! The set-up of nodes in this process that a test starts one by one.
//!
//! [`engine::TestCluster`] starts all nodes at once and connects them through proxies, which rules
//! out peer TLS and mock peers. Use that for kills and partitions.

use std::path::{Path, PathBuf};

use engine::{Engine, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec};
use tempfile::TempDir;
use test_support::temp_dir;

use crate::support::{Count, member, nodes};

/// The addresses, directories and groups of a cluster. Nodes and groups are numbered from 1.
pub(crate) struct Topology {
    nodes: Vec<NodeSpec>,
    groups: Vec<GroupSpec>,
    dir: TempDir,
}

impl Topology {
    /// Every node has a replica of every group, and node 1 is the preferred leader.
    pub(crate) fn new(size: usize, groups: u64) -> Self {
        let nodes = nodes(size);
        let replicas = Vec::from_iter(nodes.iter().map(|node| node.id));
        let group = |id| GroupSpec { id: GroupId(id), replicas: replicas.clone() };
        Self { nodes, groups: (1..=groups).map(group).collect(), dir: temp_dir() }
    }

    /// Spreads the preferred leaders evenly over the nodes.
    pub(crate) fn balanced(mut self) -> Self {
        for group in &mut self.groups {
            group.replicas.rotate_left(group.id.0 as usize % self.nodes.len());
        }
        self
    }

    pub(crate) fn nodes(&self) -> &[NodeSpec] {
        &self.nodes
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn data(&self, node: u64) -> PathBuf {
        self.dir().join(format!("node-{node}"))
    }

    pub(crate) fn config(&self, node: u64) -> EngineConfig {
        let config = member(NodeId(node), self.nodes.clone(), self.data(node));
        EngineConfig { groups: self.groups.clone(), ..config }
    }
}

/// Starts a node whose groups [count](Count) their commands.
pub(crate) fn start_counting(config: EngineConfig) -> Result<Engine, engine::StartError> {
    Engine::builder(config).state_machine(|_| Box::<Count>::default()).start()
}
