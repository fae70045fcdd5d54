//! Keeps addresses current, on a thread of its own: resolves the host names of disconnected peers,
//! and publishes this node's addresses in the node table. See decision 0113, "Each node publishes
//! its own addresses".

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use flaredb_settings::address::{Address, NodeAddresses};
use raft_core::{GroupId, NodeId};

use super::builder::EngineBuilder;
use super::client::Client;
use crate::api::admin_step::AdminStep;
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::api::nodes::NodeRecord;
use crate::api::view::NodeSpec;

const INTERVAL: Duration = Duration::from_secs(1);
/// Rounds between lookups of this node's own names.
const OWN_LOOKUP_ROUNDS: u64 = 5;
/// The time to wait for shard 0. The next round repeats a step that took longer.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// Steps on the node table ignore their group.
const TABLE_GROUP: GroupId = GroupId(0);

type Locate = dyn Fn(NodeId) -> Option<NodeHosts> + Send + Sync;

/// The addresses of a node as they are configured: IP addresses or host names, with ports.
#[derive(Clone, Debug)]
pub struct NodeHosts {
    id: NodeId,
    peer: Address,
    client: Option<Address>,
}

impl NodeHosts {
    /// Takes the addresses for peers and, if the node has one, for clients.
    #[must_use]
    pub fn new(id: NodeId, peer: Address, client: Option<Address>) -> Self {
        Self { id, peer, client }
    }

    /// Resolves the addresses of another node, and returns one spec per peer address. Blocks.
    #[must_use]
    pub fn resolve(&self) -> Vec<NodeSpec> {
        let peers = self.peer.resolve();
        let Some(first) = peers.first() else { return Vec::new() };
        let client = self.client.as_ref().map(|client| client.or_host_of(&Address::Ip(*first)));
        let client_addr = client.and_then(|client| client.resolve().first().copied());
        let spec = |peer_addr| NodeSpec { id: self.id, peer_addr, client_addr };
        peers.into_iter().map(spec).collect()
    }

    /// Returns the addresses to advertise for the local node, which listens on `listen`.
    fn advertised(&self, listen: (SocketAddr, SocketAddr), peers: &[Peer]) -> NodeSpec {
        let (peer, client) = (self.peer.clone(), self.client.as_ref().unwrap_or(&self.peer));
        let both = NodeAddresses { id: self.id.0, peer, client: client.clone() };
        let peers = Vec::from_iter(peers.iter().flat_map(|peer| &peer.resolved).copied());
        let (peer_addr, client_addr) = both.advertised(listen, &peers);
        NodeSpec { id: self.id, peer_addr, client_addr: self.client.as_ref().map(|_| client_addr) }
    }

    fn resolves(&self) -> bool {
        [&self.peer].into_iter().chain(&self.client).all(|address| !address.resolve().is_empty())
    }
}

impl From<NodeAddresses> for NodeHosts {
    fn from(NodeAddresses { id, peer, client }: NodeAddresses) -> Self {
        Self::new(NodeId(id), peer, Some(client))
    }
}

/// Another node whose addresses follow from the configuration.
struct Peer {
    configured: NodeHosts,
    /// The result of the last successful lookup of its peer address.
    resolved: Vec<SocketAddr>,
}

/// Lets nodes be known by host names, and return at other IP addresses, also all at once.
///
/// The node looks up the names of disconnected peers every second, and tells the cluster its own
/// current addresses. Those replace the ones that were stored, or given to `add_node`.
///
/// ```no_run
/// use engine::{Addresses, Engine, EngineBuilder, EngineConfig, NodeHosts, NodeId};
///
/// fn by_name(mut config: EngineConfig) -> Result<EngineBuilder, Box<dyn std::error::Error>> {
///     let mut nodes = Vec::new();
///     for id in 1..=3 {
///         nodes.push(NodeHosts::new(NodeId(id), format!("db-{id}.example:7100").parse()?, None));
///     }
///     let addresses = Addresses::resolve(&mut config, nodes, [None, None])?;
///     Ok(Engine::builder(config).addresses(addresses))
/// }
/// ```
pub struct Addresses {
    own: NodeHosts,
    /// The peer and client addresses that are bound.
    listen: (SocketAddr, SocketAddr),
    advertised: NodeSpec,
    peers: Vec<Peer>,
    locate: Option<Arc<Locate>>,
    /// Whether the node table was seen to hold `advertised` in a version that peers receive.
    published: bool,
    /// A joined node with a wildcard `peer` could only guess, so the operator's record stands.
    keeps_stored: bool,
}

