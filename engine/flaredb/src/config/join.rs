//! Whether a node joins a running cluster, and the initial group count that it then needs.

use std::io;

use engine::{EngineConfig, NodeHosts};

use super::{Config, Origin};

impl Config {
    /// Whether the node joins a cluster and neither its settings nor its data directory give the
    /// group count. The default is then only a placeholder: it depends on the number of nodes.
    pub(crate) fn lacks_groups(&self) -> bool {
        self.values.join && self.origins.get("groups") == Some(&Origin::Default)
    }

    /// Looks for a running cluster. If a new node finds one, it takes its group count unless that
    /// is set, and joins unless it is a founder that starts late.
    pub(crate) fn find_cluster(&mut self) -> io::Result<()> {
        let found = engine::find_cluster(&self.with_all_addresses())?;
        self.values.join |= found.joins();
        // A sole founder has nobody to ask.
        let own = (self.nodes.len() == 1).then_some(self.groups as u32);
        let groups = found.key_groups().or(own).filter(|_| self.lacks_groups());
        groups.map_or(Ok(()), |it| self.set_groups(it))
    }

    /// Sets `groups` to the value that another node reports. The data directory stores it once the
    /// node is part of the cluster.
    pub(crate) fn learn_groups(&mut self) -> io::Result<()> {
        let config = self.with_all_addresses();
        if config.nodes.is_empty() && self.nodes.len() > 1 {
            return Err(io::Error::other("no other node's host name resolves"));
        }
        self.set_groups(engine::ask_key_groups(&config)?)
    }

    /// Returns the engine's configuration with one entry per address of each other node, so that
    /// all addresses of a name are tried.
    fn with_all_addresses(&self) -> EngineConfig {
        let others = self.nodes.iter().filter(|node| node.id != self.node);
        EngineConfig {
            nodes: others.flat_map(|node| NodeHosts::from(node.clone()).resolve()).collect(),
            ..self.engine()
        }
    }

    fn set_groups(&mut self, groups: u32) -> io::Result<()> {
        self.groups = groups as usize;
        self.origins.remove("groups");
        self.check().map_err(io::Error::other)
    }
}
