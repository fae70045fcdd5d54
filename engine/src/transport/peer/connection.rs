//! One peer connection: its state and send queues.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use net::{Backoff, Hello, Inbox, Outbox, OutboxLimits, Session, SocketId};
use raft_core::{Beat, BeatReply, GroupId, Message, NodeId, NodeMessage};

use super::recent_appends::RecentAppends;
use crate::api::view::NodeSpec;
use crate::telemetry::metrics::{PeerMetrics, ShardMetrics};

/// A connection is closed if a request gets no response for this long. The path is assumed broken
/// even if TCP is still retransmitting.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(4);

/// The state of a peer connection.
pub(super) enum State {
    /// Not connected. The dialing side retries at `again`.
    Down { again: Option<Instant> },
    /// The TCP connection is being opened.
    Dialing { socket: SocketId, until: Instant },
    /// The local hello was sent, and the peer's is pending.
    Handshaking { socket: SocketId, session: Session, until: Instant },
    /// Established.
    Up { socket: SocketId },
}

/// The connection to the same shard of one other node.
pub(super) struct PeerConnection {
    pub(super) peer: NodeId,
    pub(super) addr: SocketAddr,
    pub(super) state: State,
    pub(super) backoff: Backoff,
    pub(super) outbox: Outbox,
    pub(super) inbox: Inbox,
    /// The latest unsent coalesced heartbeat and reply. They are sent before Raft messages.
    pub(super) beat: Option<Beat>,
    pub(super) beat_reply: Option<BeatReply>,
    /// Encoded snapshot chunks, their acknowledgements and control messages. They are sent after
    /// Raft messages.
    pub(super) bulk: Vec<u8>,
    /// The groups that recently sent entries.
    pub(super) recent_appends: RecentAppends,
    pub(super) metrics: Arc<PeerMetrics>,
    /// The feature flags from the peer's hello.
    pub(super) features: u32,
    /// The highest command version that the peer supports.
    pub(super) command_version: u8,
    /// A queued message expects a reply.
    pub(super) asking: bool,
    /// When the first request since the last received data was sent.
    pub(super) unheard_since: Option<Instant>,
}

impl PeerConnection {
    /// Whether `nodes` contains this peer at the same address.
    pub(super) fn is_wanted(&self, nodes: &[NodeSpec]) -> bool {
        nodes.iter().any(|node| (node.id, node.peer_addr) == (self.peer, self.addr))
    }

    pub(super) fn new(
        own: &Hello,
        node: &NodeSpec,
        outbox: OutboxLimits,
        metrics: &ShardMetrics,
        now: Instant,
    ) -> Self {
        Self {
            peer: node.id,
            addr: node.peer_addr,
            state: State::Down { again: (own.node < node.id).then_some(now) },
            backoff: Backoff::new(own.node.0 << 32 | node.id.0 << 16 | u64::from(own.shard)),
            outbox: Outbox::new(outbox),
            inbox: Inbox::new(),
            bulk: Vec::new(),
            beat: None,
            beat_reply: None,
            recent_appends: RecentAppends::default(),
            metrics: metrics.lanes.of(node.id),
            features: 0,
            command_version: 0,
            asking: false,
            unheard_since: None,
        }
    }

    pub(super) fn socket(&self) -> Option<SocketId> {
        match &self.state {
            State::Down { .. } => None,
            State::Dialing { socket, .. }
            | State::Handshaking { socket, .. }
            | State::Up { socket } => Some(*socket),
        }
    }

    pub(super) fn seal_beats(&mut self, output: &mut Vec<u8>) {
        let reply = self.beat_reply.take().map(NodeMessage::BeatReply);
        let beat = self.beat.take().map(NodeMessage::Beat);
        reply.iter().chain(&beat).for_each(|m| net::seal_node_message(m, output));
    }

    /// Queues a message. Returns false if it was dropped.
    pub(super) fn push(&mut self, group: GroupId, message: &Message) -> bool {
        if matches!(message, Message::AppendEntries(m) if !m.entries.is_empty()) {
            // Record it even while disconnected, so that the loss is reported on reconnect.
            self.recent_appends.note(group);
        }
        if !matches!(self.state, State::Up { .. }) {
            return false;
        }
        self.asking |= matches!(message, Message::AppendEntries(_) | Message::Heartbeat(_));
        self.outbox.push(group, message)
    }

    pub(super) fn is_silent(&self, now: Instant) -> bool {
        self.unheard_since.is_some_and(|since| since + SILENCE_MAX <= now)
    }

    pub(super) fn up(&mut self, socket: SocketId, hello: &Hello) {
        tracing::info!(peer = %self.peer, "peer connected");
        self.state = State::Up { socket };
        self.metrics.ups.add(1);
        self.metrics.up.set(1);
        self.backoff.reset();
        self.outbox.clear();
        self.inbox = Inbox::new();
        self.bulk.clear();
        (self.beat, self.beat_reply) = (None, None);
        (self.features, self.command_version) = (hello.features, hello.command_version);
        (self.asking, self.unheard_since) = (false, None);
    }

    pub(super) fn down(&mut self, own: NodeId, now: Instant) {
        if matches!(self.state, State::Up { .. }) {
            tracing::info!(peer = %self.peer, "peer disconnected");
        }
        self.metrics.up.set(0);
        self.outbox.clear();
        self.bulk.clear();
        let again = (own < self.peer).then(|| now + self.backoff.next_wait());
        self.state = State::Down { again };
    }
}
