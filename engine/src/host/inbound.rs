//! Dispatches socket events to peer connections, pending handshakes and clients.

use std::io::Write as _;
use std::net::TcpStream;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Instant;

use bytes::BytesMut;
use multi_raft::PeerShard;
use net::{Hello, NodeVersions, Secure, SocketEvent, SocketId};

use super::Host;
use super::listener::AcceptedClient;
use super::mesh::ShardMessage;
use super::short_turns::INPUTS_PER_TURN;
use crate::api::connection_stats::ConnectionStats;
use crate::io::versions::KnownVersions;
use crate::shard::bare::ForwardingError;
use crate::telemetry::events::Event;
use crate::transport::client::WAKES_PER_TURN;
use crate::transport::peer::PeerEvent;
use crate::transport::peer::handshake::HandshakeEvent;

/// Maximum new clients per turn.
const ACCEPTS_PER_TURN: usize = 16;

impl Host {
    pub(super) fn socket_event(&mut self, event: SocketEvent, now: Instant) {
        match event {
            SocketEvent::Accepted { listener, fd, peer } => {
                let known = self.work.client_listeners.iter().find(|(id, _)| *id == listener);
                if let Some((_, service)) = known {
                    let service = service.clone();
                    self.admit_client(AcceptedClient { fd, peer, service });
                } else if self.is_task_socket(listener) {
                    self.with_endpoints(|all, sockets| all.accepted(listener, (fd, peer), sockets));
                } else {
                    let socket = self.sockets.adopt(fd);
                    self.handshakes.add(socket, peer, now, &mut self.sockets);
                }
            }
            SocketEvent::Connected { id } => self.peers.connected(id, now, &mut self.sockets),
            SocketEvent::Received { id } => self.received(id),
            SocketEvent::Sent { id } => {
                if let Some(key) = self.connections.key_of(id) {
                    self.connections.sent(key, self.sockets.pending_output(id), now);
                } else if self.is_task_socket(id) {
                    self.with_endpoints(|all, sockets| all.sent(id, sockets));
                } else {
                    self.relays.sent(id, &mut self.sockets);
                }
            }
            SocketEvent::Released { id, fd, input, secure } => {
                if let Some((shard, hello)) = self.handshakes.released(id) {
                    // If the mesh queue is full, the connection is dropped and the peer redials.
                    let _ = self
                        .mesh
                        .send(shard, ShardMessage::PeerConnection { fd, hello, input, secure });
                }
            }
            SocketEvent::Closed { id, error } => self.closed(id, error.as_ref(), now),
        }
    }

    /// Registers accepted clients, a few per turn: thousands may connect at once, and each costs
    /// system calls and memory. Returns whether more are waiting.
    pub(super) fn adopt_accepted(&mut self) -> bool {
        for _ in 0..ACCEPTS_PER_TURN {
            let Some(client) = self.work.arrived.pop_front() else {
                return false;
            };
            self.place_client(client);
        }
        !self.work.arrived.is_empty()
    }

    /// Runs the connections whose wakers were called. The shard does not sleep while more wait.
    pub(super) fn wake_connections(&mut self) {
        for _ in 0..WAKES_PER_TURN {
            let Some(key) = self.receiver.take_woken_connection() else { return };
            self.with_connections(|c, io| c.wake(key, io));
        }
    }

    pub(super) fn received(&mut self, id: SocketId) {
        if let Some(key) = self.connections.key_of(id) {
            self.with_connections(|c, io| c.received(key, io));
        } else if self.peers.owns(id) {
            self.peer_received(id);
        } else if self.is_task_socket(id) {
            self.with_endpoints(|all, sockets| all.received(id, sockets));
        } else if !self.relays.received(id, &mut self.sockets)
            && !self.peers.receive_inquiry_reply(id, self.work.now, &mut self.sockets)
        {
            let (own, peers) = (self.peers.own(), self.peers.peers());
            let now = self.work.now;
            let unknown = NodeVersions::default();
            let versions = self.versions.as_ref().map_or(&unknown, KnownVersions::table);
            match self.handshakes.received(id, now, own, peers, versions, &mut self.sockets) {
                HandshakeEvent::None => {}
                HandshakeEvent::Inquiry => self.add_introduced_members(),
                HandshakeEvent::Refused => self.metrics.peers_refused.add(1),
                HandshakeEvent::Busy(notice) => self.receive_busy_notice(&notice),
                HandshakeEvent::Ours(hello) => {
                    let input = self.sockets.input(id).map(std::mem::take).unwrap_or_default();
                    self.adopt_peer(id, &hello, &input);
                }
            }
        }
    }

