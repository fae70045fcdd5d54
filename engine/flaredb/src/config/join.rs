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
        let groups = engine::ask_key_groups(&self.engine())?;
        self.groups = groups as usize;
        self.origins.remove("groups");
        self.check().map_err(io::Error::other)
    }
}
