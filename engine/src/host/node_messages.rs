//! Carries node messages between the [`Messenger`], the peer connections and the handler.
//!
//! Only shard 0 does this, over its connections to the other shards 0.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use multi_raft::PeerShard;
use net::flow::Class;
use net::{NODE_MESSAGES_TAG, SocketId};
use raft_core::NodeId;

use super::Host;
use crate::api::messenger::{MessageHandler, Messenger};
use crate::api::waker::{ConnectionWaker, WakeQueue};
use crate::transport::client::NO_CONNECTION;
use crate::transport::node_messages::{MessageStream, StreamError};

/// The most bytes that a peer gets per turn.
const CHUNK_BYTES: usize = 128 << 10;
/// After the handler has spent this long on one node's messages, the rest waits for the next turn.
const HANDLER_TIME: Duration = Duration::from_millis(1);

/// The state of node messages on shard 0.
pub(super) struct NodeMessages {
    messenger: Messenger,
    handler: Arc<MessageHandler>,
    /// Woken by the messenger.
    waker: ConnectionWaker,
    /// Messages or credit may be waiting.
    has_backlog: bool,
    links: BTreeMap<NodeId, Link>,
}

/// The stream on the connection to one node.
struct Link {
    peer: PeerShard,
    /// Known once a chunk has arrived.
    socket: Option<SocketId>,
    stream: MessageStream,
}

impl NodeMessages {
    pub(super) fn new(
        own: NodeId,
        (messenger, handler): (Messenger, Arc<MessageHandler>),
        queue: Arc<dyn WakeQueue>,
    ) -> Self {
        let waker = ConnectionWaker::new(queue, NO_CONNECTION);
        messenger.attach(own, waker.clone());
        Self { messenger, handler, waker, has_backlog: false, links: BTreeMap::new() }
    }
}

impl Drop for NodeMessages {
    fn drop(&mut self) {
        self.messenger.detach();
    }
}

impl Host {
    /// Whether node messages may be waiting for room on a connection.
    pub(super) fn has_node_message_backlog(&self) -> bool {
        self.node_messages.as_ref().is_some_and(|state| state.has_backlog)
    }

    /// Starts a new stream on a connection that has just been established.
    pub(super) fn open_node_messages(&mut self, peer: PeerShard) {
        self.close_node_messages(peer.node());
        // The peer's program may have no handler.
        let features = self.peers.hello(peer).map_or(0, |hello| hello.features);
        let has_handler = features & net::FEATURE_NODE_MESSAGES != 0;
        if let Some(state) = self.node_messages.as_mut().filter(|_| has_handler) {
            let link = Link { peer, socket: None, stream: MessageStream::default() };
            state.links.insert(peer.node(), link);
            state.messenger.connect(peer.node());
        }
    }

    pub(super) fn close_node_messages(&mut self, node: NodeId) {
        if let Some(state) = &mut self.node_messages {
            state.links.remove(&node);
            state.messenger.disconnect(node);
        }
    }

    /// Delivers received and local messages, and moves queued ones to the peer connections.
    pub(super) fn flush_node_messages(&mut self) {
        let Some(state) = &mut self.node_messages else { return };
        if !state.waker.take_wakeup() && !state.has_backlog {
            return;
        }
        // A backlog means unsent output or awaited credit, and either causes another turn.
        state.has_backlog = false;
        let mut violations = Vec::new();
        for (node, Link { peer, socket, stream }) in &mut state.links {
            match deliver(stream, *node, &*state.handler, Instant::now() + HANDLER_TIME) {
                Ok(true) => state.waker.wake(),
                Ok(false) => {}
                Err(error) => violations.extend(socket.map(|socket| (socket, *node, error))),
            }
            if !self.peers.has_room_for(*peer, CHUNK_BYTES) {
                state.has_backlog = true;
                continue;
            }
            let mut chunk = vec![NODE_MESSAGES_TAG];
            let next = || state.messenger.take(*node);
            state.has_backlog |= stream.fill(&mut chunk, CHUNK_BYTES, next);
            if chunk.len() > 1 {
                let is_queued =
                    self.peers.push_note(*node, Class::Requests, |to| to == *peer, || chunk.into());
                debug_assert!(is_queued, "the connection has room for a chunk");
            }
        }
        let (own, deadline) = (self.view.node(), Instant::now() + HANDLER_TIME);
        while let Some(message) = state.messenger.take(own) {
            (state.handler)(own, &message);
            if Instant::now() >= deadline {
                state.waker.wake();
                break;
            }
        }
        for (socket, node, error) in violations {
            self.refuse_node_messages(socket, node, &error);
        }
    }

    /// Processes a chunk of a peer's stream.
    pub(super) fn receive_node_messages(&mut self, id: SocketId, from: PeerShard, chunk: &[u8]) {
        let (node, deadline) = (from.node(), self.work.now + HANDLER_TIME);
        let received = self.node_messages.as_mut().and_then(|state| {
            let link = state.links.get_mut(&node).filter(|link| link.peer == from)?;
            (link.socket, state.has_backlog) = (Some(id), true);
            // The connection may close before the end of this turn, so deliver now if time allows.
            Some(link.stream.receive(chunk).and_then(|()| match Instant::now() < deadline {
                true => deliver(&mut link.stream, node, &*state.handler, deadline).map(drop),
                false => Ok(()),
            }))
        });
        match received {
            Some(Ok(())) => {}
            Some(Err(error)) => self.refuse_node_messages(id, node, &error),
            None => self.metrics.peers_refused.add(1),
        }
    }

    fn refuse_node_messages(&mut self, id: SocketId, node: NodeId, error: &StreamError) {
        self.close_node_messages(node);
        self.peers.log_refusal(node, error, self.work.now);
        self.refuse(id);
    }
}

/// Delivers one message, and more until `deadline`. Returns whether more wait.
fn deliver(
    stream: &mut MessageStream,
    from: NodeId,
    handler: &MessageHandler,
    deadline: Instant,
) -> Result<bool, StreamError> {
    stream.deliver(|message| {
        handler(from, message);
        Instant::now() < deadline
    })
}
