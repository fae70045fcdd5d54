//! The sockets that a node listens on.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpListener};

use crate::api::config::EngineConfig;
use crate::api::error::StartError;

/// The listening sockets. Shard 0 accepts peers; shard 0 or every shard accepts clients.
pub(super) struct Listeners {
    peers: Option<TcpListener>,
    clients: VecDeque<TcpListener>,
}

impl Listeners {
    /// Binds the peer port and, with `serve`, the client ports. A single node without clients binds
    /// nothing.
    pub(super) fn bind(config: &EngineConfig, serve: bool) -> Result<Self, StartError> {
        let Some(own) = config.nodes.iter().find(|n| n.id == config.node) else {
            return Err(StartError::Config("the node ID must be listed among the cluster's nodes"));
        };
        let ports = if config.client_port_per_shard { config.shards as u16 } else { 1 };
        let mut clients = VecDeque::new();
        if let Some(first) = own.client_addr.filter(|_| serve) {
            for place in 0..ports {
                let port = first.port().checked_add(place);
                let port = port.ok_or(StartError::Config("a client port is above 65535"))?;
                clients.push_back(net::bind_listener(SocketAddr::new(first.ip(), port))?);
            }
        }
        let alone = config.nodes.len() == 1 && clients.is_empty();
        let peers = if alone { None } else { Some(net::bind_listener(own.peer_addr)?) };
        Ok(Self { peers, clients })
    }

    /// Takes the peer and client listeners of the next shard.
    pub(super) fn of_next_shard(&mut self) -> (Option<TcpListener>, Option<TcpListener>) {
        (self.peers.take(), self.clients.pop_front())
    }
}