    pub(super) fn peer_received(&mut self, id: SocketId) {
        let Some(mut input) = self.sockets.input(id).map(std::mem::take) else {
            return;
        };
        let event =
            self.peers.received(id, &mut input, self.work.now, &mut self.sockets, &self.metrics);
        if let Some(place) = self.sockets.input(id) {
            *place = input;
        }
        match event {
            Ok(PeerEvent::None) => {}
            Ok(PeerEvent::Up(peer)) => {
                self.peer_connected(peer);
                self.step_messages(id, peer);
            }
            Ok(PeerEvent::Messages(peer)) => self.step_messages(id, peer),
            Err((_, refusal)) if refusal.is_pending() => self.sockets.close(id, false),
            Err((peer, refusal)) => {
                self.peers.log_refusal(peer, &refusal, self.work.now);
                self.refuse(id);
            }
        }
    }

    fn step_messages(&mut self, id: SocketId, from: PeerShard) {
        let end = loop {
            let decoded = self.peers.take_messages(from, INPUTS_PER_TURN, &mut self.work.messages);
            let has_more = decoded.is_ok() && self.work.messages.len() == INPUTS_PER_TURN;
            if !self.work.messages.is_empty() {
                self.step_decoded(from);
            }
            if !has_more {
                break decoded;
            }
            if self.runs_during_input() {
                self.short_turn();
            }
        };
        if let Err(error) = end {
            self.peers.log_refusal(from.node(), &error, self.work.now);
            return self.refuse(id);
        }
        while let Some(message) = self.peers.next_node_message(from) {
            self.shard.step_node(from, message);
        }
        self.take_bulk(id, from);
    }

    fn step_decoded(&mut self, from: PeerShard) {
        self.shard.prefetch_groups(self.work.messages.iter().map(|(group, _)| *group));
        for (group, message) in self.work.messages.drain(..) {
            self.shard.step(group, from.node(), message);
        }
    }

    pub(super) fn receive_forwarding(&mut self, socket: SocketId, from: PeerShard, bytes: &[u8]) {
        let unix_ms = self.work.unix_micros / 1000;
        let received =
            self.with_shard(|shard, io| shard.receive_forwarding(from, bytes, unix_ms, io));
        self.check_stream(socket, from, received);
    }

    pub(super) fn receive_large_replies(
        &mut self,
        socket: SocketId,
        from: PeerShard,
        bytes: &[u8],
    ) {
        let received = self.with_shard(|shard, io| shard.receive_large_replies(from, bytes, io));
        self.check_stream(socket, from, received);
    }

    fn check_stream(
        &mut self,
        socket: SocketId,
        from: PeerShard,
        received: Result<(), ForwardingError>,
    ) {
        if let Err(error) = received {
            self.peers.log_refusal(from.node(), &error, self.work.now);
            self.refuse(socket);
        }
    }

    pub(super) fn refuse(&mut self, id: SocketId) {
        self.metrics.peers_refused.add(1);
        self.sockets.close(id, false);
    }

    /// Takes over a peer connection or a relay request that shard 0 has accepted.
    pub(super) fn adopt_released(
        &mut self,
        fd: OwnedFd,
        secure: Option<Box<Secure>>,
        hello: &Hello,
        rest: &BytesMut,
    ) {
        let Some(target) = hello.relay_target() else {
            let socket = self.sockets.adopt(fd);
            secure.into_iter().for_each(|secure| self.sockets.secure(socket, secure));
            return self.adopt_peer(socket, hello, rest);
        };
        if let Some(addr) = self.peers.relay_addr(target, &self.view) {
            let own = self.peers.own();
            self.relays.open((fd, secure), hello, (target, addr), own, &mut self.sockets);
        }
    }

    fn adopt_peer(&mut self, socket: SocketId, hello: &Hello, rest: &BytesMut) {
        match self.peers.accept(hello, rest, socket, self.work.now, &mut self.sockets) {
            Ok(peer) => self.peer_connected(peer),
            Err(refusal) => {
                self.peers.log_refusal(hello.node, &refusal, self.work.now);
                self.metrics.peers_refused.add(1);
                self.sockets.close(socket, true);
            }
        }
    }

    fn peer_connected(&mut self, peer: PeerShard) {
        // A new shard count has replaced the other connections to this node.
        self.report_lost_peers();
        // This connection may replace one whose failure went unnoticed.
        self.report_lost_messages(peer);
        let node = peer.node();
        self.view.note_shards(node, peer.shards() as usize);
        self.shard.peer_up(peer);
        self.shard.open_forwarding(peer);
        self.shard.forwarding_mut().enable_large_replies(peer);
        let is_relayed = self.peers.is_relayed(peer);
        self.shard.monitor_mut().connected((node, peer.shard()), is_relayed);
        if let Some(hello) = self.peers.hello(peer) {
            self.view.note_command_version(node, hello.command_version);
            self.view.note_release(node, !net::is_marked(hello.incarnation));
        }
        if self.represents_node(peer) {
            self.open_node_messages(peer);
            self.view.note_connected(node, true);
            self.peers.cluster().set_connected(node, true);
            self.view.events().publish(Event::PeerUp { node });
        }
        let (peers, own) = (&self.peers, self.view.node());
        self.shard.campaign_where_preferred(|node| node == own || peers.is_up(node));
        self.greet(peer);
    }

