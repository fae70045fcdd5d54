//! What a node learns from the others for operators and Sentinel clients: their names and
//! addresses, their choice of a master, and on request their `/v1/state` documents.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::mpsc::{self, Sender, SyncSender};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use engine::{Impairment, NodeId, NodeView};
use server_common::address::Address;

use super::loading::Loading;
use super::names::Names;
use super::sentinel::{Election, Report};
use super::topology::Health;
use super::{Port, Server};
use crate::slots::SLOTS;
use crate::sync::lock;

/// The first byte of these node messages. The second is one of the kinds below.
pub(super) const TAG: u8 = 9;
/// Continues with the sender's standalone address as text, or nothing if it has none.
const ADDRESS: u8 = 0;
/// Continues with an ID.
const STATE_REQUEST: u8 = 1;
/// Continues with that ID and the document.
const STATE: u8 = 2;
/// Continues with the sender's names; see [`Names::encode`].
const NAMES: u8 = 3;
/// Continues with the sender's [`Report`].
const ELECTION: u8 = 4;

/// The node that asks for this node's state, and the ID of its request.
pub(crate) type StateRequest = (NodeId, [u8; 8]);
type StateReply = (NodeId, Vec<u8>);

#[derive(Debug, Default)]
pub(super) struct Peers {
    sentinel_name: OnceLock<String>,
    names: Names,
    own_standalone: OnceLock<SocketAddr>,
    election: Mutex<Election>,
    /// Has each node that understands these messages.
    standalone: Mutex<BTreeMap<NodeId, Option<SocketAddr>>>,
    responder: Mutex<Option<SyncSender<StateRequest>>>,
    /// The last ID, and where the replies to each request go.
    requests: Mutex<(u64, BTreeMap<u64, Sender<StateReply>>)>,
}

impl Server {
    /// Returns the number of voters that a group should have, as far as there are nodes.
    pub(crate) fn wanted_voters(&self) -> usize {
        self.exchange().replicas.get().copied().unwrap_or(self.settings().replicas)
    }

    pub(crate) fn set_sentinel_name(&self, name: String) {
        let _ = self.peers.sentinel_name.set(name);
    }

    pub(crate) fn sentinel_name(&self) -> &str {
        self.peers.sentinel_name.get().map_or("mymaster", String::as_str)
    }

    pub(crate) fn names(&self) -> &Names {
        &self.peers.names
    }

    /// Stores the address of one of this node's ports once it is bound.
    pub(crate) fn set_listen_addr(&self, own: NodeId, port: Port, addr: SocketAddr) {
        match port {
            Port::Standalone => _ = self.peers.own_standalone.set(addr),
            _ => self.names().set_bound(own, port, addr),
        }
    }

    pub(crate) fn standalone_addr(&self) -> Option<SocketAddr> {
        self.peers.own_standalone.get().copied()
    }

    /// Returns the address of one of this node's ports.
    pub(crate) fn listen_addr(&self, view: &NodeView, port: Port) -> Option<SocketAddr> {
        self.bound_addr(view, view.node(), port)
    }

    fn bound_addr(&self, view: &NodeView, node: NodeId, port: Port) -> Option<SocketAddr> {
        match port {
            Port::Cluster => view.node_spec(node)?.client_addr,
            Port::Standalone if node == view.node() => self.standalone_addr(),
            Port::Standalone => *lock(&self.peers.standalone).get(&node)?,
            Port::Replica | Port::Sentinel => self.names().bound(node, port),
        }
    }

    /// Returns the address of a node's port, for a client that has reached this node at `reached`.
    /// A wildcard stands for the host that cluster clients get.
    pub(super) fn advertised_addr(
        &self,
        view: &NodeView,
        node: NodeId,
        port: Port,
        reached: Option<IpAddr>,
    ) -> Option<Address> {
        let mut addr = self.bound_addr(view, node, port)?;
        if let Some(advertised) = self.names().advertised(node, port) {
            return Some(advertised);
        }
        let client_ip = view.node_spec(node).and_then(|spec| Some(spec.client_addr?.ip()));
        let shares_host = addr.ip().is_unspecified() || Some(addr.ip()) == client_ip;
        if let Some(name) = self.names().advertised_hostname(node).filter(|_| shares_host) {
            return Some(Address::Name(name, addr.port()));
        }
        if addr.ip().is_unspecified() {
            // A node that advertises loopback is on this machine, and may be reached from others.
            let ip = client_ip?;
            addr.set_ip(reached.filter(|_| ip.is_loopback()).unwrap_or(ip));
        }
        Some(Address::Ip(addr))
    }

    /// Call it whenever a peer has connected.
    pub(crate) fn announce_addresses(&self, own: NodeId) {
        // The names go first, so that no peer hands out the address that they replace.
        let names = self.names().encode(own);
        self.messenger().broadcast(&[&[TAG, NAMES], names.as_bytes()].concat().into());
        let addr = self.standalone_addr().map(|addr| addr.to_string()).unwrap_or_default();
        self.messenger().broadcast(&[&[TAG, ADDRESS], addr.as_bytes()].concat().into());
        self.election().repeat_report();
    }

