//! Best-effort messages between nodes, which bypass Raft.
//!
//! Senders append to one bounded queue per node. Shard 0 drains the queues onto its peer
//! connections, so all messages from one node to another keep their order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use raft_core::NodeId;

use super::waker::ConnectionWaker;

/// The memory that a queued message is taken to need in addition to its bytes.
const OVERHEAD_BYTES: usize = 64;

/// Receives the sender and the bytes of a node message.
pub(crate) type MessageHandler = dyn Fn(NodeId, &[u8]) + Send + Sync;

/// Sends messages to the nodes of the cluster from any thread. Cheap to clone.
///
/// A message is delivered at most once, and never before one that this node sent earlier to the
/// same node. It is neither logged nor retransmitted: it is lost if the connection fails. Raft
/// traffic has priority.
///
/// Pass it to [`EngineBuilder::node_messages`](crate::EngineBuilder::node_messages). Without an
/// engine, a test or simulator carries the messages with [`Messenger::connect`] and
/// [`Messenger::take`].
#[derive(Clone, Debug, Default)]
pub struct Messenger(Arc<Mutex<Queues>>);

#[derive(Debug, Default)]
struct Queues {
    /// One queue per reachable node.
    by_node: BTreeMap<NodeId, Queue>,
    /// The local node, and the waker of the shard that drains the queues.
    engine: Option<(NodeId, ConnectionWaker)>,
    dropped: u64,
    generation: u64,
}

#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Bytes>,
    bytes: usize,
}

impl Queue {
    fn push(&mut self, message: Bytes) -> bool {
        let bytes = self.bytes + message.len() + OVERHEAD_BYTES;
        let fits =
            message.len() <= Messenger::MESSAGE_BYTES_MAX && bytes <= Messenger::QUEUE_BYTES_MAX;
        if fits {
            self.bytes = bytes;
            self.messages.push_back(message);
        }
        fits
    }
}

impl Messenger {
    /// The maximum size of a message.
    pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
    /// The maximum memory of the messages that wait for one node.
    pub const QUEUE_BYTES_MAX: usize = 32 << 20;

    /// Queues a message for a node, which may be the local one. Never waits for the network, and
    /// never calls the handler itself.
    ///
    /// Returns `false` if the message was dropped: the node is disconnected or accepts no node
    /// messages, its queue is full, or the message is too large.
    pub fn send(&self, to: NodeId, message: Bytes) -> bool {
        let mut queues = self.lock();
        let is_queued = queues.by_node.get_mut(&to).is_some_and(|queue| queue.push(message));
        queues.dropped += u64::from(!is_queued);
        queues.wake();
        is_queued
    }

    /// Queues a message for each of [`Messenger::peers`].
    pub fn broadcast(&self, message: &Bytes) {
        self.send_to_each(message, false);
    }

    /// Like [`Messenger::broadcast`], and queues it for this node too.
    pub fn send_to_all(&self, message: &Bytes) {
        self.send_to_each(message, true);
    }

    fn send_to_each(&self, message: &Bytes, includes_own: bool) {
        let queues = &mut *self.lock();
        let skipped = queues.own().filter(|_| !includes_own);
        for (_, queue) in queues.by_node.iter_mut().filter(|(node, _)| Some(**node) != skipped) {
            queues.dropped += u64::from(!queue.push(message.clone()));
        }
        queues.wake();
    }

    /// Returns the other nodes that are connected and accept node messages, in ascending order.
    #[must_use]
    pub fn peers(&self) -> Vec<NodeId> {
        let queues = self.lock();
        queues.by_node.keys().copied().filter(|node| Some(*node) != queues.own()).collect()
    }

    /// Returns a number that grows whenever a peer connects. Earlier messages to and from that peer
    /// may have been lost.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.lock().generation
    }

    /// Returns the memory of the longest queue, so that a sender can pause before it is full.
    #[must_use]
    pub fn backlog_bytes(&self) -> usize {
        self.lock().by_node.values().map(|queue| queue.bytes).max().unwrap_or(0)
    }

    /// Returns the number of messages that were refused, or discarded from a queue. Those lost in
    /// transit are not known.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    /// For tests and simulators: makes a node reachable, with an empty queue.
    pub fn connect(&self, node: NodeId) {
        self.disconnect(node);
        let mut queues = self.lock();
        queues.by_node.insert(node, Queue::default());
        queues.generation += 1;
    }

    /// For tests and simulators: makes a node unreachable, and discards its queue.
    pub fn disconnect(&self, node: NodeId) {
        let mut queues = self.lock();
        let discarded = queues.by_node.remove(&node).map_or(0, |queue| queue.messages.len());
        queues.dropped += discarded as u64;
    }

    /// For tests and simulators: takes the oldest message for a node.
    #[must_use]
    pub fn take(&self, to: NodeId) -> Option<Bytes> {
        let mut queues = self.lock();
        let queue = queues.by_node.get_mut(&to)?;
        let message = queue.messages.pop_front()?;
        queue.bytes -= message.len() + OVERHEAD_BYTES;
        if queue.messages.is_empty() {
            queue.messages.shrink_to(1024);
        }
        Some(message)
    }

    /// Names the local node, and the waker to call when a message is queued.
    pub(crate) fn attach(&self, own: NodeId, waker: ConnectionWaker) {
        let mut queues = self.lock();
        queues.by_node = BTreeMap::from([(own, Queue::default())]);
        queues.engine = Some((own, waker));
    }

    /// Makes every node unreachable, because the engine has stopped.
    pub(crate) fn detach(&self) {
        self.lock().by_node.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queues {
    fn own(&self) -> Option<NodeId> {
        self.engine.as_ref().map(|(own, _)| *own)
    }

    fn wake(&self) {
        self.engine.iter().for_each(|(_, waker)| waker.wake());
    }
}
