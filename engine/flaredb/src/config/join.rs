//! The initial group count of a node that joins a cluster.

use std::io;

use super::{Config, Origin};

impl Config {
    /// Whether the node joins a cluster and neither its settings nor its data directory give the
    /// group count. The default is then only a placeholder: it depends on the number of nodes.
    pub(crate) fn lacks_groups(&self) -> bool {
        self.join && self.origins.get("groups") == Some(&Origin::Default)
    }

    /// Sets `groups` to the value that another node reports. The data directory stores it when the
    /// node starts.
    pub(crate) fn learn_groups(&mut self) -> io::Result<()> {
        let (mut config, addresses) = (self.engine(), self.node_addresses());
        // One entry per address, so that all addresses of a name are tried.
        let others = addresses.iter().filter(|node| node.id != self.node);
        config.nodes = others.flat_map(super::addresses::peer_specs).collect();
        if config.nodes.is_empty() && addresses.len() > 1 {
            return Err(io::Error::other("no other node's host name resolves"));
        }
        let groups = engine::ask_key_groups(&config).or_else(|error| {
            let falls_back = self.values.tls_optional && config.tls.take().is_some();
            if falls_back { engine::ask_key_groups(&config) } else { Err(error) }
        })?;
        self.groups = groups as usize;
        self.origins.remove("groups");
        self.check().map_err(io::Error::other)
    }
}
