//! The lanes of a shard: one connection to the same shard of every other node.
//!
//! The node with the lower id dials. Messages of a turn leave as one frame per lane. A lane that is
//! down drops messages (Raft repeats what matters) and comes back with a growing pause.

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

/// How long a peer may take to accept a connection.
const DIAL_WAIT: Duration = Duration::from_secs(1);
/// Pieces of snapshots, answers and notes that wait for a lane, in bytes; there is one piece at a
/// time.
const BULK_BYTES_MAX: usize = 1 << 20;

/// The lanes of one shard.
pub(crate) struct PeerConnections {
    own: Hello,
    /// The nodes that may talk to us, with the newest run of each that was seen.
    peers: Peers,
    connections: Vec<PeerConnection>,
    hello: Vec<u8>,
    outbox: OutboxLimits,
    /// Bytes for one peer that the kernel has not taken: beyond it messages wait in the outbox,
    /// then drop.
    unsent_bytes_max: usize,
    tls: Option<Tls>,
    log_limiter: LogLimiter<NodeId>,
    /// Lanes that were up and were given up here; see [`PeerConnections::take_lost`].
    lost: Vec<NodeId>,
}

/// What became of bytes from a lane.
pub(crate) enum PeerEvent {
    /// Nothing that concerns anybody else.
    None,
    /// The lane is up now.
    Up(NodeId),
    /// Messages, from this node.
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
        let peers = Peers::new(connections.iter().map(|l| l.peer));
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

    /// Whose lanes are up and will be given up by [`PeerConnections::set_nodes`].
    pub(crate) fn unwanted(&self, nodes: &[NodeSpec]) -> Vec<NodeId> {
        let up = self.connections.iter().filter(|l| matches!(l.state, State::Up { .. }));
        up.filter(|l| !l.is_wanted(nodes)).map(|l| l.peer).collect()
    }

    /// Talks to these nodes from now on and to no others.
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
                tracing::info!(peer = %connection.peer, addr = %connection.addr, "the lane is given up");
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

    /// Who we say we are.
    pub(crate) fn own(&self) -> &Hello {
        &self.own
    }

