//! The sockets that a node listens on.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpListener};

use crate::api::config::EngineConfig;
use crate::api::error::StartError;

/// What the shards listen on: the first for peers, it or all of them for clients.
pub(super) struct Listeners {
    peers: Option<TcpListener>,
    clients: VecDeque<TcpListener>,
}

impl Listeners {
    /// Binds them, those for clients if the node serves any. A node that is alone and serves nobody
    /// listens for no peers.
    pub(super) fn bind(config: &EngineConfig, serve: bool) -> Result<Self, StartError> {
        let Some(own) = config.nodes.iter().find(|n| n.id == config.node) else {
            return Err(StartError::Config("the node's own id must be among the nodes"));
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

    /// What the next shard listens on, for peers and for clients.
    pub(super) fn of_next_shard(&mut self) -> (Option<TcpListener>, Option<TcpListener>) {
        (self.peers.take(), self.clients.pop_front())
    }
}
