//! The names under which clients reach the nodes. The node table holds only IP addresses, so each
//! node tells its peers its own names. Until it has, a peer uses those in its configuration.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, OnceLock};

use engine::NodeId;
use server_common::address::Address;

use super::Port;
use crate::config::Config;
use crate::sync::lock;

/// The ports whose listen addresses travel with the names. That of the standalone port has a
/// message of its own.
const SENTINEL_PORTS: [Port; 2] = [Port::Replica, Port::Sentinel];

#[derive(Debug, Default)]
struct NodeNames {
    /// The host name of the cluster port.
    hostname: Option<String>,
    /// The settings such as `advertise_standalone`.
    advertised: BTreeMap<Port, Address>,
    /// The listen addresses of those [`SENTINEL_PORTS`] that the node has.
    bound: BTreeMap<Port, SocketAddr>,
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
        let values = &config.values;
        let _ = self.advertises_hostnames.set(values.advertise_hostnames);
        for node in &config.nodes {
            let is_own = node.id == config.node;
            let hostname = node.client.or_host_of(&node.peer).name().map(str::to_owned);
            if is_own && values.advertise_hostnames && hostname.is_none() {
                tracing::warn!(
                    "`advertise_hostnames` is set, but this node's `client` in `nodes` has no host \
                     name, so its IP address is advertised"
                );
            }
            let advertised = [
                (Port::Standalone, &values.advertise_standalone),
                (Port::Replica, &values.advertise_replica),
                (Port::Sentinel, &values.advertise_sentinel),
            ];
            let advertised = advertised.into_iter().filter(|_| is_own);
            let advertised =
                advertised.filter_map(|(port, it)| Some((port, it.clone()?))).collect();
            let names = NodeNames { hostname, advertised, bound: BTreeMap::new() };
            lock(&self.nodes).insert(NodeId(node.id), names);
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

    pub(super) fn advertised(&self, node: NodeId, port: Port) -> Option<Address> {
        lock(&self.nodes).get(&node)?.advertised.get(&port).cloned()
    }

    pub(super) fn set_bound(&self, own: NodeId, port: Port, addr: SocketAddr) {
        lock(&self.nodes).entry(own).or_default().bound.insert(port, addr);
    }

    pub(super) fn bound(&self, node: NodeId, port: Port) -> Option<SocketAddr> {
        lock(&self.nodes).get(&node)?.bound.get(&port).copied()
    }

    /// Returns words that are separated by spaces: a node's host name, its advertised standalone
    /// address, and `SETTING=BOUND/ADVERTISED` for each further port. Absent values are empty.
    pub(super) fn encode(&self, node: NodeId) -> String {
        let advertised =
            |port| self.advertised(node, port).map(|it| it.to_string()).unwrap_or_default();
        let mut words = vec![self.hostname(node).unwrap_or_default(), advertised(Port::Standalone)];
        for port in SENTINEL_PORTS {
            if let Some(bound) = self.bound(node, port) {
                words.push(format!("{}={bound}/{}", port.setting(), advertised(port)));
            }
        }
        words.join(" ")
    }

    /// Stores a peer's result of [`Names::encode`]. A later version may append words.
    pub(super) fn receive(&self, from: NodeId, text: &str) -> Option<()> {
        let mut words = text.split(' ');
        // Parsing keeps separators and line breaks out of replies.
        let host = format!("{}:0", words.next()?).parse::<Address>().ok();
        let hostname = host.as_ref().and_then(Address::name).map(str::to_owned);
        let mut names = NodeNames { hostname, ..NodeNames::default() };
        names.advertised.extend(words.next()?.parse().ok().map(|it| (Port::Standalone, it)));
        for (port, bound, advertised) in words.filter_map(parse_port) {
            names.bound.insert(port, bound);
            names.advertised.extend(advertised.map(|it| (port, it)));
        }
        lock(&self.nodes).insert(from, names);
        Some(())
    }
}

fn parse_port(word: &str) -> Option<(Port, SocketAddr, Option<Address>)> {
    let (setting, addresses) = word.split_once('=')?;
    let (bound, advertised) = addresses.split_once('/')?;
    let port = SENTINEL_PORTS.into_iter().find(|port| port.setting() == setting)?;
    Some((port, bound.parse().ok()?, advertised.parse().ok()))
}
