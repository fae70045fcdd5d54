//! The addresses that a server binds, and those that it advertises in the member list.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use raft_core::NodeId;
use server_common::address::{Address, NodeAddresses, duplicate_name};

use crate::config::Config;
use crate::node::StartError;

const NODE_NOT_LISTED: &str = "set `node` or --node to one of the IDs listed in [[nodes]]";

pub(crate) struct Addresses {
    pub(crate) listen_peer: SocketAddr,
    pub(crate) listen_client: SocketAddr,
    /// This node's advertised addresses, which are never wildcards.
    pub(crate) own: NodeAddresses,
    /// The client address as an IP address.
    pub(crate) client: SocketAddr,
    others: Vec<NodeAddresses>,
}

impl Addresses {
    /// Resolves this node's own names, and refuses a peer port without protection. Blocks.
    pub(crate) fn resolve(config: &Config) -> Result<Self, StartError> {
        let mut own = config.own().cloned().ok_or(StartError::Config(NODE_NOT_LISTED))?;
        let mut others = config.nodes.clone();
        if duplicate_name(&others).is_some() {
            return Err(StartError::Config("[[nodes]] lists a host name and port twice"));
        }
        others.retain(|node| node.id != own.id);
        let given = [config.listen_peer, config.listen_client];
        let listen_peer = given[0].unwrap_or_else(|| own.peer.listen_addr());
        let listen_client = given[1].unwrap_or_else(|| own.client.listen_addr());
        config.check_peer_port(listen_peer)?;
        let listen = (listen_peer, listen_client);
        // Only a wildcard needs the route to a peer, and so the lookups.
        let routed = others.iter().filter(|_| own.peer.is_wildcard());
        let peers: Vec<_> = routed.flat_map(|node| node.peer.resolve()).collect();
        let (peer, client) = own.advertised(listen, &peers);
        for warning in own.warnings(given, listen, (peer, client)) {
            tracing::warn!("{warning}");
        }
        own.peer = own.peer.or_host_of(&Address::Ip(peer));
        own.client = own.client.or_host_of(&Address::Ip(client));
        Ok(Self { listen_peer, listen_client, own, client, others })
    }

    /// Returns the peer addresses that are host names.
    pub(crate) fn host_names(&self) -> BTreeMap<NodeId, String> {
        let nodes = self.others.iter().chain([&self.own]);
        let named = nodes.filter(|node| matches!(node.peer, Address::Name(..)));
        named.map(|node| (NodeId(node.id), node.peer.to_string())).collect()
    }

    /// Returns the peer URL of each configured node, to list it until it has registered.
    pub(crate) fn peer_urls(&self) -> impl Iterator<Item = (u64, String)> {
        let specific = self.others.iter().chain([&self.own]).filter(|n| !n.peer.is_wildcard());
        specific.map(|node| (node.id, format!("http://{}", node.peer)))
    }
}
