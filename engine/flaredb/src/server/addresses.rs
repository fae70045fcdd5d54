//! Keeps addresses current, on a thread of its own: resolves the host names of disconnected peers,
//! and publishes this node's addresses in the node table. See decision 0113, "Each node publishes
//! its own addresses".

use std::net::SocketAddr;
use std::time::Duration;

use engine::{AdminStep, Client, GroupId, NodeId, NodeRecord, NodeSpec, StartError};
use server_common::address::{Address, NodeAddresses};

use super::periodic::Periodic;
use crate::config::addresses::peer_specs;
use crate::config::{Config, JoinPattern};

const INTERVAL: Duration = Duration::from_secs(1);
/// Rounds between lookups of this node's own names.
const OWN_LOOKUP_ROUNDS: u64 = 5;
/// The time to wait for shard 0. The next round repeats a step that took longer.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// The command version of the first nodes that dial configured addresses besides the stored one.
const FIRST_VERSION: u8 = 4;
/// Steps on the node table ignore their group.
const TABLE_GROUP: GroupId = GroupId(0);

/// Another node whose addresses follow from the configuration.
struct Peer {
    configured: NodeAddresses,
    /// The result of the last successful lookup of its peer address.
    resolved: Vec<SocketAddr>,
}

/// The configured addresses of a node and its peers, and what they resolve to.
pub(super) struct Addresses {
    own: NodeAddresses,
    /// The peer and client addresses that are bound.
    listen: (SocketAddr, SocketAddr),
    advertised: NodeSpec,
    peers: Vec<Peer>,
    join_hosts: Option<JoinPattern>,
    /// Whether the node table was seen to hold `advertised` in a version that peers receive.
    published: bool,
    /// A joined node with a wildcard `peer` could only guess, so the operator's record stands.
    keeps_stored: bool,
}

impl Addresses {
    /// Resolves the configuration, and replaces the names and wildcards in `specs`.
    pub(super) fn resolve(config: &Config, specs: &mut [NodeSpec]) -> Result<Self, StartError> {
        let (own, others): (Vec<_>, Vec<_>) =
            config.node_addresses().into_iter().partition(|node| node.id == config.node);
        let unlisted = StartError::Config("the node ID must be listed among the cluster's nodes");
        let mut own = own.into_iter().next().ok_or(unlisted)?;
        let mut replace = |new: &NodeSpec| {
            specs.iter_mut().filter(|spec| spec.id == new.id).for_each(|spec| spec.clone_from(new));
        };
        let mut peers = Vec::new();
        for configured in others {
            let found = peer_specs(&configured);
            if found.is_empty() {
                let (peer, name) = (configured.id, &configured.peer);
                tracing::warn!(peer, "{name} does not resolve; retrying in the background");
            }
            let (id, peer_addr) = (NodeId(configured.id), configured.peer.literal());
            replace(found.first().unwrap_or(&NodeSpec { id, peer_addr, client_addr: None }));
            let resolved = found.iter().map(|spec| spec.peer_addr).collect();
            peers.push(Peer { configured, resolved });
        }
        let given = [config.listen_peer, config.listen_client];
        let listen = (bind(&mut own.peer, given[0]), bind(&mut own.client, given[1]));
        let (peer_addr, client_addr) = own.advertised(listen, &peer_addrs(&peers));
        for warning in own.warnings(given, listen, (peer_addr, client_addr)) {
            tracing::warn!("{warning}");
        }
        let advertised = NodeSpec { id: NodeId(own.id), peer_addr, client_addr: Some(client_addr) };
        replace(&advertised);
        let keeps_stored = config.join && own.peer.is_wildcard();
        let join_hosts = JoinPattern::of(config);
        Ok(Self { own, listen, advertised, peers, join_hosts, published: false, keeps_stored })
    }

    /// Returns the peer and client addresses to bind.
    pub(super) fn listen(&self) -> (SocketAddr, SocketAddr) {
        self.listen
    }

    /// Returns a function that resolves this node's peer address. It makes no guess for a name that
    /// does not resolve, because the name may be that of another host.
    pub(super) fn own_resolver(&self) -> impl Fn() -> Vec<SocketAddr> + Send + Sync + use<> {
        let (own, guess) = (self.own.peer.clone(), self.advertised.peer_addr);
        move || if own.is_wildcard() { vec![guess] } else { own.own_addrs() }
    }