impl Addresses {
    /// Resolves `nodes`, and replaces [`EngineConfig::nodes`] with the result. Blocks. `listen` has
    /// the peer and client addresses to bind, if they are not this node's own.
    ///
    /// # Errors
    /// [`StartError::Config`] if `nodes` lacks this node. A name that does not resolve is retried.
    pub fn resolve(
        config: &mut EngineConfig,
        nodes: impl IntoIterator<Item = NodeHosts>,
        listen: [Option<SocketAddr>; 2],
    ) -> Result<Self, StartError> {
        let (mut own, mut peers, mut specs) = (None, Vec::new(), Vec::new());
        for configured in nodes {
            let (id, name) = (configured.id, &configured.peer);
            let unresolved = NodeSpec { id, peer_addr: name.literal(), client_addr: None };
            if id == config.node {
                own = Some((configured, specs.len()));
                specs.push(unresolved);
                continue;
            }
            let found = configured.resolve();
            if found.is_empty() {
                tracing::warn!(peer = id.0, "{name} does not resolve; retrying in the background");
            }
            specs.push(found.first().cloned().unwrap_or(unresolved));
            let resolved = found.iter().map(|spec| spec.peer_addr).collect();
            peers.push(Peer { configured, resolved });
        }
        let unlisted = StartError::Config("the node ID must be listed among the cluster's nodes");
        let (mut own, own_index) = own.ok_or(unlisted)?;
        let listen_peer = bind(&mut own.peer, listen[0]);
        let listen_client = own.client.as_mut().map(|client| bind(client, listen[1]));
        // Without a protocol, the engine binds no client address.
        let listen = (listen_peer, listen_client.unwrap_or(listen_peer));
        let advertised = own.advertised(listen, &peers);
        specs[own_index] = advertised.clone();
        config.nodes = specs;
        Ok(Self {
            keeps_stored: config.join && own.peer.is_wildcard(),
            own,
            listen,
            advertised,
            peers,
            locate: None,
            published: false,
        })
    }

    /// Like [`EngineBuilder::auto_join`], with names that are looked up again when a node moves.
    #[must_use]
    pub fn auto_join<F>(self, locate: F) -> Self
    where
        F: Fn(NodeId) -> Option<NodeHosts> + Send + Sync + 'static,
    {
        Self { locate: Some(Arc::new(locate)), ..self }
    }

    /// Returns the peer and client addresses to bind. Without a client address, both are equal.
    #[must_use]
    pub fn listen(&self) -> (SocketAddr, SocketAddr) {
        self.listen
    }

    /// Returns the addresses that the node advertises at its start. They are never wildcards.
    #[must_use]
    pub fn advertised(&self) -> &NodeSpec {
        &self.advertised
    }

    /// Sets how the node binds its addresses, and finds itself and the nodes that join.
    pub(super) fn configure(&self, builder: EngineBuilder) -> EngineBuilder {
        let (own, guess) = (self.own.peer.clone(), self.advertised.peer_addr);
        // It makes no guess for a name that does not resolve, which may be that of another host.
        let own_addrs = move || if own.is_wildcard() { vec![guess] } else { own.own_addrs() };
        let builder = builder.listen_on(self.listen.0, self.listen.1).own_peer_addrs(own_addrs);
        match self.locate.clone() {
            Some(locate) => builder.auto_join(move |id| locate(id)?.resolve().into_iter().next()),
            None => builder,
        }
    }