    /// Whether this is the connection between the two shards 0, which exists with any shard counts.
    pub(super) fn represents_node(&self, peer: PeerShard) -> bool {
        self.index == 0 && peer.shard() == 0
    }

    /// Handles the connections that this shard has closed.
    #[inline]
    pub(super) fn report_lost_peers(&mut self) {
        while let Some(peer) = self.peers.take_lost() {
            self.peer_disconnected(peer);
        }
    }

    /// Handles the loss of an established peer connection.
    pub(super) fn peer_disconnected(&mut self, peer: PeerShard) {
        if self.represents_node(peer) {
            self.close_node_messages(peer.node());
            self.view.note_connected(peer.node(), false);
            self.peers.cluster().set_connected(peer.node(), false);
            self.view.events().publish(Event::PeerDown { node: peer.node() });
        }
        self.shard.peer_down(peer);
        self.relays.peer_lost(peer.node(), &mut self.sockets);
        self.report_lost_messages(peer);
    }

    /// Tells the affected groups that entries and snapshots in flight to `peer` may be lost.
    fn report_lost_messages(&mut self, peer: PeerShard) {
        self.transfers.lost(peer.node());
        for group in self.peers.take_recent_appends(peer) {
            self.shard.report_unreachable(group, peer.node());
        }
    }

    fn closed(&mut self, id: SocketId, error: Option<&std::io::Error>, now: Instant) {
        if let Some(error) = error {
            tracing::debug!(?id, %error, "connection closed");
        }
        let refused = error.filter(|e| e.get_ref().is_some_and(|e| e.is::<net::TlsError>()));
        self.metrics.peers_refused.add(u64::from(refused.is_some()));
        if let Some(key) = self.connections.key_of(id) {
            return self.connections.remove(key, error);
        } else if self.is_task_socket(id) {
            return self.with_endpoints(|all, _| all.closed(id, error));
        } else if self.relays.closed(id, &mut self.sockets) {
            return;
        }
        let dialed = self.peers.peer_of(id);
        if let Some((peer, error)) = dialed.zip(refused) {
            self.peers.log_refusal(peer, error, now);
        }
        if let Some(peer) = self.peers.closed(id, now) {
            self.peer_disconnected(peer);
        } else if let Some((from, error)) = self.handshakes.closed(id).zip(refused) {
            self.handshakes.log_refusal(from, error, now);
        }
    }

    /// Queues a new client, or refuses it at once so that a burst cannot use up the descriptors.
    fn admit_client(&mut self, client: AcceptedClient) {
        let total: u64 = self.view.shards().iter().map(|s| s.connections.read()).sum();
        if total + self.work.arrived.len() as u64 >= self.connections_max as u64 {
            self.metrics.connections_refused.add(1);
            // The new socket's send buffer is empty, so this does not block. A TLS client could not
            // read it.
            if !self.connections.is_secure() {
                let _ = TcpStream::from(client.fd).write(self.max_clients_reply);
            }
            return;
        }
        self.work.arrived.push_back(client);
    }

    /// Assigns a new client to a shard: round-robin, or by port if each shard has its own.
    fn place_client(&mut self, client: AcceptedClient) {
        let mut shard = self.index;
        if !client.service.stays_on_shard {
            shard = self.work.next_client_shard % self.mesh.shards();
            self.work.next_client_shard += 1;
        }
        if shard == self.index {
            self.adopt_client(client);
        } else {
            // If the mesh queue is full, the shard is overloaded and the connection is dropped.
            let _ = self.mesh.send(shard, ShardMessage::Connection(client));
        }
    }

    pub(super) fn adopt_client(&mut self, client: AcceptedClient) {
        let AcceptedClient { fd, peer, service } = client;
        if self.connections.is_stopping() || self.shutdown.refuses_requests() {
            return;
        }
        let Ok(secure) = self.connections.secure() else {
            return;
        };
        let stream = TcpStream::from(fd);
        let (local_addr, fd) = (stream.local_addr().ok(), Some(stream.as_raw_fd()));
        let stats = ConnectionStats { local_addr, fd, ..ConnectionStats::default() };
        let socket = self.sockets.adopt(stream.into());
        self.sockets.share(socket);
        if let Some(secure) = secure {
            self.sockets.secure(socket, Box::new(secure));
        }
        self.connections.add(socket, peer, stats, &*service.protocol);
        self.metrics.connections_accepted.add(1);
    }
}
