//! Rejects listen addresses that conflict.

use std::net::SocketAddr;

use server_common::address::{Address, NodeAddresses, duplicate_name};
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
        self.check_needed_ports()?;
        if let Some(name) = duplicate_name(&self.nodes) {
            return Err(invalid("nodes", name, "this address is listed twice; use another port"));
        }
        // A host name has port 0 here, which conflicts with nothing.
        let literals = |node: &NodeAddresses| [node.peer.literal(), node.client.literal()];
        for node in &self.nodes {
            let [peer, client] = literals(node);
            if clients(client).any(|client| conflict(client, peer)) {
                let why = "the peer port is also a client port of that node; choose another port";
                return Err(invalid("nodes", peer, why));
            }
            let mut others = self.nodes.iter().filter(|other| other.id != node.id);
            let is_specific = peer.port() != 0 && !peer.ip().is_unspecified();
            if is_specific && others.any(|other| literals(other).contains(&peer)) {
                let why = "two nodes use this address; give each node its own";
                return Err(invalid("nodes", peer, why));
            }
        }
        let Some(own) = self.nodes.iter().find(|node| node.id == self.node) else { return Ok(()) };
        let peer = self.values.listen_peer.unwrap_or(own.peer.literal());
        let client = self.values.listen_client.unwrap_or(own.client.literal());
        if clients(client).any(|client| conflict(client, peer)) {
            let key =
                if self.values.listen_peer.is_some() { "listen_peer" } else { "listen_client" };
            return Err(invalid(key, peer, "the peer port is also a client port; choose another"));
        }
        let replica = self.values.sentinel_replica;
        let mut taken = vec![(peer, "this is the peer port of the node; choose another port")];
        for (key, addr, why_taken) in [
            ("http", self.values.http, "this is the HTTP port of the node; choose another port"),
            (
                "standalone",
                self.values.standalone,
                "this is the standalone port; choose another port",
            ),
            ("sentinel", self.values.sentinel, "this is the Sentinel port; choose another port"),
            ("sentinel_replica", replica, "this is the replica port; choose another port"),
        ] {
            let Some(addr) = addr else { continue };
            if clients(client).any(|client| conflict(client, addr)) {
                let why = "this is a client port of the node; choose another port";
                return Err(invalid(key, addr, why));
            } else if let Some((_, why)) = taken.iter().find(|(other, _)| conflict(*other, addr)) {
                return Err(invalid(key, addr, why));
            }
            taken.push((addr, why_taken));
        }
        Ok(())
    }

    /// Rejects a setting that concerns a port which the node lacks.
    fn check_needed_ports(&self) -> Result<(), ConfigError> {
        let values = &self.values;
        let standalone =
            (values.standalone, "this node has no standalone port; set `standalone` too");
        let sentinel = (values.sentinel, "this node has no Sentinel port; set `sentinel` too");
        let replica =
            (values.sentinel_replica, "this node has no replica port; set `sentinel_replica` too");
        for (key, address, (needed_port, why)) in [
            ("advertise_standalone", values.advertise_standalone.clone(), standalone),
            ("sentinel", values.sentinel.map(Address::Ip), standalone),
            ("sentinel_replica", values.sentinel_replica.map(Address::Ip), standalone),
            ("advertise_sentinel", values.advertise_sentinel.clone(), sentinel),
            ("advertise_replica", values.advertise_replica.clone(), replica),
        ] {
            if let (Some(address), None) = (address, needed_port) {
                return Err(invalid(key, address, why));
            }
        }
        Ok(())
    }
}
