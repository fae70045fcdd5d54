//! The peer connections of a shard: one to the same shard of every other node.
//!
//! The node with the lower ID dials. The messages of a turn are sent as one frame per peer. While a
//! connection is down, its messages are dropped (Raft retransmits) and it is redialed with backoff.

mod connection;
pub(crate) mod handshake;
mod recent_appends;

use std::time::{Duration, Instant};

use bytes::BytesMut;
use net::{
    Bulk, FEATURE_BEATS, FEATURE_NOTES, FEATURE_SNAPSHOTS, HANDSHAKE_TIMEOUT, Hello, OutboxLimits,
    Peers, Refusal, Session, SessionEvent, SocketId, Sockets, Tls,
};
use raft_core::{GroupId, Message, NodeId, NodeMessage};

use self::connection::{PeerConnection, SILENCE_MAX, State};
use crate::api::limits::Limits;
use crate::api::view::NodeSpec;
use crate::telemetry::log_limiter::LogLimiter;
use crate::telemetry::metrics::ShardMetrics;

/// The connect timeout.
const DIAL_WAIT: Duration = Duration::from_secs(1);
/// Maximum queued bytes of bulk frames per peer. Only one snapshot chunk is in flight at a time.
const BULK_BYTES_MAX: usize = 1 << 20;

/// The peer connections of one shard.
pub(crate) struct PeerConnections {
    own: Hello,
    /// The nodes allowed to connect, with the latest incarnation seen of each.
    peers: Peers,
    connections: Vec<PeerConnection>,
    hello: Vec<u8>,
    outbox: OutboxLimits,
    /// Maximum bytes per peer that the kernel has not accepted. Above it, messages wait in the
    /// outbox, and are dropped once that is full.
    unsent_bytes_max: usize,
    tls: Option<Tls>,
    log_limiter: LogLimiter<NodeId>,
    /// Peers whose established connections timed out; see [`PeerConnections::take_lost`].
    lost: Vec<NodeId>,
}

/// The result of processing input from a peer.
pub(crate) enum PeerEvent {
    /// No action is needed.
    None,
    /// The handshake has completed.
    Up(NodeId),
    /// Messages from this peer are ready.
    Messages(NodeId),
}

impl PeerConnections {
    pub(crate) fn new(
        own: Hello,
        nodes: &[NodeSpec],
        limits: &Limits,
        tls: Option<Tls>,
        metrics: &ShardMetrics,
        now: Instant,
    ) -> Self {
        let outbox =
            OutboxLimits { bytes_max: limits.peer_bytes, reserve_bytes: limits.peer_reserve_bytes };
        let others = nodes.iter().filter(|n| n.id != own.node);
        let connections = others.map(|node| PeerConnection::new(&own, node, outbox, metrics, now));
        let connections: Vec<PeerConnection> = connections.collect();
        let peers = Peers::new(connections.iter().map(|c| c.peer));
        let unsent_bytes_max = limits.peer_unsent_bytes;
        Self {
            own,
            peers,
            connections,
            hello: Vec::new(),
            outbox,
            unsent_bytes_max,
            lost: Vec::new(),
            tls,
            log_limiter: LogLimiter::new(),
        }
    }

    /// Returns the connected peers that [`PeerConnections::set_nodes`] would disconnect.
    pub(crate) fn unwanted(&self, nodes: &[NodeSpec]) -> Vec<NodeId> {
        let up = self.connections.iter().filter(|c| matches!(c.state, State::Up { .. }));
        up.filter(|c| !c.is_wanted(nodes)).map(|c| c.peer).collect()
    }

    /// Adds and removes connections to match `nodes`.
    pub(crate) fn set_nodes(
        &mut self,
        nodes: &[NodeSpec],
        metrics: &ShardMetrics,
        now: Instant,
        sockets: &mut Sockets,
    ) {
        let own = self.own;
        self.connections.retain(|connection| {
            let kept = connection.is_wanted(nodes);
            if !kept {
                tracing::info!(
                    peer = %connection.peer, addr = %connection.addr,
                    "peer connection removed"
                );
                connection.socket().into_iter().for_each(|socket| sockets.close(socket, false));
                self.peers.expel(connection.peer);
            }
            kept
        });
        for node in nodes.iter().filter(|n| n.id != own.node) {
            if self.connections.iter().all(|connection| connection.peer != node.id) {
                self.peers.admit(node.id);
                self.connections.push(PeerConnection::new(&own, node, self.outbox, metrics, now));
            }
        }
    }

