//! Rejects listen addresses that conflict.

use std::net::SocketAddr;

use server_common::address::duplicate_name;
use server_common::ports::conflict;

use super::values::invalid;
use super::{Config, ConfigError};

impl Config {
    /// Checks the ports of this node against each other, and peer addresses against those of the
    /// other nodes. Each node has `client_ports` consecutive client ports.
    pub(super) fn check_ports(&self, client_ports: usize) -> Result<(), ConfigError> {
        let clients = |first: SocketAddr| {
            let ports = (first.port()..=u16::MAX).take(client_ports);
            ports
                .filter(move |_| first.port() != 0)
                .map(move |port| SocketAddr::new(first.ip(), port))
        };
        if let (Some(address), None) = (&self.values.advertise_standalone, self.standalone) {
            let why = "this node has no standalone port; set `standalone` too";
            return Err(invalid("advertise_standalone", address, why));
        }
        if let Some(name) = duplicate_name(&self.node_addresses()) {
            return Err(invalid("nodes", name, "this address is listed twice; use another port"));
        }
        for node in &self.nodes {
            if clients(node.client).any(|client| conflict(client, node.peer)) {
                let why = "the peer port is also a client port of that node; choose another port";
                return Err(invalid("nodes", node.peer, why));
            }
            let mut others = self.nodes.iter().filter(|other| other.id != node.id);
            let is_specific = node.peer.port() != 0 && !node.peer.ip().is_unspecified();
            if is_specific && others.any(|other| [other.peer, other.client].contains(&node.peer)) {
                let why = "two nodes use this address; give each node its own";
                return Err(invalid("nodes", node.peer, why));
            }
        }
        let Some(own) = self.nodes.iter().find(|node| node.id == self.node) else { return Ok(()) };
        let (peer, client) =
            (self.listen_peer.unwrap_or(own.peer), self.listen_client.unwrap_or(own.client));
        if clients(client).any(|client| conflict(client, peer)) {
            let key = if self.listen_peer.is_some() { "listen_peer" } else { "listen_client" };
            return Err(invalid(key, peer, "the peer port is also a client port; choose another"));
        }
        for (key, addr) in [("http", self.http), ("standalone", self.standalone)] {
            let Some(addr) = addr else { continue };
            let why = if clients(client).any(|client| conflict(client, addr)) {
                "this is a client port of the node; choose another port"
            } else if conflict(peer, addr) {
                "this is the peer port of the node; choose another port"
            } else if key != "http" && self.http.is_some_and(|http| conflict(http, addr)) {
                "this is the HTTP port of the node; choose another port"
            } else {
                continue;
            };
            return Err(invalid(key, addr, why));
        }
        Ok(())
    }
}
