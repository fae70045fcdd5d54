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

use self::connection::{Lane, SILENCE_MAX, State};
use crate::api::limits::Limits;
use crate::api::view::NodeSpec;
use crate::telemetry::log_limiter::Complaints;
use crate::telemetry::metrics::ShardMetrics;

/// How long a peer may take to accept a connection.
const DIAL_WAIT: Duration = Duration::from_secs(1);
/// Pieces of snapshots, answers and notes that wait for a lane, in bytes; there is one piece at a
/// time.
const BULK_BYTES_MAX: usize = 1 << 20;

/// The lanes of one shard.
pub(crate) struct Lanes {
    own: Hello,
    /// The nodes that may talk to us, with the newest run of each that was seen.
    peers: Peers,
    lanes: Vec<Lane>,
    hello: Vec<u8>,
    outbox: OutboxLimits,
    /// Bytes for one peer that the kernel has not taken: beyond it messages wait in the outbox,
    /// then drop.
    unsent_bytes_max: usize,
    tls: Option<Tls>,
    complaints: Complaints<NodeId>,
    /// Lanes that were up and were given up here; see [`Lanes::take_lost`].
    lost: Vec<NodeId>,
}

/// What became of bytes from a lane.
pub(crate) enum LaneNews {
    /// Nothing that concerns anybody else.
    None,
    /// The lane is up now.
    Up(NodeId),
    /// Messages, from this node.
    Messages(NodeId),
}

