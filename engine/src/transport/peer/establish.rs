//! Opens peer connections, and adapts their set to the shard count in a peer's hello.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use multi_raft::PeerShard;
use net::identity::{Dialer, HandshakeError};
use net::relay::FEATURE_RELAYED;
use net::{
    Channel, FEATURE_REVERSE_DIAL, HANDSHAKE_TIMEOUT, Hello, Refusal, Session, SocketId, Sockets,
    Tls,
};
use raft_core::NodeId;

use super::connection::{PeerConnection, State};
use super::receive_size::ReceiveSize;
use super::{PeerConnections, PeerEvent};
use crate::api::view::NodeView;
use crate::telemetry::metrics::ShardMetrics;

/// The connect timeout.
const DIAL_WAIT: Duration = Duration::from_secs(1);

/// The reason a peer's hello was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HelloError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error(
        "the peer placed the cluster's initial groups for {theirs} cores, this node for {ours}, so \
         they disagree about the voters; create all nodes with the same count and change it \
         afterwards, or start the new node with `join` set, on another, empty data directory"
    )]
    Bootstrap { theirs: u32, ours: u32 },
    /// A reverse dial that crossed this node's own, or was meant for another node.
    #[error(
        "the peer is already connected; this is harmless after a restart, but if it repeats, check \
         the peer addresses"
    )]
    AlreadyConnected,
}

impl HelloError {
    /// Whether this is a normal part of a start, which is neither logged nor counted.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(self, Self::Handshake(error) if error.is_pending())
    }
}

fn check_bootstrap(theirs: &Hello, own: &Hello) -> Result<(), HelloError> {
    let (theirs, ours) = (theirs.bootstrap_shards(), own.bootstrap_shards());
    let agree = theirs == ours || theirs == 0 || ours == 0;
    if agree { Ok(()) } else { Err(HelloError::Bootstrap { theirs, ours }) }
}

/// Returns the number that selects the address of the next dial of `node`, and its TLS. If the node
/// is admitted in plaintext, each address is tried with and then without it.
pub(super) fn plan_dial(
    tls: Option<&Tls>,
    node: NodeId,
    failed_dials: usize,
) -> (usize, Option<&Tls>) {
    let ways = Tls::ways_to_dial(tls, node);
    (failed_dials / ways.len(), ways[failed_dials % ways.len()])
}

impl PeerConnections {
    /// Dials the peers that are due, and closes connections that have timed out.
    pub(crate) fn advance_to(&mut self, now: Instant, view: &NodeView, sockets: &mut Sockets) {
        // The connections to a node are adjacent, in ascending order of number.
        let mut is_first_up = false;
        for connection in &mut self.connections {
            connection.recent_appends.forget(now);
            let is_first = connection.number == self.own.shard;
            if is_first {
                is_first_up = connection.is_up();
            }
            match &connection.state {
                // The node may return with a shard count under which only the first one exists.
                State::Down { again: Some(_) } if !is_first && !is_first_up => {
                    connection.state = State::Down { again: None };
                }
                State::Down { again: Some(at) } if *at <= now => {
                    let addrs = view.dial_addrs(connection.peer.node(), connection.addr);
                    if addrs.is_empty() {
                        connection.down(self.own.node, now);
                        continue;
                    }
                    let (attempt, _) = plan_dial(
                        self.tls.as_ref(),
                        connection.peer.node(),
                        connection.failed_dials,
                    );
                    let socket = sockets.connect(addrs[attempt % addrs.len()]);
                    connection.state = State::Dialing { socket, until: now + DIAL_WAIT };
                }
                State::Dialing { socket, until } | State::Handshaking { socket, until, .. }
                    if *until <= now =>
                {
                    sockets.close(*socket, false);
                    connection.down(self.own.node, now);
                }
                State::Up { socket }
                    if connection.silence_deadline().is_some_and(|at| at <= now) =>
                {
                    tracing::warn!(peer = %connection.peer.node(), "peer connection timed out");
                    sockets.close(*socket, false);
                    connection.down(self.own.node, now);
                    self.lost.push(connection.peer);
                }
                _ => {}
            }
        }
    }