    /// Passes the addresses to the engine, and starts the thread that updates them.
    pub(super) fn start(mut self, client: Client) -> std::io::Result<AddressThread> {
        self.update_engine(&client);
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            let is_due = |_: &u64| stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout);
            for round in (1..).take_while(is_due) {
                self.look_up(&client, round);
                self.update_engine(&client);
            }
        };
        let thread = thread::Builder::new().name("addresses".into()).spawn(run)?;
        Ok(AddressThread { stop, thread })
    }

    fn look_up(&mut self, client: &Client, round: u64) {
        self.add_joined_peers(&client.view().nodes());
        for peer in &mut self.peers {
            let id = peer.configured.id;
            if client.view().node_spec(id).is_some() && !client.view().is_connected(id) {
                peer.resolve();
            }
        }
        // A failed lookup must not replace the address with a guess.
        if round.is_multiple_of(OWN_LOOKUP_ROUNDS) && !self.keeps_stored && self.own.resolves() {
            self.advertised = self.own.advertised(self.listen, &self.peers);
        }
    }

    /// Learns the host names of the members that `nodes` does not list.
    fn add_joined_peers(&mut self, members: &[NodeSpec]) {
        let Some(locate) = &self.locate else { return };
        for id in members.iter().map(|member| member.id) {
            if id != self.own.id && self.peers.iter().all(|peer| peer.configured.id != id) {
                let unresolved = |configured| Peer { configured, resolved: Vec::new() };
                self.peers.extend(locate(id).map(unresolved));
            }
        }
    }

    fn update_engine(&mut self, client: &Client) {
        let (view, id) = (client.view(), self.advertised.id);
        let nodes = view.nodes();
        for node in nodes.iter().filter(|node| node.id != id) {
            let peer = self.peers.iter().find(|peer| peer.configured.id == node.id);
            view.set_peer_addrs(node.id, peer.map_or_else(Vec::new, |peer| peer.resolved.clone()));
        }
        let is_listed = nodes.contains(&self.advertised);
        // A node without peers may have been removed, and must not outrun the record that says so.
        let mut peers = nodes.iter().map(|node| node.id).filter(|peer| *peer != id);
        let may_publish = nodes.len() == 1 || peers.any(|peer| view.is_connected(peer));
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
        let adds_client =
            known.spec.client_addr.is_none() && known.spec.peer_addr == self.advertised.peer_addr;
        if known.spec != self.advertised && !adds_client {
            let (stored, current) = (known.spec, &self.advertised);
            tracing::warn!(?stored, ?current, "replacing the stored addresses of this node");
        }
        let version = known.version.checked_add(1)?;
        let record = NodeRecord { spec: self.advertised.clone(), version, removed: false };
        let stored = client.admin_step(TABLE_GROUP, AdminStep::set_node(record));
        stored.wait_timeout(STEP_TIMEOUT)?.ok()
    }
}

impl std::fmt::Debug for Addresses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Addresses").field("advertised", &self.advertised).finish_non_exhaustive()
    }
}

/// The thread that updates the addresses.
pub(super) struct AddressThread {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl AddressThread {
    pub(super) fn stop(self) {
        drop(self.stop);
        // A panic has already been reported on standard error.
        let _ = self.thread.join();
    }
}

impl Peer {
    fn resolve(&mut self) {
        let found = self.configured.peer.resolve();
        // The order is kept while the set is the same, so that the dialer gets to each address.
        let is_same = found.len() == self.resolved.len()
            && found.iter().all(|addr| self.resolved.contains(addr));
        if !found.is_empty() && !is_same {
            tracing::info!(peer = self.configured.id.0, "{} is at {found:?}", self.configured.peer);
            self.resolved = found;
        }
    }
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