impl Lanes {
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
        let lanes = others.map(|node| Lane::new(&own, node, outbox, metrics, now));
        let lanes: Vec<Lane> = lanes.collect();
        let peers = Peers::new(lanes.iter().map(|l| l.peer));
        let unsent_bytes_max = limits.peer_unsent_bytes;
        Self {
            own,
            peers,
            lanes,
            hello: Vec::new(),
            outbox,
            unsent_bytes_max,
            lost: Vec::new(),
            tls,
            complaints: Complaints::new(),
        }
    }

    /// Whose lanes are up and will be given up by [`Lanes::set_nodes`].
    pub(crate) fn unwanted(&self, nodes: &[NodeSpec]) -> Vec<NodeId> {
        let up = self.lanes.iter().filter(|l| matches!(l.state, State::Up { .. }));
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
        self.lanes.retain(|lane| {
            let kept = lane.is_wanted(nodes);
            if !kept {
                tracing::info!(peer = %lane.peer, addr = %lane.addr, "the lane is given up");
                lane.socket().into_iter().for_each(|socket| sockets.close(socket, false));
                self.peers.expel(lane.peer);
            }
            kept
        });
        for node in nodes.iter().filter(|n| n.id != own.node) {
            if self.lanes.iter().all(|lane| lane.peer != node.id) {
                self.peers.admit(node.id);
                self.lanes.push(Lane::new(&own, node, self.outbox, metrics, now));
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
        self.lanes.iter().any(|l| l.peer == node && matches!(l.state, State::Up { .. }))
    }

    /// Whether there is any other node.
    pub(crate) fn has_peers(&self) -> bool {
        !self.lanes.is_empty()
    }

    /// The nodes whose lanes are up.
    pub(crate) fn up(&self) -> Vec<NodeId> {
        let up = self.lanes.iter().filter(|l| matches!(l.state, State::Up { .. }));
        up.map(|l| l.peer).collect()
    }

    fn lane_up(&mut self, to: NodeId) -> Option<&mut Lane> {
        let up = |l: &&mut Lane| l.peer == to && matches!(l.state, State::Up { .. });
        self.lanes.iter_mut().find(up)
    }

    /// Puts a message on its lane. False if it was dropped.
    pub(crate) fn push(&mut self, to: NodeId, group: GroupId, message: &Message) -> bool {
        let Some(lane) = self.lanes.iter_mut().find(|l| l.peer == to) else { return false };
        let pushed = lane.push(group, message);
        lane.metrics.messages_dropped.add(u64::from(!pushed));
        pushed
    }

    /// The groups whose entries may have been lost with the last connection to a node, in ascending
    /// order, each once.
    pub(crate) fn take_unanswered(&mut self, to: NodeId) -> Vec<GroupId> {
        let lane = self.lanes.iter_mut().find(|l| l.peer == to);
        lane.map(|l| l.unanswered.take()).unwrap_or_default()
    }

    /// A lane that was up and that this side gave up since the last call.
    pub(crate) fn take_lost(&mut self) -> Option<NodeId> {
        self.lost.pop()
    }

    /// Puts what is said for all groups on its lane, in the place of what was said before and has
    /// not left. False if it was dropped.
    pub(crate) fn push_to_node(&mut self, to: NodeId, message: NodeMessage) -> bool {
        let Some(lane) = self.lane_up(to).filter(|l| l.features & FEATURE_BEATS != 0) else {
            return false;
        };
        match message {
            NodeMessage::Beat(beat) => {
                lane.asking = true;
                lane.beat = Some(beat);
            }
            NodeMessage::BeatReply(reply) => lane.beat_reply = Some(reply),
        }
        true
    }

    /// Whether the node at the other end of a lane understands beats.
    pub(crate) fn speaks_beats(&self, node: NodeId) -> bool {
        self.lanes.iter().any(|l| l.peer == node && l.features & FEATURE_BEATS != 0)
    }

    /// Which version of commands the node at the other end of a lane understands.
    pub(crate) fn command_version(&self, node: NodeId) -> u8 {
        self.lanes.iter().find(|l| l.peer == node).map_or(0, |l| l.command_version)
    }

    /// What a node said for all groups, behind its messages.
    pub(crate) fn next_node_message(&mut self, from: NodeId) -> Option<NodeMessage> {
        self.lanes.iter_mut().find(|l| l.peer == from)?.inbox.take_node_message()
    }

    /// Whether pieces of snapshots, answers and notes for a node have to wait.
    pub(crate) fn is_full(&mut self, to: NodeId) -> bool {
        self.lane_up(to).is_some_and(|lane| lane.bulk.len() > BULK_BYTES_MAX)
    }

    /// Puts a piece of a snapshot, or the answer to one, on its lane. False if it cannot go there.
    pub(crate) fn push_bulk(&mut self, to: NodeId, bulk: &Bulk) -> bool {
        let needed = match bulk {
            Bulk::Note(_) => FEATURE_NOTES,
            Bulk::Piece(_) | Bulk::Answer(_) => FEATURE_SNAPSHOTS,
        };
        let Some(lane) = self.lane_up(to).filter(|l| l.features & needed != 0) else {
            return false;
        };
        if lane.bulk.len() > BULK_BYTES_MAX {
            // A peer that sends and never reads: what it is owed does not pile up. What matters is
            // told again.
            lane.metrics.messages_dropped.add(1);
            return false;
        }
        bulk.seal_into(&mut lane.bulk);
        true
    }

    /// What bulk frames of a node have brought, behind its messages.
    pub(crate) fn next_bulk(&mut self, from: NodeId) -> Option<Bulk> {
        self.lanes.iter_mut().find(|l| l.peer == from)?.inbox.take_bulk()
    }

    /// Hands everything on the lanes to their sockets, one frame per lane.
    pub(crate) fn flush(&mut self, now: Instant, sockets: &mut Sockets, metrics: &ShardMetrics) {
        for lane in &mut self.lanes {
            let State::Up { socket } = lane.state else {
                continue;
            };
            let beats = lane.beat.is_some() || lane.beat_reply.is_some();
            let nothing = lane.outbox.is_empty() && lane.bulk.is_empty() && !beats;
            if nothing || sockets.pending_output(socket) > self.unsent_bytes_max {
                continue;
            }
            if let Some(output) = sockets.output(socket) {
                let before = output.len();
                if beats {
                    lane.seal_beats(output);
                }
                let beats_bytes = output.len() - before;
                let bytes = beats_bytes + lane.outbox.seal_into(output) + lane.bulk.len();
                output.append(&mut lane.bulk);
                metrics.frames_sent.add(1);
                lane.metrics.frames_sent.add(1);
                lane.metrics.bytes_sent.add(bytes as u64);
                if std::mem::take(&mut lane.asking) {
                    lane.unheard_since.get_or_insert(now);
                }
            }
        }
    }

    /// Dials what is due, and gives up on who does not answer.
    pub(crate) fn advance_to(&mut self, now: Instant, sockets: &mut Sockets) {
        for lane in &mut self.lanes {
            lane.unanswered.forget(now);
            match &lane.state {
                State::Down { again: Some(at) } if *at <= now => {
                    let socket = sockets.connect(lane.addr);
                    lane.state = State::Dialing { socket, until: now + DIAL_WAIT };
                }
                State::Dialing { socket, until } | State::Greeting { socket, until, .. }
                    if *until <= now =>
                {
                    sockets.close(*socket, false);
                    lane.down(self.own.node, now);
                }
                State::Up { socket } if lane.is_silent(now) => {
                    tracing::warn!(peer = %lane.peer, "the lane is silent");
                    sockets.close(*socket, false);
                    lane.down(self.own.node, now);
                    self.lost.push(lane.peer);
                }
                _ => {}
            }
        }
    }

    /// When something is due next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self.lanes.iter().filter_map(|l| match &l.state {
            State::Down { again } => *again,
            State::Dialing { until, .. } | State::Greeting { until, .. } => Some(*until),
            State::Up { .. } => l.unheard_since.map(|since| since + SILENCE_MAX),
        });
        deadlines.min()
    }

    /// A dialled connection stands: say hello.
    pub(crate) fn connected(&mut self, id: SocketId, now: Instant, sockets: &mut Sockets) {
        let dialing =
            |l: &&mut Lane| matches!(l.state, State::Dialing { socket, .. } if socket == id);
        let Some(lane) = self.lanes.iter_mut().find(dialing) else {
            return;
        };
        match self.tls.as_ref().map(|tls| tls.dial(lane.peer)).transpose() {
            Ok(secure) => {
                if let Some(secure) = secure {
                    sockets.secure(id, Box::new(secure));
                }
            }
            Err(error) => {
                tracing::error!(peer = %lane.peer, %error, "a node cannot be dialed");
                return sockets.close(id, false);
            }
        }
        let known = self.peers.incarnation(lane.peer).unwrap_or(0);
        let mut session = Session::dial(self.own, lane.peer).not_before(known);
        self.hello.clear();
        // Without input a dialling session has nothing to refuse: it writes its hello.
        let _ = session.on_bytes(&mut BytesMut::new(), &mut self.hello);
        if let Some(output) = sockets.output(id) {
            output.extend_from_slice(&self.hello);
        }
        lane.state = State::Greeting { socket: id, session, until: now + HANDSHAKE_TIMEOUT };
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
        let Some(lane) = self.lanes.iter_mut().find(|l| l.peer == hello.node) else {
            return Err(Refusal::UnknownNode { node: hello.node });
        };
        if let Some(old) = lane.socket() {
            sockets.close(old, false);
        }
        self.peers.observe(hello);
        if let Some(output) = sockets.output(socket) {
            net::encode_hello(&self.own.answer_to(hello), output);
        }
        lane.up(socket, hello);
        Ok(lane.peer)
    }

    /// Bytes came in on a lane. Messages are then taken with [`Lanes::next_message`].
    pub(crate) fn received(
        &mut self,
        id: SocketId,
        input: &mut BytesMut,
        now: Instant,
        metrics: &ShardMetrics,
    ) -> Result<LaneNews, (NodeId, Refusal)> {
        let Some(lane) = self.lanes.iter_mut().find(|l| l.socket() == Some(id)) else {
            return Ok(LaneNews::None);
        };
        if let Some(since) = lane.unheard_since.take() {
            metrics.stages.replicate.record(now.saturating_duration_since(since));
        }
        lane.metrics.bytes_received.add(input.len() as u64);
        let mut news = LaneNews::None;
        if let State::Greeting { session, .. } = &mut lane.state {
            match session.on_bytes(input, &mut self.hello) {
                Ok(SessionEvent::Waiting) => return Ok(LaneNews::None),
                Ok(SessionEvent::Established(hello)) => {
                    self.peers.observe(&hello);
                    lane.up(id, &hello);
                    news = LaneNews::Up(lane.peer);
                }
                Err(refusal) => return Err((lane.peer, refusal)),
            }
        }
        if !input.is_empty() {
            lane.inbox.feed_from(input);
            if matches!(news, LaneNews::None) {
                news = LaneNews::Messages(lane.peer);
            }
        }
        Ok(news)
    }

    /// The next message that came in on a lane.
    pub(crate) fn next_message(
        &mut self,
        from: NodeId,
    ) -> Result<Option<(GroupId, Message)>, net::FrameError> {
        match self.lanes.iter_mut().find(|l| l.peer == from) {
            Some(lane) => {
                let next = lane.inbox.next()?;
                lane.metrics.messages_received.add(u64::from(next.is_some()));
                Ok(next)
            }
            None => Ok(None),
        }
    }

    /// The connection of a lane has ended. The peer, if its lane was up.
    pub(crate) fn closed(&mut self, id: SocketId, now: Instant) -> Option<NodeId> {
        let own = self.own.node;
        let lane = self.lanes.iter_mut().find(|l| l.socket() == Some(id))?;
        let was_up = matches!(lane.state, State::Up { .. });
        lane.down(own, now);
        was_up.then_some(lane.peer)
    }

    /// Says what was wrong with a peer, once.
    pub(crate) fn complain(&mut self, peer: NodeId, what: &dyn std::fmt::Display, now: Instant) {
        if let Some(lane) = self.lanes.iter().find(|l| l.peer == peer) {
            lane.metrics.refused.add(1);
        }
        if self.complaints.is_new(peer, &what.to_string(), now) {
            tracing::warn!(%peer, "the lane is closed: {what}");
        }
    }

    /// The peer that a lane's socket leads to.
    pub(crate) fn peer_of(&self, id: SocketId) -> Option<NodeId> {
        self.lanes.iter().find(|l| l.socket() == Some(id)).map(|l| l.peer)
    }

    /// Whether a socket is a lane's.
    pub(crate) fn owns(&self, id: SocketId) -> bool {
        self.lanes.iter().any(|l| l.socket() == Some(id))
    }
}