    /// Passes the addresses to the engine, and starts the thread that updates them.
    pub(super) fn start(mut self, client: Client) -> std::io::Result<Periodic> {
        self.update_engine(&client);
        let mut round = 0;
        Periodic::start("addresses", INTERVAL, move || {
            round += 1;
            self.add_joined_peers(&client.view().nodes());
            for peer in &mut self.peers {
                let id = NodeId(peer.configured.id);
                if client.view().node_spec(id).is_some() && !client.view().is_connected(id) {
                    peer.resolve();
                }
            }
            // A failed lookup must not replace the address with a guess.
            let resolves = |own: &NodeAddresses| {
                !own.peer.resolve().is_empty() && !own.client.resolve().is_empty()
            };
            if round % OWN_LOOKUP_ROUNDS == 0 && !self.keeps_stored && resolves(&self.own) {
                let (peer, client) = self.own.advertised(self.listen, &peer_addrs(&self.peers));
                (self.advertised.peer_addr, self.advertised.client_addr) = (peer, Some(client));
            }
            self.update_engine(&client);
        })
    }

    /// Learns the host names of the members that `nodes` does not list.
    fn add_joined_peers(&mut self, members: &[NodeSpec]) {
        let Some(hosts) = &self.join_hosts else { return };
        for id in members.iter().map(|member| member.id.0) {
            if id != self.own.id && self.peers.iter().all(|peer| peer.configured.id != id) {
                let unresolved = |configured| Peer { configured, resolved: Vec::new() };
                self.peers.extend(hosts.addresses(id).map(unresolved));
            }
        }
    }

    fn update_engine(&mut self, client: &Client) {
        let (view, id) = (client.view(), self.advertised.id);
        let nodes = view.nodes();
        for node in nodes.iter().filter(|node| node.id != id) {
            let peer = self.peers.iter().find(|peer| peer.configured.id == node.id.0);
            view.set_peer_addrs(node.id, peer.map_or_else(Vec::new, |peer| peer.resolved.clone()));
        }
        let is_listed = nodes.contains(&self.advertised);
        // An older peer would dial only the published address, which may be wrong behind NAT. A
        // node without peers may have been removed, and must not outrun the record that says so.
        let peers = || nodes.iter().map(|node| node.id).filter(|peer| *peer != id);
        let is_old = |peer| view.command_version(peer).is_some_and(|v| v < FIRST_VERSION);
        let may_publish =
            nodes.len() == 1 || peers().any(|peer| view.is_connected(peer)) && !peers().any(is_old);
        if may_publish && (!is_listed || !self.published && nodes.len() > 1) {
            self.published = self.publish(client).is_some();
        }
    }

    /// Supersedes this node's record unless it is current or removed. Returns `None` on failure.
    fn publish(&mut self, client: &Client) -> Option<()> {
        let table = client.admin_step(TABLE_GROUP, AdminStep::nodes());
        let table = table.wait_timeout(STEP_TIMEOUT)?.ok()?;
        let known = table.into_iter().find(|record| record.spec.id == self.advertised.id)?;
        if known.version == 0 && self.keeps_stored {
            // The operator has yet to add this node.
            return None;
        }
        // Records of version 0 come from the configuration, and are not sent to peers.
        if known.removed || known.version > 0 && known.spec == self.advertised {
            return Some(());
        }
        if self.keeps_stored {
            self.advertised.clone_from(&known.spec);
            tracing::warn!(
                stored = ?known.spec,
                "`peer` is a wildcard, so this node keeps the addresses given to `node add`"
            );
            return Some(());
        }
        if known.spec != self.advertised {
            let (stored, current) = (known.spec, &self.advertised);
            tracing::warn!(?stored, ?current, "replacing the stored addresses of this node");
        }
        let version = known.version.checked_add(1)?;
        let record = NodeRecord { spec: self.advertised.clone(), version, removed: false };
        let stored = client.admin_step(TABLE_GROUP, AdminStep::set_node(record));
        stored.wait_timeout(STEP_TIMEOUT)?.ok()
    }
}

impl Peer {
    fn resolve(&mut self) {
        let found = self.configured.peer.resolve();
        // The order is kept while the set is the same, so that the dialer gets to each address.
        let is_same = found.len() == self.resolved.len()
            && found.iter().all(|addr| self.resolved.contains(addr));
        if !found.is_empty() && !is_same {
            tracing::info!(peer = self.configured.id, "{} is at {found:?}", self.configured.peer);
            self.resolved = found;
        }
    }
}

fn peer_addrs(peers: &[Peer]) -> Vec<SocketAddr> {
    peers.iter().flat_map(|peer| &peer.resolved).copied().collect()
}

/// Returns the address to bind. If that is one address of a name, it replaces the name: the node
/// cannot be reached at any other until it restarts.
fn bind(address: &mut Address, given: Option<SocketAddr>) -> SocketAddr {
    let listen = given.unwrap_or_else(|| address.listen_addr());
    if given.is_none() && !listen.ip().is_unspecified() {
        *address = Address::Ip(listen);
    }
    listen
}
