//! Dials an unreachable peer through a relay, and probes the direct path meanwhile.

use std::net::SocketAddr;
use std::time::Instant;

use multi_raft::PeerShard;
use net::flow::Class;
use net::health::{LinkId, Monitor, Segments};
use net::relay::{Path, Step};
use net::{Bulk, Channel, Hello, SocketId, Sockets, Tls};
use raft_core::NodeId;

use super::PeerConnections;
use super::connection::{PeerConnection, State};
use super::establish::plan_dial;
use crate::api::view::NodeView;

/// A relay request or a probe that awaits its reply.
pub(super) struct Inquiry {
    socket: SocketId,
    /// The relay, or for a probe the peer itself.
    node: NodeId,
    /// Selects the address and the use of TLS, as the number of failed dials does.
    dial: usize,
    /// A probe exchanges credentials, whose size shows that the path carries full packets.
    probe: Option<Box<net::identity::Inquiry>>,
}

impl Inquiry {
    /// Processes received bytes. Returns whether the node has replied.
    fn is_answered(&mut self, cluster_id: u128, sockets: &mut Sockets) -> bool {
        let Some(input) = sockets.input(self.socket) else { return false };
        let Some(probe) = &mut self.probe else {
            let reply = net::read_hello(input).ok().flatten();
            return reply.is_some_and(|it| (it.cluster_id, it.node) == (cluster_id, self.node));
        };
        let mut out = Vec::new();
        let is_answered = probe.on_bytes(input, &mut out).unwrap_or(false);
        sockets.output(self.socket).into_iter().for_each(|output| output.append(&mut out));
        is_answered
    }
}

impl PeerConnection {
    fn is_link(&self, id: LinkId) -> bool {
        (self.peer.node(), self.peer.shard()) == id && self.is_up()
    }

    pub(super) fn cancel_inquiry(&mut self, sockets: &mut Sockets) {
        self.inquiry.take().into_iter().for_each(|inquiry| sockets.close(inquiry.socket, false));
    }
}

impl PeerConnections {
    /// Sends the relay requests and probes that are due. Call it after each health check.
    pub(crate) fn check_paths(&mut self, health: &Monitor, view: &NodeView, sockets: &mut Sockets) {
        for place in 0..self.connections.len() {
            let connection = &mut self.connections[place];
            let (peer, number) = (connection.peer.node(), connection.number);
            let path = match (&connection.state, connection.is_relayed) {
                _ if peer < self.own.node => continue,
                (State::Down { again: None }, _) | (State::Handshaking { .. }, true) => continue,
                (State::Up { .. }, true) => Path::Relayed,
                (State::Up { .. }, false) => Path::Direct,
                _ => Path::Down,
            };
            let Some(step) = connection.finder.check(path) else { continue };
            if connection.inquiry.is_some() {
                connection.failed_inquiries += 1;
            }
            connection.cancel_inquiry(sockets);
            let (node, request) = match step {
                Step::Probe => (Some(peer), None),
                Step::Relay { attempt } => {
                    (health.relay_for(peer, attempt), Some(self.own.relay_request(peer, number)))
                }
            };
            let dial = connection.failed_inquiries;
            self.connections[place].inquiry =
                node.and_then(|node| self.inquire(node, request, dial, view, sockets));
        }
    }

    /// Sends a relay request, or a probe if there is none.
    fn inquire(
        &self,
        node: NodeId,
        request: Option<Hello>,
        dial: usize,
        view: &NodeView,
        sockets: &mut Sockets,
    ) -> Option<Inquiry> {
        let addrs = view.addrs_of(node, self.of_node(node).next()?.addr);
        let (attempt, tls) = plan_dial(self.tls.as_ref(), node, dial);
        let secure = tls.map(|tls| tls.dial(node)).transpose().ok()?;
        let socket = sockets.connect(addrs[attempt.checked_rem(addrs.len())?]);
        secure.into_iter().for_each(|secure| sockets.secure(socket, Box::new(secure)));
        let output = sockets.output(socket)?;
        request.iter().for_each(|request| net::encode_hello(request, output));
        let (cluster, channel) = (self.cluster.clone(), Channel::of(tls));
        let probe = || Box::new(net::identity::Inquiry::new(cluster, node, channel, output));
        Some(Inquiry { socket, node, dial, probe: request.is_none().then(probe) })
    }

    /// Processes the reply to a relay request or a probe. Returns false for any other socket.
    pub(crate) fn receive_inquiry_reply(
        &mut self,
        id: SocketId,
        now: Instant,
        sockets: &mut Sockets,
    ) -> bool {
        let is_asking =
            |c: &&mut PeerConnection| c.inquiry.as_ref().is_some_and(|it| it.socket == id);
        let Some(connection) = self.connections.iter_mut().find(is_asking) else { return false };
        let answered =
            connection.inquiry.take_if(|it| it.is_answered(self.own.cluster_id, sockets));
        // Without a reply, the next step closes the socket.
        let Some(inquiry) = answered else { return true };
        let peer = connection.peer.node();
        if inquiry.node != peer && !connection.is_up() {
            tracing::debug!(%peer, relay = %inquiry.node, "dialing a peer through a relay");
            connection.socket().into_iter().for_each(|direct| sockets.close(direct, false));
            connection.state = State::Dialing { socket: id, until: now };
            // The peer gets TLS if the relay did. After a failure, the next inquiry differs.
            connection.is_relayed = true;
            (connection.failed_dials, connection.failed_inquiries) =
                (inquiry.dial, inquiry.dial + 1);
            self.connected(id, now, sockets);
            return true;
        }
        sockets.close(id, false);
        if inquiry.node == peer && connection.is_relayed && connection.finder.probe_succeeded() {
            // Dial that address, and try TLS first.
            let ways = Tls::ways_to_dial(self.tls.as_ref(), peer).len();
            connection.failed_dials = inquiry.dial - inquiry.dial % ways;
            connection.socket().into_iter().for_each(|relayed| sockets.close(relayed, false));
        }
        true
    }

    /// Returns where to relay a connection to `node`, if this shard reaches it directly. The node
    /// may have dialed, so successive requests try its addresses in turn.
    pub(crate) fn relay_addr(&mut self, node: NodeId, view: &NodeView) -> Option<SocketAddr> {
        let is_direct =
            |c: &&mut PeerConnection| c.peer.node() == node && c.is_up() && !c.is_relayed;
        let connection = self.connections.iter_mut().find(is_direct)?;
        let addrs = view.addrs_of(node, connection.addr);
        connection.relays += 1;
        Some(addrs[(connection.relays - 1).checked_rem(addrs.len())?])
    }

    /// Whether the connection to a peer goes through a relay.
    pub(crate) fn is_relayed(&self, peer: PeerShard) -> bool {
        self.connections.iter().any(|c| c.peer == peer && c.is_relayed)
    }

    /// Returns the kernel's totals for an established connection.
    pub(crate) fn segments(&self, id: LinkId, sockets: &Sockets) -> Option<Segments> {
        Segments::of_socket(sockets.fd(self.connections.iter().find(|c| c.is_link(id))?.socket()?)?)
    }

    /// Queues a health report. The peer sends its own, so silence then means a broken path.
    pub(crate) fn push_report(&mut self, id: LinkId, report: Vec<u8>) {
        if let Some(connection) = self.connections.iter_mut().find(|c| c.is_link(id)) {
            connection.asking |= connection.push_bulk(Class::Urgent, &Bulk::Note(report.into()));
        }
    }
}
