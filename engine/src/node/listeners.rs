//! The sockets that a node listens on.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use net::OpenPeerPort;

use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::api::protocol::ProtocolFactory;
use crate::host::listener::{ClientListener, Service};

/// The listening sockets. Shard 0 accepts on all of them, unless each shard has a client port.
pub(super) struct Listeners {
    peers: Option<TcpListener>,
    clients: VecDeque<ClientListener>,
    /// Those that the embedder has bound.
    extra: Vec<ClientListener>,
}

impl Listeners {
    /// Binds the peer port unless `peers` is given, and with a `protocol` the client ports. A
    /// single node without clients needs its peer port only to grow, so it also starts without.
    pub(super) fn bind(
        config: &EngineConfig,
        listen: Option<(SocketAddr, SocketAddr)>,
        protocol: Option<Arc<ProtocolFactory>>,
        extra: Vec<ClientListener>,
        mut peers: Option<TcpListener>,
    ) -> Result<Self, StartError> {
        let Some(own) = config.nodes.iter().find(|n| n.id == config.node) else {
            return Err(StartError::Config("the node ID must be listed among the cluster's nodes"));
        };
        let (peer_addr, client_addr) =
            listen.map_or((own.peer_addr, own.client_addr), |(peer, client)| (peer, Some(client)));
        let ports = if config.client_port_per_shard { config.shards as u16 } else { 1 };
        let mut clients = VecDeque::new();
        if let Some((first, protocol)) = client_addr.zip(protocol) {
            let service = Service { protocol, stays_on_shard: config.client_port_per_shard };
            for place in 0..ports {
                let port = first.port().checked_add(place);
                let port = port.ok_or(StartError::Config("a client port is above 65535"))?;
                let socket = net::bind_listener(SocketAddr::new(first.ip(), port))?;
                clients.push_back(ClientListener { socket, service: service.clone() });
            }
        }
        let alone = config.nodes.len() == 1 && clients.is_empty() && extra.is_empty();
        if peers.is_none() && !(alone && peer_addr.port() == 0) {
            let is_protected = config.cluster_secret.is_some() || config.tls.is_some();
            OpenPeerPort::check(peer_addr, is_protected || config.insecure_peers)?;
            match net::bind_listener(peer_addr) {
                Ok(listener) => peers = Some(listener),
                Err(error) if alone => tracing::warn!(
                    %error,
                    "failed to bind the peer port, so peers will refuse this node; free the port, \
                     correct the address, or configure port 0"
                ),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Self { peers, clients, extra })
    }

    /// Returns the address to which the peer port is bound, if there is one.
    pub(super) fn peer_addr(&self) -> Option<SocketAddr> {
        self.peers.as_ref()?.local_addr().ok()
    }

    /// Takes the peer and client listeners of the next shard.
    pub(super) fn of_next_shard(&mut self) -> (Option<TcpListener>, Vec<ClientListener>) {
        let clients = self.clients.pop_front().into_iter().chain(self.extra.drain(..));
        (self.peers.take(), clients.collect())
    }
}
