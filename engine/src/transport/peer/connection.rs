//! One peer connection: its state and send queues.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use multi_raft::PeerShard;
use net::flow::{ChunkWindow, Class, Scheduler};
use net::identity::Dialer;
use net::relay::PathFinder;
use net::{Backoff, Bulk, Hello, Inbox, OutboxLimits, REVERSE_DIAL_WAIT, SocketId};
use raft_core::{Beat, BeatReply, GroupId, Message, NodeId, NodeMessage};

use super::paths::Inquiry;
use super::receive_size::ReceiveSize;
use super::recent_appends::RecentAppends;
use crate::api::view::NodeSpec;
use crate::telemetry::metrics::{PeerMetrics, ShardMetrics};

/// A connection is closed if a request gets no response for this long. The path is assumed broken
/// even if TCP is still retransmitting.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// Maximum queued bytes of requests and control messages, and of each other class of small frames.
pub(super) const QUEUE_BYTES_MAX: usize = 1 << 20;
/// The same for snapshot chunks. Those of a transfer that has timed out may still be queued.
const CHUNK_QUEUE_BYTES_MAX: usize = 2 * ChunkWindow::BYTES_MAX;
/// The number of pending dials after which the next address is tried. One may be a stranger's.
const PENDING_DIALS_MAX: usize = 16;

/// The state of a peer connection.
pub(super) enum State {
    /// Not connected. The dialing side retries at `again`.
    Down { again: Option<Instant> },
    /// The TCP connection is being opened.
    Dialing { socket: SocketId, until: Instant },
    /// The local hello was sent, and the peer's is pending.
    Handshaking { socket: SocketId, dialer: Box<Dialer>, until: Instant },
    /// Established.
    Up { socket: SocketId },
}

/// The connection to one shard of another node.
pub(super) struct PeerConnection {
    pub(super) peer: PeerShard,
    /// The number in the hellos of this connection.
    pub(super) number: u32,
    /// The peer's address in the node table.
    pub(super) addr: SocketAddr,
    /// The number of failed dials, which selects the next of the peer's addresses.
    pub(super) failed_dials: usize,
    /// The number of dials that the peer has answered, but was not ready for.
    pending_dials: usize,
    /// The next dial uses the address and the TLS mode of the current one.
    repeats_dial: bool,
    pub(super) state: State,
    /// The current socket goes through a third node.
    pub(super) is_relayed: bool,
    pub(super) finder: PathFinder,
    pub(super) inquiry: Option<Inquiry>,
    pub(super) failed_inquiries: usize,
    /// The number of connections that this shard has relayed to the peer.
    pub(super) relays: usize,
    pub(super) backoff: Backoff,
    pub(super) scheduler: Scheduler,
    pub(super) inbox: Inbox,
    pub(super) receive_size: ReceiveSize,
    /// The latest unsent coalesced heartbeat and reply. They are sent before Raft messages.
    pub(super) beat: Option<Beat>,
    pub(super) beat_reply: Option<BeatReply>,
    /// The groups that recently sent entries.
    pub(super) recent_appends: RecentAppends,
    pub(super) metrics: Arc<PeerMetrics>,
    /// The peer's latest hello.
    pub(super) hello: Option<Hello>,
    /// A queued message expects a reply.
    pub(super) asking: bool,
    /// When the first request since the last received data was sent.
    pub(super) unheard_since: Option<Instant>,
    /// Added to the timeout until data is received, because one side was busy.
    pub(super) grace: Duration,
}

impl PeerConnection {
    /// Whether `nodes` contains this peer at the same address.
    pub(super) fn is_wanted(&self, nodes: &[NodeSpec]) -> bool {
        nodes.iter().any(|node| (node.id, node.peer_addr) == (self.peer.node(), self.addr))
    }

    /// Creates the first connection to a node, whose shard count is assumed to be the local one
    /// until its hello arrives.
    pub(super) fn new(
        own: &Hello,
        node: &NodeSpec,
        outbox: OutboxLimits,
        metrics: &ShardMetrics,
        now: Instant,
    ) -> Self {
        let peer = PeerShard::new(node.id, own.shard, own.shards);
        let reverse = (own.shard == 0).then(|| now + REVERSE_DIAL_WAIT);
        let state = State::Down { again: if own.node < node.id { Some(now) } else { reverse } };
        let metrics = metrics.peers.of(node.id);
        Self { state, ..Self::idle(own.node, peer, own.shard, node.peer_addr, outbox, metrics) }
    }

