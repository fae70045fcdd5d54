//! Converts between the `nodes` setting, which may hold host names, and types that hold only IP
//! addresses.

use engine::{Addresses, EngineConfig, NodeHosts, StartError};
use server_common::address::{NodeAddresses, UNRESOLVED};

use super::{Config, NodeEntry};

/// The command version of the first nodes that dial configured addresses besides the stored one.
const FIRST_VERSION: u8 = 4;

impl NodeEntry {
    /// Returns an entry with placeholders for host names.
    pub(super) fn of(node: &NodeAddresses) -> Self {
        Self { id: node.id, peer: node.peer.literal(), client: node.client.literal() }
    }

    /// Replaces the placeholders with the host names in `named`.
    pub(super) fn with_names(&self, named: &[NodeAddresses]) -> NodeAddresses {
        NodeAddresses::with_names(self.id, self.peer, self.client, named)
    }

    pub(super) fn has_name(&self) -> bool {
        self.peer == UNRESOLVED || self.client == UNRESOLVED
    }
}

impl Config {
    /// Returns `nodes` with its host names.
    pub(crate) fn node_addresses(&self) -> Vec<NodeAddresses> {
        let named = self.values.nodes.as_deref().unwrap_or_default();
        self.nodes.iter().map(|node| node.with_names(named)).collect()
    }

    /// Replaces the names and wildcards in the nodes of `engine`, and logs what is unexpected.
    pub(crate) fn resolve_addresses(
        &self,
        engine: &mut EngineConfig,
    ) -> Result<Addresses, StartError> {
        let (nodes, given) = (self.node_addresses(), [self.listen_peer, self.listen_client]);
        let addresses = Addresses::resolve(engine, nodes.iter().cloned().map(Into::into), given)?
            .from_command_version(FIRST_VERSION);
        let own = addresses.advertised();
        let advertised = (own.peer_addr, own.client_addr.unwrap_or(own.peer_addr));
        for node in nodes.iter().filter(|node| node.id == self.node) {
            let warnings = node.warnings(given, addresses.listen(), advertised);
            warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        }
        Ok(match self.join_pattern() {
            Some(hosts) => {
                addresses.auto_join(move |id| hosts.addresses(id.0).map(NodeHosts::from))
            }
            None => addresses,
        })
    }
}