    /// Returns this shard's hello.
    pub(crate) fn own(&self) -> &Hello {
        &self.own
    }

    /// Returns the nodes allowed to connect.
    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Whether the connection to `node` is established.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.connections.iter().any(|c| c.peer == node && matches!(c.state, State::Up { .. }))
    }

    /// Whether there is any other node.
    pub(crate) fn has_peers(&self) -> bool {
        !self.connections.is_empty()
    }

    /// Returns the connected peers.
    pub(crate) fn up(&self) -> Vec<NodeId> {
        let up = self.connections.iter().filter(|c| matches!(c.state, State::Up { .. }));
        up.map(|c| c.peer).collect()
    }

    fn established(&mut self, to: NodeId) -> Option<&mut PeerConnection> {
        let up = |c: &&mut PeerConnection| c.peer == to && matches!(c.state, State::Up { .. });
        self.connections.iter_mut().find(up)
    }

    /// Queues a Raft message. Returns false if it was dropped.
    pub(crate) fn push(&mut self, to: NodeId, group: GroupId, message: &Message) -> bool {
        let Some(connection) = self.connections.iter_mut().find(|c| c.peer == to) else {
            return false;
        };
        let pushed = connection.push(group, message);
        connection.metrics.messages_dropped.add(u64::from(!pushed));
        pushed
    }

    /// The groups whose entries may have been lost with the last connection to a node, in ascending
    /// order, each once.
    pub(crate) fn take_recent_appends(&mut self, to: NodeId) -> Vec<GroupId> {
        let connection = self.connections.iter_mut().find(|c| c.peer == to);
        connection.map(|c| c.recent_appends.take()).unwrap_or_default()
    }

    /// Takes a peer whose established connection has timed out.
    pub(crate) fn take_lost(&mut self) -> Option<NodeId> {
        self.lost.pop()
    }

    /// Queues a coalesced heartbeat or reply, replacing an unsent one. Returns false if it was
    /// dropped.
    pub(crate) fn push_to_node(&mut self, to: NodeId, message: NodeMessage) -> bool {
        let Some(connection) = self.established(to).filter(|c| c.features & FEATURE_BEATS != 0)
        else {
            return false;
        };
        match message {
            NodeMessage::Beat(beat) => {
                connection.asking = true;
                connection.beat = Some(beat);
            }
            NodeMessage::BeatReply(reply) => connection.beat_reply = Some(reply),
        }
        true
    }

    /// Whether the peer named `feature` in its handshake.
    pub(crate) fn supports(&self, node: NodeId, feature: u32) -> bool {
        self.connections.iter().any(|c| c.peer == node && c.features & feature != 0)
    }

    /// Returns the highest command version that a peer supports.
    pub(crate) fn command_version(&self, node: NodeId) -> u8 {
        self.connections.iter().find(|c| c.peer == node).map_or(0, |c| c.command_version)
    }

    /// Takes the next coalesced heartbeat or reply. Call it after draining the Raft messages.
    pub(crate) fn next_node_message(&mut self, from: NodeId) -> Option<NodeMessage> {
        self.connections.iter_mut().find(|c| c.peer == from)?.inbox.take_node_message()
    }

    /// Whether the queue of bulk frames for a peer is full.
    pub(crate) fn is_full(&mut self, to: NodeId) -> bool {
        self.established(to).is_some_and(|connection| connection.bulk.len() > BULK_BYTES_MAX)
    }

    /// Queues a bulk frame. Returns false if the peer is disconnected, lacks the feature or has a
    /// full queue.
    pub(crate) fn push_bulk(&mut self, to: NodeId, bulk: &Bulk) -> bool {
        let needed = match bulk {
            Bulk::Note(_) => FEATURE_NOTES,
            Bulk::Piece(_) | Bulk::Answer(_) => FEATURE_SNAPSHOTS,
        };
        let Some(connection) = self.established(to).filter(|c| c.features & needed != 0) else {
            return false;
        };
        if connection.bulk.len() > BULK_BYTES_MAX {
            // Bound the queue of a peer that sends but never reads. Necessary frames are sent
            // again.
            connection.metrics.messages_dropped.add(1);
            return false;
        }
        bulk.seal_into(&mut connection.bulk);
        true
    }

    /// Queues a part of the forwarding stream, or returns false if it must wait. Uses at most half
    /// of the bulk queue, which leaves room for snapshots and control messages.
    pub(crate) fn push_forwarding(&mut self, to: NodeId, bytes: &[u8]) -> bool {
        self.established(to).is_some_and(|c| c.bulk.len() + bytes.len() <= BULK_BYTES_MAX / 2)
            && self.push_bulk(to, &Bulk::Note([&[net::FORWARDING_TAG], bytes].concat().into()))
    }

    /// Takes the next bulk frame. Call it after draining the Raft messages.
    pub(crate) fn next_bulk(&mut self, from: NodeId) -> Option<Bulk> {
        self.connections.iter_mut().find(|c| c.peer == from)?.inbox.take_bulk()
    }

    /// Moves queued messages to the sockets, one frame per peer.
    pub(crate) fn flush(&mut self, now: Instant, sockets: &mut Sockets, metrics: &ShardMetrics) {
        for connection in &mut self.connections {
            let State::Up { socket } = connection.state else {
                continue;
            };
            let beats = connection.beat.is_some() || connection.beat_reply.is_some();
            let nothing = connection.outbox.is_empty() && connection.bulk.is_empty() && !beats;
            if nothing || sockets.pending_output(socket) > self.unsent_bytes_max {
                continue;
            }
            if let Some(output) = sockets.output(socket) {
                let before = output.len();
                if beats {
                    connection.seal_beats(output);
                }
                let beats_bytes = output.len() - before;
                let bytes =
                    beats_bytes + connection.outbox.seal_into(output) + connection.bulk.len();
                output.append(&mut connection.bulk);
                metrics.frames_sent.add(1);
                connection.metrics.frames_sent.add(1);
                connection.metrics.bytes_sent.add(bytes as u64);
                if std::mem::take(&mut connection.asking) {
                    connection.unheard_since.get_or_insert(now);
                }
            }
        }
    }

    /// Dials the peers that are due, and closes connections that have timed out.
    pub(crate) fn advance_to(&mut self, now: Instant, sockets: &mut Sockets) {
        for connection in &mut self.connections {
            connection.recent_appends.forget(now);
            match &connection.state {
                State::Down { again: Some(at) } if *at <= now => {
                    let socket = sockets.connect(connection.addr);
                    connection.state = State::Dialing { socket, until: now + DIAL_WAIT };
                }
                State::Dialing { socket, until } | State::Handshaking { socket, until, .. }
                    if *until <= now =>
                {
                    sockets.close(*socket, false);
                    connection.down(self.own.node, now);
                }
                State::Up { socket } if connection.is_silent(now) => {
                    tracing::warn!(peer = %connection.peer, "peer connection timed out");
                    sockets.close(*socket, false);
                    connection.down(self.own.node, now);
                    self.lost.push(connection.peer);
                }
                _ => {}
            }
        }
    }

    /// Returns the next dial or timeout.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self.connections.iter().filter_map(|c| match &c.state {
            State::Down { again } => *again,
            State::Dialing { until, .. } | State::Handshaking { until, .. } => Some(*until),
            State::Up { .. } => c.unheard_since.map(|since| since + SILENCE_MAX),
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
        match self.tls.as_ref().map(|tls| tls.dial(connection.peer)).transpose() {
            Ok(secure) => {
                if let Some(secure) = secure {
                    sockets.secure(id, Box::new(secure));
                }
            }
            Err(error) => {
                tracing::error!(peer = %connection.peer, %error, "failed to start TLS to a peer");
                return sockets.close(id, false);
            }
        }
        let known = self.peers.incarnation(connection.peer).unwrap_or(0);
        let mut session = Session::dial(self.own, connection.peer).not_before(known);
        self.hello.clear();
        // Cannot fail without input: the session only writes its hello.
        let _ = session.on_bytes(&mut BytesMut::new(), &mut self.hello);
        if let Some(output) = sockets.output(id) {
            output.extend_from_slice(&self.hello);
        }
        connection.state =
            State::Handshaking { socket: id, session, until: now + HANDSHAKE_TIMEOUT };
    }

    /// Accepts an inbound peer and replies to its hello. Replaces any older connection to that
    /// peer.
    pub(crate) fn accept(
        &mut self,
        hello: &Hello,
        rest: &BytesMut,
        socket: SocketId,
        sockets: &mut Sockets,
    ) -> Result<NodeId, Refusal> {
        if !rest.is_empty() {
            // Sending data before the hello is acknowledged violates the protocol.
            return Err(Refusal::NotOurs);
        }
        net::validate(hello, &self.own, &self.peers)?;
        let Some(connection) = self.connections.iter_mut().find(|c| c.peer == hello.node) else {
            return Err(Refusal::UnknownNode { node: hello.node });
        };
        if let Some(old) = connection.socket() {
            sockets.close(old, false);
        }
        self.peers.observe(hello);
        if let Some(output) = sockets.output(socket) {
            net::encode_hello(&self.own.answer_to(hello), output);
        }
        connection.up(socket, hello);
        Ok(connection.peer)
    }

    /// Processes received bytes. Then take the messages with [`PeerConnections::next_message`].
    pub(crate) fn received(
        &mut self,
        id: SocketId,
        input: &mut BytesMut,
        now: Instant,
        metrics: &ShardMetrics,
    ) -> Result<PeerEvent, (NodeId, Refusal)> {
        let Some(connection) = self.connections.iter_mut().find(|c| c.socket() == Some(id)) else {
            return Ok(PeerEvent::None);
        };
        if let Some(since) = connection.unheard_since.take() {
            metrics.stages.replicate.record(now.saturating_duration_since(since));
        }
        connection.metrics.bytes_received.add(input.len() as u64);
        let mut event = PeerEvent::None;
        if let State::Handshaking { session, .. } = &mut connection.state {
            match session.on_bytes(input, &mut self.hello) {
                Ok(SessionEvent::Waiting) => return Ok(PeerEvent::None),
                Ok(SessionEvent::Established(hello)) => {
                    self.peers.observe(&hello);
                    connection.up(id, &hello);
                    event = PeerEvent::Up(connection.peer);
                }
                Err(refusal) => return Err((connection.peer, refusal)),
            }
        }
        if !input.is_empty() {
            connection.inbox.feed_from(input);
            if matches!(event, PeerEvent::None) {
                event = PeerEvent::Messages(connection.peer);
            }
        }
        Ok(event)
    }

    /// Takes the next Raft message received from a peer.
    pub(crate) fn next_message(
        &mut self,
        from: NodeId,
    ) -> Result<Option<(GroupId, Message)>, net::FrameError> {
        match self.connections.iter_mut().find(|c| c.peer == from) {
            Some(connection) => {
                let next = connection.inbox.next()?;
                connection.metrics.messages_received.add(u64::from(next.is_some()));
                Ok(next)
            }
            None => Ok(None),
        }
    }

    /// Handles a closed socket. Returns the peer if the connection was established.
    pub(crate) fn closed(&mut self, id: SocketId, now: Instant) -> Option<NodeId> {
        let own = self.own.node;
        let connection = self.connections.iter_mut().find(|c| c.socket() == Some(id))?;
        let was_up = matches!(connection.state, State::Up { .. });
        connection.down(own, now);
        was_up.then_some(connection.peer)
    }

    /// Counts a rejected connection and logs it, rate-limited per peer and reason.
    pub(crate) fn log_refusal(
        &mut self,
        peer: NodeId,
        reason: &dyn std::fmt::Display,
        now: Instant,
    ) {
        if let Some(connection) = self.connections.iter().find(|c| c.peer == peer) {
            connection.metrics.refused.add(1);
        }
        if self.log_limiter.allow(peer, &reason.to_string(), now) {
            tracing::warn!(%peer, "peer connection rejected: {reason}");
        }
    }

    /// Returns the peer of a socket.
    pub(crate) fn peer_of(&self, id: SocketId) -> Option<NodeId> {
        self.connections.iter().find(|c| c.socket() == Some(id)).map(|c| c.peer)
    }

    /// Whether a socket belongs to a peer connection.
    pub(crate) fn owns(&self, id: SocketId) -> bool {
        self.connections.iter().any(|c| c.socket() == Some(id))
    }
}
