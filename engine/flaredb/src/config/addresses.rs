//! Converts between the `nodes` setting, which may hold host names, and types that hold only IP
//! addresses.

use engine::{NodeId, NodeSpec};
use server_common::address::{Address, NodeAddresses, UNRESOLVED};

use super::{Config, NodeEntry};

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
}

/// Resolves the entry of another node, and returns one spec per peer address.
pub(crate) fn peer_specs(node: &NodeAddresses) -> Vec<NodeSpec> {
    let peers = node.peer.resolve();
    let Some(first) = peers.first() else { return Vec::new() };
    let client_addr = node.client.or_host_of(&Address::Ip(*first)).resolve().first().copied();
    let spec = |peer_addr| NodeSpec { id: NodeId(node.id), peer_addr, client_addr };
    peers.into_iter().map(spec).collect()
}