    pub(super) fn election(&self) -> MutexGuard<'_, Election> {
        lock(&self.peers.election)
    }

    pub(super) fn announce_report(&self, report: Report) {
        self.messenger().broadcast(&[&[TAG, ELECTION][..], &report.encode()].concat().into());
    }

    /// Returns why new clients should go to another node. A group without a quorum is no reason,
    /// because no other node could serve it either.
    pub(crate) fn reason_not_to_serve(&self, view: &NodeView) -> Option<String> {
        let nodes = view.nodes();
        let connected = nodes.iter().filter(|node| view.is_connected(node.id)).count();
        if Loading::of(view).is_some() {
            Some("this node is replaying its WAL".to_owned())
        } else if !self.users().is_confirmed() {
            Some("this node has not confirmed the cluster's users".to_owned())
        } else if let Some(cause) = serious_impairment(view, view.node()) {
            Some(format!("this node is impaired: {cause}"))
        } else {
            let is_cut_off = 2 * connected <= nodes.len()
                && Health::of(view, self.slot_table()).reachable < SLOTS / 2;
            is_cut_off.then(|| format!("this node reaches {connected} of {} nodes", nodes.len()))
        }
    }

    /// Sets the queue of the peers' requests. Each needs a call of [`Server::send_state`].
    pub(crate) fn set_state_responder(&self, responder: Option<SyncSender<StateRequest>>) {
        *lock(&self.peers.responder) = responder;
    }

    pub(crate) fn send_state(&self, (to, id): StateRequest, document: &[u8]) {
        self.send_to_node(to, [&[TAG, STATE][..], &id, document].concat());
    }

    /// Returns the documents of the peers that reply within `timeout`. Blocks.
    pub(crate) fn collect_states(&self, timeout: Duration) -> BTreeMap<NodeId, Vec<u8>> {
        let ((sender, replies), deadline) = (mpsc::channel(), Instant::now() + timeout);
        let id = {
            let (last_id, pending) = &mut *lock(&self.peers.requests);
            *last_id += 1;
            pending.insert(*last_id, sender);
            *last_id
        };
        let request = [&[TAG, STATE_REQUEST][..], &id.to_le_bytes()].concat();
        let nodes = Vec::from_iter(lock(&self.peers.standalone).keys().copied());
        let asked = nodes.into_iter().filter(|node| self.send_to_node(*node, request.clone()));
        let next =
            |_| replies.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
        let documents = (0..asked.count()).map_while(next).collect();
        lock(&self.peers.requests).1.remove(&id);
        documents
    }

    pub(super) fn receive_from_peer(&self, from: NodeId, message: &[u8]) -> Option<()> {
        match message.split_first()? {
            (&ADDRESS, text) => {
                lock(&self.peers.standalone)
                    .insert(from, std::str::from_utf8(text).ok()?.parse().ok());
                Some(())
            }
            (&NAMES, text) => self.names().receive(from, std::str::from_utf8(text).ok()?),
            (&ELECTION, bytes) => Report::decode(bytes).map(|it| self.election().receive(from, it)),
            (&STATE_REQUEST, id) => {
                lock(&self.peers.responder).as_ref()?.try_send((from, *id.first_chunk()?)).ok()
            }
            (&STATE, rest) => {
                let (id, document) = rest.split_first_chunk()?;
                let (_, pending) = &*lock(&self.peers.requests);
                pending.get(&u64::from_le_bytes(*id))?.send((from, document.to_vec())).ok()
            }
            _ => None,
        }
    }
}

/// Returns the impairment for which clients should avoid a node, provided that another has none.
pub(super) fn serious_impairment(view: &NodeView, node: NodeId) -> Option<Impairment> {
    let conditions = view.conditions();
    let cause = conditions.iter().find(|it| it.node == node)?.impairment?;
    let is_serious = matches!(cause, Impairment::PacketLoss | Impairment::StalledDisk);
    (is_serious && conditions.iter().any(|other| other.impairment.is_none())).then_some(cause)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::Settings;

    #[test]
    fn the_bytes_of_the_names_do_not_change() {
        let (server, peer) = (Server::new(Settings::for_tests()), NodeId(2));
        for (message, hostname) in [
            (&b"\x09\x03db-2.test public.test:16379"[..], Some("db-2.test")),
            (&b"\x09\x03 [::1]:6379"[..], None),
            (&b"\x09\x03  sentinel_replica=[::1]:1/ sentinel=0.0.0.0:2/public.test:3"[..], None),
            (&b"\x09\x03 "[..], None),
        ] {
            server.messenger().connect(peer);
            server.receive_from_node(peer, message);
            assert_eq!(server.names().hostname(peer).as_deref(), hostname);
            server.announce_addresses(peer);
            assert_eq!(server.messenger().take(peer).unwrap(), message);
        }
        server.receive_from_node(peer, b"\x09\x03two\r\nlines ");
        assert_eq!(server.names().hostname(peer), None);
    }

    #[test]
    fn the_bytes_of_the_messages_do_not_change() {
        let (server, peer) = (Server::new(Settings::for_tests()), NodeId(2));
        let (responder, requests) = mpsc::sync_channel(1);
        server.messenger().connect(peer);
        server.set_state_responder(Some(responder));
        server.receive_from_node(peer, b"\x09\x0010.0.0.2:6379");
        assert_eq!(lock(&server.peers.standalone)[&peer], Some(([10, 0, 0, 2], 6379).into()));
        assert!(server.collect_states(Duration::ZERO).is_empty());
        let request = server.messenger().take(peer).unwrap();
        assert_eq!(request, &b"\x09\x01\x01\0\0\0\0\0\0\0"[..]);
        server.receive_from_node(peer, &request);
        server.send_state(requests.try_recv().unwrap(), b"{}");
        assert_eq!(server.messenger().take(peer).unwrap(), &b"\x09\x02\x01\0\0\0\0\0\0\0{}"[..]);
    }
}
