//! The peer connections of a shard: one to each shard of another node with which it can share a
//! group. With equal shard counts, that is only the same shard.
//!
//! The node with the lower ID dials. The messages of a turn are sent together to each peer. While a
//! connection is down, its messages are dropped (Raft retransmits) and it is redialed with backoff.
//! See [`NodeView::set_peer_addrs`](crate::NodeView::set_peer_addrs) for peers that have moved.

mod connection;
mod establish;
pub(crate) mod handshake;
mod paths;
mod receive_size;
mod recent_appends;
pub(crate) mod relay;

use std::time::Instant;

use bytes::Bytes;
use multi_raft::PeerShard;
use net::flow::Class;
use net::identity::ClusterIdentity;
use net::log_limiter::LogLimiter;
use net::{Bulk, Hello, OutboxLimits, Peers, SocketId, Sockets, Tls};
use raft_core::{GroupId, Message, NodeId, NodeMessage};

use self::connection::{PeerConnection, QUEUE_BYTES_MAX, State};
use crate::api::limits::Limits;
use crate::api::view::NodeSpec;
use crate::telemetry::metrics::ShardMetrics;

/// Among more connections, a node is found by binary search.
const LINEAR_SEARCH_MAX: usize = 8;

/// The peer connections of one shard.
pub(crate) struct PeerConnections {
    own: Hello,
    cluster: ClusterIdentity,
    /// The nodes allowed to connect, with the latest incarnation seen of each.
    peers: Peers,
    /// Sorted by node, then by number.
    connections: Vec<PeerConnection>,
    outbox: OutboxLimits,
    /// Maximum bytes per peer that the kernel has not accepted. Above it, messages wait in the
    /// outbox, and are dropped once that is full.
    unsent_bytes_max: usize,
    is_congested: bool,
    /// A queue has refused bytes since the last flush.
    was_queue_full: bool,
    /// The origin of the schedulers' clock.
    started: Instant,
    tls: Option<Tls>,
    log_limiter: LogLimiter<NodeId>,
    /// Peers whose established connections were closed here; see [`PeerConnections::take_lost`].
    lost: Vec<PeerShard>,
}

/// The result of processing input from a peer.
pub(crate) enum PeerEvent {
    /// No action is needed.
    None,
    /// The handshake has completed.
    Up(PeerShard),
    /// Messages from this peer are ready.
    Messages(PeerShard),
}

impl PeerConnections {
    pub(crate) fn new(
        (own, cluster): (Hello, ClusterIdentity),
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
        let mut connections: Vec<PeerConnection> = connections.collect();
        connections.sort_by_key(|c| c.peer.node());
        let peers = Peers::new(connections.iter().map(|c| c.peer.node()));
        let unsent_bytes_max = limits.peer_unsent_bytes;
        Self {
            own,
            cluster,
            peers,
            connections,
            outbox,
            unsent_bytes_max,
            is_congested: false,
            was_queue_full: false,
            started: now,
            lost: Vec::new(),
            tls,
            log_limiter: LogLimiter::new(),
        }
    }

    /// Returns the connected peers that [`PeerConnections::set_nodes`] would disconnect.
    pub(crate) fn unwanted(&self, nodes: &[NodeSpec]) -> Vec<PeerShard> {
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
        self.connections.retain_mut(|connection| {
            let kept = connection.is_wanted(nodes);
            if !kept {
                tracing::info!(
                    peer = %connection.peer.node(), addr = %connection.addr,
                    "peer connection removed"
                );
                connection.socket().into_iter().for_each(|socket| sockets.close(socket, false));
                connection.cancel_inquiry(sockets);
                // A node that has only moved keeps its incarnation, which fences its old process.
                if nodes.iter().all(|node| node.id != connection.peer.node()) {
                    self.peers.expel(connection.peer.node());
                }
            }
            kept
        });
        for node in nodes.iter().filter(|n| n.id != own.node) {
            if self.connections.iter().all(|connection| connection.peer.node() != node.id) {
                self.peers.admit(node.id);
                self.insert(PeerConnection::new(&own, node, self.outbox, metrics, now));
            }
        }
    }

    fn insert(&mut self, new: PeerConnection) {
        let place = self.connections.partition_point(|c| c.peer.node() <= new.peer.node());
        self.connections.insert(place, new);
    }

    /// Finds the first connection to `node` that `is_wanted` selects. It must select no other node.
    #[inline(always)]
    fn find(
        &mut self,
        node: NodeId,
        is_wanted: impl Fn(PeerShard) -> bool,
    ) -> Option<&mut PeerConnection> {
        let mut rest = &mut self.connections[..];
        if rest.len() > LINEAR_SEARCH_MAX {
            let first = rest.partition_point(|c| c.peer.node() < node);
            rest = &mut rest[first..];
        }
        rest.iter_mut().find(|c| is_wanted(c.peer))
    }