    /// The nodes that may talk to us.
    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Whether the lane to a node is up.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.connections.iter().any(|l| l.peer == node && matches!(l.state, State::Up { .. }))
    }

    /// Whether there is any other node.
    pub(crate) fn has_peers(&self) -> bool {
        !self.connections.is_empty()
    }

    /// The nodes whose lanes are up.
    pub(crate) fn up(&self) -> Vec<NodeId> {
        let up = self.connections.iter().filter(|l| matches!(l.state, State::Up { .. }));
        up.map(|l| l.peer).collect()
    }

    fn established(&mut self, to: NodeId) -> Option<&mut PeerConnection> {
        let up = |l: &&mut PeerConnection| l.peer == to && matches!(l.state, State::Up { .. });
        self.connections.iter_mut().find(up)
    }

    /// Puts a message on its lane. False if it was dropped.
    pub(crate) fn push(&mut self, to: NodeId, group: GroupId, message: &Message) -> bool {
        let Some(connection) = self.connections.iter_mut().find(|l| l.peer == to) else {
            return false;
        };
        let pushed = connection.push(group, message);
        connection.metrics.messages_dropped.add(u64::from(!pushed));
        pushed
    }

    /// The groups whose entries may have been lost with the last connection to a node, in ascending
    /// order, each once.
    pub(crate) fn take_recent_appends(&mut self, to: NodeId) -> Vec<GroupId> {
        let connection = self.connections.iter_mut().find(|l| l.peer == to);
        connection.map(|l| l.recent_appends.take()).unwrap_or_default()
    }

    /// A lane that was up and that this side gave up since the last call.
    pub(crate) fn take_lost(&mut self) -> Option<NodeId> {
        self.lost.pop()
    }

    /// Puts what is said for all groups on its lane, in the place of what was said before and has
    /// not left. False if it was dropped.
    pub(crate) fn push_to_node(&mut self, to: NodeId, message: NodeMessage) -> bool {
        let Some(connection) = self.established(to).filter(|l| l.features & FEATURE_BEATS != 0)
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

    /// Whether the node at the other end of a lane understands beats.
    pub(crate) fn speaks_beats(&self, node: NodeId) -> bool {
        self.connections.iter().any(|l| l.peer == node && l.features & FEATURE_BEATS != 0)
    }

    /// Which version of commands the node at the other end of a lane understands.
    pub(crate) fn command_version(&self, node: NodeId) -> u8 {
        self.connections.iter().find(|l| l.peer == node).map_or(0, |l| l.command_version)
    }

    /// What a node said for all groups, behind its messages.
    pub(crate) fn next_node_message(&mut self, from: NodeId) -> Option<NodeMessage> {
        self.connections.iter_mut().find(|l| l.peer == from)?.inbox.take_node_message()
    }

    /// Whether pieces of snapshots, answers and notes for a node have to wait.
    pub(crate) fn is_full(&mut self, to: NodeId) -> bool {
        self.established(to).is_some_and(|connection| connection.bulk.len() > BULK_BYTES_MAX)
    }

    /// Puts a piece of a snapshot, or the answer to one, on its lane. False if it cannot go there.
    pub(crate) fn push_bulk(&mut self, to: NodeId, bulk: &Bulk) -> bool {
        let needed = match bulk {
            Bulk::Note(_) => FEATURE_NOTES,
            Bulk::Piece(_) | Bulk::Answer(_) => FEATURE_SNAPSHOTS,
        };
        let Some(connection) = self.established(to).filter(|l| l.features & needed != 0) else {
            return false;
        };
        if connection.bulk.len() > BULK_BYTES_MAX {
            // A peer that sends and never reads: what it is owed does not pile up. What matters is
            // told again.
            connection.metrics.messages_dropped.add(1);
            return false;
        }
        bulk.seal_into(&mut connection.bulk);
        true
    }

    /// What bulk frames of a node have brought, behind its messages.
    pub(crate) fn next_bulk(&mut self, from: NodeId) -> Option<Bulk> {
        self.connections.iter_mut().find(|l| l.peer == from)?.inbox.take_bulk()
    }

    /// Hands everything on the lanes to their sockets, one frame per lane.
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

    /// Dials what is due, and gives up on who does not answer.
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
                    tracing::warn!(peer = %connection.peer, "the lane is silent");
                    sockets.close(*socket, false);
                    connection.down(self.own.node, now);
                    self.lost.push(connection.peer);
                }
                _ => {}
            }
        }
    }

    /// When something is due next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self.connections.iter().filter_map(|l| match &l.state {
            State::Down { again } => *again,
            State::Dialing { until, .. } | State::Handshaking { until, .. } => Some(*until),
            State::Up { .. } => l.unheard_since.map(|since| since + SILENCE_MAX),
        });
        deadlines.min()
    }

    /// A dialled connection stands: say hello.
    pub(crate) fn connected(&mut self, id: SocketId, now: Instant, sockets: &mut Sockets) {
        let dialing = |l: &&mut PeerConnection| matches!(l.state, State::Dialing { socket, .. } if socket == id);
        let Some(connection) = self.connections.iter_mut().find(dialing) else {
            return;
        };
        match self.tls.as_ref().map(|tls| tls.dial(connection.peer)).transpose() {
            Ok(secure) => {
                if let Some(secure) = secure {
                    sockets.secure(id, Box::new(secure));
                }
            }
            Err(error) => {
                tracing::error!(peer = %connection.peer, %error, "a node cannot be dialed");
                return sockets.close(id, false);
            }
        }
        let known = self.peers.incarnation(connection.peer).unwrap_or(0);
        let mut session = Session::dial(self.own, connection.peer).not_before(known);
        self.hello.clear();
        // Without input a dialling session has nothing to refuse: it writes its hello.
        let _ = session.on_bytes(&mut BytesMut::new(), &mut self.hello);
        if let Some(output) = sockets.output(id) {
            output.extend_from_slice(&self.hello);
        }
        connection.state =
            State::Handshaking { socket: id, session, until: now + HANDSHAKE_TIMEOUT };
    }

    /// A peer dialled us and its hello was found good: answer, and the lane is up. An older
    /// connection of the same peer gives way.
    pub(crate) fn accept(
        &mut self,
        hello: &Hello,
        rest: &BytesMut,
        socket: SocketId,
        sockets: &mut Sockets,
    ) -> Result<NodeId, Refusal> {
        if !rest.is_empty() {
            // Who sends on before it is answered does not keep to the protocol.
            return Err(Refusal::NotOurs);
        }
        net::validate(hello, &self.own, &self.peers)?;
        let Some(connection) = self.connections.iter_mut().find(|l| l.peer == hello.node) else {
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

    /// Bytes came in on a lane. Messages are then taken with [`PeerConnections::next_message`].
    pub(crate) fn received(
        &mut self,
        id: SocketId,
        input: &mut BytesMut,
        now: Instant,
        metrics: &ShardMetrics,
    ) -> Result<PeerEvent, (NodeId, Refusal)> {
        let Some(connection) = self.connections.iter_mut().find(|l| l.socket() == Some(id)) else {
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

    /// The next message that came in on a lane.
    pub(crate) fn next_message(
        &mut self,
        from: NodeId,
    ) -> Result<Option<(GroupId, Message)>, net::FrameError> {
        match self.connections.iter_mut().find(|l| l.peer == from) {
            Some(connection) => {
                let next = connection.inbox.next()?;
                connection.metrics.messages_received.add(u64::from(next.is_some()));
                Ok(next)
            }
            None => Ok(None),
        }
    }

    /// The connection of a lane has ended. The peer, if its lane was up.
    pub(crate) fn closed(&mut self, id: SocketId, now: Instant) -> Option<NodeId> {
        let own = self.own.node;
        let connection = self.connections.iter_mut().find(|l| l.socket() == Some(id))?;
        let was_up = matches!(connection.state, State::Up { .. });
        connection.down(own, now);
        was_up.then_some(connection.peer)
    }

    /// Says what was wrong with a peer, once.
    pub(crate) fn log_refusal(&mut self, peer: NodeId, what: &dyn std::fmt::Display, now: Instant) {
        if let Some(connection) = self.connections.iter().find(|l| l.peer == peer) {
            connection.metrics.refused.add(1);
        }
        if self.log_limiter.allow(peer, &what.to_string(), now) {
            tracing::warn!(%peer, "the lane is closed: {what}");
        }
    }

    /// The peer that a lane's socket leads to.
    pub(crate) fn peer_of(&self, id: SocketId) -> Option<NodeId> {
        self.connections.iter().find(|l| l.socket() == Some(id)).map(|l| l.peer)
    }

    /// Whether a socket is a lane's.
    pub(crate) fn owns(&self, id: SocketId) -> bool {
        self.connections.iter().any(|l| l.socket() == Some(id))
    }
}
