//! Carries node messages between the [`Messenger`], the peer connections and the handler.
//!
//! Only shard 0 does this, over its connections to the other shards 0.

use std::collections::BTreeMap;
use std::sync::Arc;

use multi_raft::PeerShard;
use net::{NODE_MESSAGES_TAG, SocketId};
use raft_core::NodeId;

use super::Host;
use crate::api::messenger::{MessageHandler, Messenger};
use crate::api::waker::{ConnectionWaker, WakeQueue};
use crate::transport::client::NO_CONNECTION;
use crate::transport::node_messages::MessageStream;

/// The most bytes that a peer gets per turn. They wait while its connection has as many unsent.
const CHUNK_BYTES: usize = 128 << 10;
/// Maximum messages from the local node to deliver per turn.
const LOCAL_MESSAGES_PER_TURN: usize = 256;

/// The state of node messages on shard 0.
pub(super) struct NodeMessages {
    messenger: Messenger,
    handler: Arc<MessageHandler>,
    /// Woken by the messenger.
    waker: ConnectionWaker,
    /// The last turn left messages in a queue.
    has_backlog: bool,
    streams: BTreeMap<NodeId, (PeerShard, MessageStream)>,
}

impl NodeMessages {
    pub(super) fn new(
        own: NodeId,
        (messenger, handler): (Messenger, Arc<MessageHandler>),
        queue: Arc<dyn WakeQueue>,
    ) -> Self {
        let waker = ConnectionWaker::new(queue, NO_CONNECTION);
        messenger.attach(own, waker.clone());
        Self { messenger, handler, waker, has_backlog: false, streams: BTreeMap::new() }
    }
}

impl Drop for NodeMessages {
    fn drop(&mut self) {
        self.messenger.detach();
    }
}

impl Host {
    /// Starts a new stream on a connection that has just been established.
    pub(super) fn open_node_messages(&mut self, peer: PeerShard) {
        self.close_node_messages(peer.node());
        let is_supported = self.peers.supports(peer.node(), net::FEATURE_NODE_MESSAGES);
        if let Some(state) = self.node_messages.as_mut().filter(|_| is_supported) {
            state.streams.insert(peer.node(), (peer, MessageStream::default()));
            state.messenger.connect(peer.node());
        }
    }

    pub(super) fn close_node_messages(&mut self, node: NodeId) {
        if let Some(state) = &mut self.node_messages {
            state.streams.remove(&node);
            state.messenger.disconnect(node);
        }
    }

    /// Moves queued messages to the peer connections, and delivers the local ones.
    pub(super) fn flush_node_messages(&mut self) {
        let Some(state) = &mut self.node_messages else { return };
        if !state.waker.take_wakeup() && !state.has_backlog {
            return;
        }
        // A backlog means unsent output, so the completion of a send causes another turn.
        state.has_backlog = false;
        for (node, (peer, stream)) in &mut state.streams {
            if self.peers.unsent_bytes(*peer, &self.sockets).is_none_or(|n| n >= CHUNK_BYTES) {
                state.has_backlog = true;
                continue;
            }
            let mut chunk = vec![NODE_MESSAGES_TAG];
            let next = || state.messenger.take(*node);
            state.has_backlog |= stream.fill(&mut chunk, CHUNK_BYTES, next);
            if chunk.len() > 1 {
                let is_queued = self.peers.push_note(*node, |to| to == *peer, || chunk.into());
                debug_assert!(is_queued, "the connection has room for a chunk");
            }
        }
        let own = self.view.node();
        for _ in 0..LOCAL_MESSAGES_PER_TURN {
            let Some(message) = state.messenger.take(own) else { return };
            (state.handler)(own, &message);
        }
        state.waker.wake();
    }

    /// Processes a chunk of a peer's stream.
    pub(super) fn receive_node_messages(&mut self, id: SocketId, from: PeerShard, chunk: &[u8]) {
        let node = from.node();
        let received = self.node_messages.as_mut().and_then(|state| {
            let (_, stream) = state.streams.get_mut(&node).filter(|(peer, _)| *peer == from)?;
            Some(stream.receive(chunk, |message| (state.handler)(node, message)))
        });
        match received {
            Some(Ok(())) => {}
            Some(Err(error)) => {
                self.close_node_messages(node);
                self.peers.log_refusal(node, &error, self.work.now);
                self.refuse(id);
            }
            None => self.metrics.peers_refused.add(1),
        }
    }
}