    fn get_mut(&mut self, peer: PeerShard) -> Option<&mut PeerConnection> {
        self.find(peer.node(), |other| other == peer)
    }

    /// Returns this shard's hello.
    pub(crate) fn own(&self) -> &Hello {
        &self.own
    }

    pub(crate) fn cluster(&self) -> &ClusterIdentity {
        &self.cluster
    }

    /// Returns the nodes allowed to connect.
    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Whether all connections to `node` are established.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.of_node(node).next().is_some() && self.of_node(node).all(PeerConnection::is_up)
    }

    fn of_node(&self, node: NodeId) -> impl Iterator<Item = &PeerConnection> {
        let first = self.connections.partition_point(|c| c.peer.node() < node);
        self.connections[first..].iter().take_while(move |c| c.peer.node() == node)
    }

    /// Whether there is any other node.
    pub(crate) fn has_peers(&self) -> bool {
        !self.connections.is_empty()
    }

    /// Returns the nodes with an established connection.
    pub(crate) fn up(&self) -> Vec<NodeId> {
        let mut up =
            Vec::from_iter(self.connections.iter().filter(|c| c.is_up()).map(|c| c.peer.node()));
        up.dedup();
        up
    }

    fn established(&mut self, to: PeerShard) -> Option<&mut PeerConnection> {
        self.get_mut(to).filter(|c| c.is_up())
    }

    /// Queues a Raft message. Returns false if it was dropped.
    #[inline(always)]
    pub(crate) fn push(&mut self, to: NodeId, group: GroupId, message: &Message) -> bool {
        let Some(connection) = self.find(to, |peer| peer.serves(to, group)) else {
            return false;
        };
        let pushed = connection.push(group, message);
        if !pushed {
            connection.metrics.messages_dropped.add(1);
        }
        pushed
    }

    /// The groups whose entries may have been lost with the last connection to a node, in ascending
    /// order, each once. Their IDs have generation 0.
    pub(crate) fn take_recent_appends(&mut self, to: PeerShard) -> Vec<GroupId> {
        let connection = self.get_mut(to);
        connection.map(|c| c.recent_appends.take()).unwrap_or_default()
    }

    /// Takes a peer whose established connection has timed out or was replaced.
    pub(crate) fn take_lost(&mut self) -> Option<PeerShard> {
        self.lost.pop()
    }

    /// Queues a coalesced heartbeat or reply, replacing an unsent one. Returns false if it was
    /// dropped.
    pub(crate) fn push_to_node(&mut self, to: PeerShard, message: NodeMessage) -> bool {
        let Some(connection) = self.established(to) else {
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

    /// Returns the hello of the latest connection to a peer.
    pub(crate) fn hello(&self, peer: PeerShard) -> Option<Hello> {
        self.connections.iter().find(|c| c.peer == peer)?.hello
    }

    /// Takes the next coalesced heartbeat or reply. Call it after draining the Raft messages.
    pub(crate) fn next_node_message(&mut self, from: PeerShard) -> Option<NodeMessage> {
        self.get_mut(from)?.inbox.take_node_message()
    }

    /// Queues a control message for each connected shard of `to` that `is_for` selects. Returns
    /// false, and queues nothing, if the queue of one is full.
    pub(crate) fn push_note(
        &mut self,
        to: NodeId,
        class: Class,
        is_for: impl Fn(PeerShard) -> bool,
        note: impl FnOnce() -> Bytes,
    ) -> bool {
        let is_receiver = |c: &PeerConnection| c.peer.node() == to && c.is_up() && is_for(c.peer);
        if self.connections.iter().any(|c| is_receiver(c) && c.is_full(class)) {
            self.was_queue_full = true;
            return false;
        }
        let note = Bulk::Note(note());
        for connection in self.connections.iter_mut().filter(|c| is_receiver(c)) {
            connection.push_bulk(class, &note);
        }
        true
    }

    /// Queues a snapshot chunk or reply for the shard of its group. Returns false if the peer is
    /// disconnected or has a full queue.
    pub(crate) fn push_bulk(&mut self, to: NodeId, bulk: &Bulk) -> bool {
        let (group, class) = match bulk {
            Bulk::Piece(piece) => (piece.group, Class::Snapshots),
            Bulk::Answer(answer) => (answer.group, Class::Urgent),
            Bulk::Note(_) => unreachable!("control messages name their shards in push_note"),
        };
        let connection = self.find(to, |peer| peer.serves(to, group));
        connection.is_some_and(|connection| connection.push_bulk(class, bulk))
    }

    /// Queues a part of the stream with this tag, or returns false if it must wait. Uses at most
    /// half of the queue, which leaves room for control messages.
    pub(crate) fn push_stream(
        &mut self,
        to: PeerShard,
        class: Class,
        tag: u8,
        bytes: &[u8],
    ) -> bool {
        let Some(PeerConnection { scheduler, .. }) = self.established(to) else { return false };
        let has_room = scheduler.queued_bytes(class) + bytes.len() <= QUEUE_BYTES_MAX / 2;
        if has_room {
            Bulk::seal_tagged_note(tag, bytes, scheduler.queue(class));
        }
        self.was_queue_full |= !has_room;
        has_room
    }

    /// Whether many entries wait for a connection.
    pub(crate) fn has_entry_backlog(&self) -> bool {
        self.connections.iter().any(|c| c.is_full(Class::Entries))
    }

    /// Whether replies or control messages wait for the window of a connection.
    pub(crate) fn has_unsent_replies(&self) -> bool {
        let waits = |class| self.connections.iter().any(|c| c.scheduler.queued_bytes(class) > 0);
        waits(Class::Requests) || waits(Class::LargeReplies)
    }

    /// Whether a peer is connected, and a control message of `bytes` leaves room for others. The
    /// forwarding stream alone never takes that room.
    pub(crate) fn has_room_for(&mut self, to: PeerShard, bytes: usize) -> bool {
        let queued = self.established(to).map(|c| c.scheduler.queued_bytes(Class::Requests));
        queued.is_some_and(|queued| queued + bytes <= QUEUE_BYTES_MAX / 4 * 3)
    }

    /// Takes the next bulk frame. Call it after draining the Raft messages.
    pub(crate) fn next_bulk(&mut self, from: PeerShard) -> Option<Bulk> {
        self.get_mut(from)?.inbox.take_bulk()
    }

    /// Moves queued messages to the sockets, as far as flow control allows.
    pub(crate) fn flush(&mut self, now: Instant, sockets: &mut Sockets, metrics: &ShardMetrics) {
        self.is_congested = std::mem::take(&mut self.was_queue_full);
        for connection in &mut self.connections {
            let State::Up { socket } = connection.state else {
                continue;
            };
            let beats = connection.beat.is_some() || connection.beat_reply.is_some();
            if !beats && !connection.scheduler.has_output() {
                continue;
            } else if sockets.pending_output(socket) > self.unsent_bytes_max {
                self.is_congested = true;
                continue;
            }
            if let Some(output) = sockets.output(socket) {
                let before = output.len();
                if beats {
                    connection.seal_beats(output);
                }
                connection.scheduler.flush(|| self.started.elapsed(), output);
                let bytes = output.len() - before;
                metrics.frames_sent.add(1);
                connection.metrics.frames_sent.add(1);
                connection.metrics.bytes_sent.add(bytes as u64);
                if std::mem::take(&mut connection.asking) {
                    connection.unheard_since.get_or_insert(now);
                }
            }
        }
    }

    /// Frees the buffers of the connections that have no queued output.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.connections.iter_mut().for_each(|connection| connection.scheduler.shrink_to_fit());
    }

    /// Whether output may have been waiting for room at the last [`PeerConnections::flush`].
    pub(crate) fn is_congested(&self) -> bool {
        self.is_congested
    }

    /// Appends up to `max` Raft messages received from a peer to `out`, which must be empty.
    pub(crate) fn take_messages(
        &mut self,
        from: PeerShard,
        max: usize,
        out: &mut Vec<(GroupId, Message)>,
    ) -> Result<(), net::FrameError> {
        let started = self.started;
        let Some(connection) = self.get_mut(from) else {
            return Ok(());
        };
        let decoded = connection.inbox.decode(max, |group, message| out.push((group, message)));
        connection.scheduler.receive(&mut connection.inbox, || started.elapsed());
        connection.metrics.messages_received.add(out.len() as u64);
        decoded.map(drop)
    }

    /// Handles a closed socket. Returns the peer if the connection was established.
    pub(crate) fn closed(&mut self, id: SocketId, now: Instant) -> Option<PeerShard> {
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
        if let Some(connection) = self.of_node(peer).next() {
            connection.metrics.errors.add(1);
        }
        if self.log_limiter.allow(peer, &reason.to_string(), now) {
            tracing::warn!(%peer, "peer connection rejected: {reason}");
        }
    }

    /// Returns the peer of a socket.
    pub(crate) fn peer_of(&self, id: SocketId) -> Option<NodeId> {
        self.connections.iter().find(|c| c.socket() == Some(id)).map(|c| c.peer.node())
    }

    /// Whether a socket belongs to a peer connection.
    pub(crate) fn owns(&self, id: SocketId) -> bool {
        self.connections.iter().any(|c| c.socket() == Some(id))
    }
}