    /// Creates a connection that is down and not due to be dialed.
    pub(super) fn idle(
        own: NodeId,
        peer: PeerShard,
        number: u32,
        addr: SocketAddr,
        outbox: OutboxLimits,
        metrics: Arc<PeerMetrics>,
    ) -> Self {
        Self {
            peer,
            number,
            addr,
            failed_dials: 0,
            pending_dials: 0,
            repeats_dial: false,
            is_relayed: false,
            finder: PathFinder::default(),
            inquiry: None,
            failed_inquiries: 0,
            relays: 0,
            state: State::Down { again: None },
            backoff: Backoff::new(own.0 << 32 | peer.node().0 << 16 | u64::from(number)),
            scheduler: Scheduler::new(outbox),
            inbox: Inbox::new(),
            receive_size: ReceiveSize::INITIAL,
            beat: None,
            beat_reply: None,
            recent_appends: RecentAppends::default(),
            metrics,
            hello: None,
            asking: false,
            unheard_since: None,
            grace: Duration::ZERO,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(self.state, State::Up { .. })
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
        if let Some(reply) = self.beat_reply.take() {
            net::seal_node_message(&NodeMessage::BeatReply(reply), output);
        }
        if let Some(beat) = self.beat.take() {
            net::seal_node_message(&NodeMessage::Beat(beat), output);
        }
    }

    /// Queues a message. Returns false if it was dropped.
    #[inline(always)]
    pub(super) fn push(&mut self, group: GroupId, message: &Message) -> bool {
        let has_entries = matches!(message, Message::AppendEntries(m) if !m.entries.is_empty());
        if has_entries {
            // Record it even while disconnected, so that the loss is reported on reconnect.
            self.recent_appends.note(group);
        }
        if !matches!(self.state, State::Up { .. }) {
            return false;
        }
        // An empty AppendEntries may get no reply.
        self.asking |= has_entries || matches!(message, Message::Heartbeat(_));
        self.scheduler.push(group, message)
    }

    /// Queues a bulk frame. Returns false if the peer is disconnected or has a full queue.
    pub(super) fn push_bulk(&mut self, class: Class, bulk: &Bulk) -> bool {
        if !self.is_up() {
            return false;
        }
        if self.is_full(class) {
            // Bound the queue of a peer that sends but never reads. Necessary frames are sent
            // again.
            self.metrics.messages_dropped.add(1);
            return false;
        }
        bulk.seal_into(self.scheduler.queue(class));
        true
    }

    pub(super) fn is_full(&self, class: Class) -> bool {
        let bytes_max =
            if class == Class::Snapshots { CHUNK_QUEUE_BYTES_MAX } else { QUEUE_BYTES_MAX };
        self.scheduler.queued_bytes(class) > bytes_max
    }

    /// Returns when the connection times out unless data is received.
    pub(super) fn silence_deadline(&self) -> Option<Instant> {
        self.unheard_since.map(|since| since + SILENCE_MAX + self.grace)
    }

    pub(super) fn up(
        &mut self,
        socket: SocketId,
        hello: &Hello,
        is_relayed: bool,
        uptime: Duration,
    ) {
        self.is_relayed = is_relayed;
        let path = if self.is_relayed { " through a relay" } else { "" };
        tracing::info!(peer = %self.peer.node(), connection = self.number, "peer connected{path}");
        self.state = State::Up { socket };
        self.metrics.connects.add(1);
        self.backoff.reset();
        (self.failed_inquiries, self.pending_dials) = (0, 0);
        self.scheduler.clear();
        self.scheduler.measure_path(uptime);
        (self.inbox, self.receive_size) = (Inbox::new(), ReceiveSize::INITIAL);
        (self.beat, self.beat_reply) = (None, None);
        self.hello = Some(*hello);
        (self.asking, self.unheard_since, self.grace) = (false, None, Duration::ZERO);
    }

    /// Records that the peer is not ready for the current dial, which is then repeated soon.
    pub(super) fn dial_is_pending(&mut self) {
        self.backoff.shorten();
        self.pending_dials += 1;
        self.repeats_dial = !self.pending_dials.is_multiple_of(PENDING_DIALS_MAX);
    }

    pub(super) fn down(&mut self, own: NodeId, now: Instant) {
        if matches!(self.state, State::Up { .. }) {
            tracing::info!(peer = %self.peer.node(), connection = self.number, "peer disconnected");
        } else if !std::mem::take(&mut self.repeats_dial) {
            self.failed_dials += 1;
        }
        self.metrics.up.set(0);
        self.scheduler.clear();
        // Connection 0 carries the node table, from which the peer learns where to dial the others.
        let reverse = (self.number == 0).then(|| now + REVERSE_DIAL_WAIT);
        let again = (own < self.peer.node()).then(|| now + self.backoff.next_wait()).or(reverse);
        (self.state, self.is_relayed) = (State::Down { again }, false);
    }
}
