//! The names under which clients reach the nodes. The node table holds only IP addresses, so each
//! node tells its peers its own names. Until it has, a peer uses those in its configuration.

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};

use engine::NodeId;
use server_common::address::Address;

use crate::config::Config;
use crate::sync::lock;

#[derive(Debug, Default)]
struct NodeNames {
    /// The host name of the cluster port.
    hostname: Option<String>,
    /// The setting `advertise_standalone`.
    standalone: Option<Address>,
}

/// The names of all nodes, including this one.
#[derive(Debug, Default)]
pub(crate) struct Names {
    advertises_hostnames: OnceLock<bool>,
    nodes: Mutex<BTreeMap<NodeId, NodeNames>>,
}

impl Names {
    /// Call it once, before the engine starts.
    pub(crate) fn configure(&self, config: &Config) {
        let values = config.values();
        let _ = self.advertises_hostnames.set(values.advertise_hostnames);
        for node in config.node_addresses() {
            let is_own = node.id == config.node;
            let hostname = node.client.or_host_of(&node.peer).name().map(str::to_owned);
            if is_own && values.advertise_hostnames && hostname.is_none() {
                tracing::warn!(
                    "`advertise_hostnames` is set, but this node's `client` in `nodes` has no host \
                     name, so its IP address is advertised"
                );
            }
            let standalone = values.advertise_standalone.clone().filter(|_| is_own);
            lock(&self.nodes).insert(NodeId(node.id), NodeNames { hostname, standalone });
        }
    }

    /// Returns the host name of a node, whether or not clients are sent to it.
    pub(crate) fn hostname(&self, node: NodeId) -> Option<String> {
        lock(&self.nodes).get(&node)?.hostname.clone()
    }

    /// Returns the host name that clients get instead of the node's IP address.
    pub(crate) fn advertised_hostname(&self, node: NodeId) -> Option<String> {
        if *self.advertises_hostnames.get()? { self.hostname(node) } else { None }
    }

    pub(super) fn advertised_standalone(&self, node: NodeId) -> Option<Address> {
        lock(&self.nodes).get(&node)?.standalone.clone()
    }

    /// Returns a node's host name, a space and its advertised standalone address. Either may be
    /// empty.
    pub(super) fn encode(&self, node: NodeId) -> String {
        let standalone = self.advertised_standalone(node).map(|address| address.to_string());
        format!("{} {}", self.hostname(node).unwrap_or_default(), standalone.unwrap_or_default())
    }

    /// Stores a peer's result of [`Names::encode`]. A later version may append words.
    pub(super) fn receive(&self, from: NodeId, text: &str) -> Option<()> {
        let mut words = text.split(' ');
        // Parsing keeps separators and line breaks out of replies.
        let host = format!("{}:0", words.next()?).parse::<Address>().ok();
        let hostname = host.as_ref().and_then(Address::name).map(str::to_owned);
        let standalone = words.next()?.parse().ok();
        lock(&self.nodes).insert(from, NodeNames { hostname, standalone });
        Some(())
    }
}
