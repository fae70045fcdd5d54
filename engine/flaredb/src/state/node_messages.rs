//! Best-effort messages between the nodes. The first byte of a message selects its receiver.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use engine::{Messenger, NodeId, NodeView};

use super::{Server, founders, memory, notifications, peers, pubsub, scripts, sequencing, users};
use crate::kv::{blocking, events};

/// How long a peer that is up may take to connect to a node that has started. Covers a redial.
const FIRST_CONNECTION_MS: u64 = 2000;

impl Server {
    /// Returns the queues of outgoing node messages. Pass a clone to the engine builder's
    /// `node_messages`, with [`Server::receive_from_node`] as the handler.
    #[must_use]
    pub fn messenger(&self) -> &Messenger {
        &self.messenger
    }

    /// Sends a message to [`Server::receive_from_node`] of a node, which may be this one. It
    /// arrives at most once, and never during this call. Returns `false` if it was dropped.
    pub(crate) fn send_to_node(&self, node: NodeId, message: impl Into<Bytes>) -> bool {
        self.messenger.send(node, message.into())
    }

    /// Call it before the engine starts: clients can connect sooner than the peers.
    pub(crate) fn expect_peers(&self) {
        self.expects_peers.store(true, Ordering::Relaxed);
    }

    /// Returns whether this node has only just started, and some peer has yet to connect. The time
    /// counts from the first call, because the uptime includes the recovery of the WAL.
    pub(crate) fn awaits_first_connections(&self, view: &NodeView, unix_ms: u64) -> bool {
        self.is_starting()
            && self.expects_peers.load(Ordering::Relaxed)
            && self.messenger.generation() + 1 < view.nodes().len() as u64
            && self.peers_awaited_ms.get_or_init(|| unix_ms).abs_diff(unix_ms) < FIRST_CONNECTION_MS
    }

    /// Processes a node message. Unknown and malformed ones are ignored, because a later version
    /// may add kinds.
    pub fn receive_from_node(&self, from: NodeId, message: &[u8]) {
        match message.first() {
            Some(&pubsub::TAG) => self.pubsub.receive(from, message),
            Some(&blocking::MESSAGE_TAG) => self.waiters().receive(from, &message[1..]),
            Some(&memory::TAG) => self.receive_memory_state(from, &message[1..]),
            Some(&scripts::TAG) => self.receive_scripts(from, &message[1..]),
            Some(&users::TAG) => self.receive_user_report(from, &message[1..]),
            Some(&events::TAG) => _ = self.receive_events(message),
            Some(&notifications::TAG) => _ = self.receive_event_classes(&message[1..]),
            Some(&sequencing::TAG) => _ = self.receive_sequencing(from, &message[1..]),
            Some(&peers::TAG) => _ = self.receive_from_peer(from, &message[1..]),
            Some(&founders::TAG) => self.note_founder(from),
            kind => tracing::debug!(%from, ?kind, "unknown node message ignored"),
        }
    }
}