    /// Restarts the timeouts of the connections to a busy node, but adds at most `grace` in all.
    pub(crate) fn extend_timeout(&mut self, node: NodeId, now: Instant, grace: Duration) {
        for connection in self.connections.iter_mut().filter(|c| c.peer.node() == node) {
            let silence = connection.unheard_since.map(|at| now.saturating_duration_since(at));
            connection.grace = silence.unwrap_or_default().min(grace);
        }
    }

    /// Returns the next dial or timeout.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self.connections.iter().filter_map(|c| match &c.state {
            State::Down { again } => *again,
            State::Dialing { until, .. } | State::Handshaking { until, .. } => Some(*until),
            State::Up { .. } => c.silence_deadline(),
        });
        deadlines.min()
    }

    /// Sends the hello on a newly opened outbound connection.
    pub(crate) fn connected(&mut self, id: SocketId, now: Instant, sockets: &mut Sockets) {
        let dialing =
            |state: &State| matches!(state, State::Dialing { socket, .. } if *socket == id);
        let Some(connection) = self.connections.iter_mut().find(|c| dialing(&c.state)) else {
            return;
        };
        let peer = connection.peer.node();
        let (_, tls) = plan_dial(self.tls.as_ref(), peer, connection.failed_dials);
        match tls.map(|tls| tls.dial(peer)).transpose() {
            Ok(secure) => {
                if let Some(secure) = secure {
                    sockets.secure(id, Box::new(secure));
                }
            }
            Err(error) => {
                tracing::error!(%peer, %error, "failed to start TLS to a peer");
                return sockets.close(id, false);
            }
        }
        let known = self.peers.incarnation(peer).unwrap_or(0);
        let reverse = if peer < self.own.node { FEATURE_REVERSE_DIAL } else { 0 };
        let relayed = if connection.is_relayed { FEATURE_RELAYED } else { 0 };
        let features = self.own.features | reverse | relayed;
        let hello = Hello { shard: connection.number, features, ..self.own };
        let session = Session::dial(hello, peer).not_before(known);
        let Some(output) = sockets.output(id) else { return };
        let dialer =
            Box::new(Dialer::new(self.cluster.clone(), session, peer, Channel::of(tls), output));
        connection.state =
            State::Handshaking { socket: id, dialer, until: now + HANDSHAKE_TIMEOUT };
    }

    /// Accepts an inbound peer whose credentials have been checked, and replies to its hello.
    /// Replaces any older connection to that peer. `rest` is the input after its credentials.
    pub(crate) fn accept(
        &mut self,
        hello: &Hello,
        rest: &BytesMut,
        socket: SocketId,
        now: Instant,
        sockets: &mut Sockets,
    ) -> Result<PeerShard, HelloError> {
        if !rest.is_empty() {
            // Sending data before the hello is acknowledged violates the protocol.
            return Err(Refusal::NotOurs.into());
        }
        net::validate(hello, &self.own, &self.peers)?;
        let node = hello.node;
        let is_same_process = self.peers.incarnation(node) == Some(hello.incarnation);
        if hello.features & FEATURE_REVERSE_DIAL != 0 && is_same_process && self.is_up(node) {
            return Err(HelloError::AlreadyConnected);
        }
        // Reply even if the next check fails, so that both nodes log the cause.
        if let Some(output) = sockets.output(socket) {
            net::encode_hello(&self.own.answer_to(hello), output);
        }
        check_bootstrap(hello, &self.own)?;
        let place = self.establish(hello, socket, now, sockets);
        Ok(self.connections[place.ok_or(Refusal::UnknownNode { node })?].peer)
    }

    /// Processes received bytes. Then take the messages with [`PeerConnections::take_messages`].
    pub(crate) fn received(
        &mut self,
        id: SocketId,
        input: &mut BytesMut,
        now: Instant,
        sockets: &mut Sockets,
        metrics: &ShardMetrics,
    ) -> Result<PeerEvent, (NodeId, HelloError)> {
        let Some(mut connection) = self.connections.iter_mut().find(|c| c.socket() == Some(id))
        else {
            return Ok(PeerEvent::None);
        };
        connection.grace = Duration::ZERO;
        if let Some(since) = connection.unheard_since.take() {
            metrics.stages.replicate.record(now.saturating_duration_since(since));
        }
        connection.metrics.bytes_received.add(input.len() as u64);
        let (node, mut event) = (connection.peer.node(), PeerEvent::None);
        if let State::Handshaking { dialer, .. } = &mut connection.state {
            let Some(output) = sockets.output(id) else { return Ok(PeerEvent::None) };
            let step = dialer.on_bytes(input, output);
            if step.is_err_and(|error| error.is_pending()) {
                connection.dial_is_pending();
            }
            let Some(hello) = step.map_err(|error| (node, error.into()))? else {
                return Ok(PeerEvent::None);
            };
            check_bootstrap(&hello, &self.own).map_err(|error| (node, error))?;
            // Another connection may have reached a later incarnation since this one was dialed.
            if let Some(known) = self.peers.incarnation(node).filter(|k| *k > hello.incarnation) {
                let stale = Refusal::OldIncarnation { node, theirs: hello.incarnation, known };
                return Err((node, stale.into()));
            }
            let place = self.establish(&hello, id, now, sockets);
            connection = &mut self.connections[place.ok_or((node, Refusal::NotOurs.into()))?];
            event = PeerEvent::Up(connection.peer);
        }
        if !input.is_empty() {
            if connection.receive_size.adapt(input.len()) {
                sockets.set_recv_bytes(id, connection.receive_size.get());
            }
            connection.inbox.feed_from(input);
            if matches!(event, PeerEvent::None) {
                event = PeerEvent::Messages(connection.peer);
            }
        }
        Ok(event)
    }

    /// Marks the connection that `hello` names as established on `socket`, and returns its place.
    fn establish(
        &mut self,
        hello: &Hello,
        socket: SocketId,
        now: Instant,
        sockets: &mut Sockets,
    ) -> Option<usize> {
        self.peers.observe(hello);
        let is_relayed = hello.features & FEATURE_RELAYED != 0
            || self.connections.iter().any(|c| c.is_relayed && c.socket() == Some(socket));
        self.adapt(hello, socket, sockets);
        let peer = PeerShard::new(hello.node, hello.shard, hello.shards);
        let place = self.connections.iter().position(|c| c.peer == peer)?;
        if let Some(old) = self.connections[place].socket().filter(|old| *old != socket) {
            sockets.close(old, false);
        }
        sockets.set_recv_bytes(socket, ReceiveSize::INITIAL.get());
        self.connections[place].cancel_inquiry(sockets);
        self.connections[place].up(socket, hello, is_relayed, now - self.started);
        self.connections[place].metrics.up.set(self.is_up(hello.node).into());
        if self.own.node < hello.node {
            for other in self.connections.iter_mut().filter(|c| c.peer.node() == hello.node) {
                if let State::Down { again } = &mut other.state {
                    again.get_or_insert(now);
                }
            }
        }
        Some(place)
    }

    /// Replaces the connections to a node if its hello, received on `socket`, has a new shard
    /// count. Those that were established are reported by [`PeerConnections::take_lost`].
    fn adapt(&mut self, hello: &Hello, socket: SocketId, sockets: &mut Sockets) {
        let is_former =
            |c: &PeerConnection| c.peer.node() == hello.node && c.peer.shards() != hello.shards;
        let Some(first) = self.connections.iter().find(|c| is_former(c)) else { return };
        let (addr, metrics) = (first.addr, Arc::clone(&first.metrics));
        let mut appended = Vec::new();
        for former in self.connections.iter_mut().filter(|c| is_former(c)) {
            if let Some(old) = former.socket().filter(|old| *old != socket) {
                sockets.close(old, false);
            }
            former.cancel_inquiry(sockets);
            self.lost.extend(former.is_up().then_some(former.peer));
            appended.append(&mut former.recent_appends.take());
        }
        self.connections.retain(|c| !is_former(c));
        for number in self.own.connections(hello.shards) {
            let (peer, metrics) =
                (PeerShard::new(hello.node, number, hello.shards), Arc::clone(&metrics));
            let mut new =
                PeerConnection::idle(self.own.node, peer, number, addr, self.outbox, metrics);
            for group in appended.iter().filter(|group| peer.holds(**group)) {
                new.recent_appends.note(*group);
            }
            self.insert(new);
        }
    }
}
