//! Node events: changes of leaders, membership, snapshots, disk space and peers.
//!
//! Publishing never waits for a subscriber. Each has its own bounded queue, and events that
//! overflow it are dropped and counted.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use raft_core::{GroupId, Index, LogId, NodeId, Term};

use super::blocking;

/// The queue capacity per subscriber.
const QUEUE_EVENTS: usize = 4096;

/// An event on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The local replica has observed a leader change.
    Leader {
        /// The group.
        group: GroupId,
        /// The new leader, or `None` if it is unknown.
        leader: Option<NodeId>,
        /// The term.
        term: Term,
    },
    /// The membership of a group has changed.
    Members {
        /// The group.
        group: GroupId,
        /// The index of the new configuration.
        index: Index,
    },
    /// A local snapshot was taken and is durable.
    SnapshotTaken {
        /// The group.
        group: GroupId,
        /// The last entry that it covers.
        last: LogId,
    },
    /// A snapshot from a peer has replaced the local state of a group.
    SnapshotInstalled {
        /// The group.
        group: GroupId,
        /// The last entry that it covers.
        last: LogId,
    },
    /// The local replica has stopped after a fault, or could not start.
    Faulted {
        /// The group.
        group: GroupId,
    },
    /// The WAL of a shard is out of space. Writes are refused; reads continue.
    DiskFull {
        /// The shard.
        shard: usize,
    },
    /// The WAL of a shard has space again.
    DiskHasRoom {
        /// The shard.
        shard: usize,
    },
    /// A peer has connected.
    PeerUp {
        /// The node.
        node: NodeId,
    },
    /// A peer has disconnected.
    PeerDown {
        /// The node.
        node: NodeId,
    },
}

/// Delivers events to subscribers. Without any, publishing costs one atomic load.
#[derive(Debug, Default)]
pub(crate) struct EventBus {
    has_subscribers: AtomicBool,
    subscribers: Mutex<Vec<(Sender<Event>, Arc<AtomicU64>)>>,
}

impl EventBus {
    /// Sends an event to all subscribers.
    pub(crate) fn publish(&self, event: Event) {
        if !self.has_subscribers.load(Ordering::Relaxed) {
            return;
        }
        let mut subscribers = self.subscribers.lock().unwrap_or_else(PoisonError::into_inner);
        subscribers.retain(|(queue, lost)| match queue.try_send(event) {
            Ok(()) => true,
            Err(TrySendError::Full(_)) => {
                lost.fetch_add(1, Ordering::Relaxed);
                true
            }
            Err(TrySendError::Disconnected(_)) => false,
        });
        self.has_subscribers.store(!subscribers.is_empty(), Ordering::Relaxed);
    }

    /// Subscribes to future events.
    pub(crate) fn subscribe(&self) -> Events {
        let (sender, queue) = bounded(QUEUE_EVENTS);
        let lost = Arc::new(AtomicU64::new(0));
        let mut subscribers = self.subscribers.lock().unwrap_or_else(PoisonError::into_inner);
        subscribers.push((sender, Arc::clone(&lost)));
        self.has_subscribers.store(true, Ordering::Relaxed);
        Events { queue, lost }
    }
}

/// A subscription from [`Engine::events`](crate::Engine::events). The events of each shard arrive
/// in order, and up to 4096 are queued. Drop it to unsubscribe.
#[derive(Debug)]
pub struct Events {
    queue: Receiver<Event>,
    lost: Arc<AtomicU64>,
}

impl Events {
    /// Returns the next event without blocking, or `None` if there is none.
    #[must_use]
    pub fn take(&self) -> Option<Event> {
        self.queue.try_recv().ok()
    }

    /// Blocks until the next event. Returns `None` on timeout. On a shard's thread it does not
    /// block, like [`Events::take`].
    #[must_use]
    pub fn wait(&self, timeout: Duration) -> Option<Event> {
        if !timeout.is_zero() && blocking::refuse("Events::wait") {
            return self.take();
        }
        self.queue.recv_timeout(timeout).ok()
    }

    /// Returns the number of events dropped because the queue was full.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_hear_what_fits_and_know_what_did_not() {
        let (bus, event) = (EventBus::default(), |node| Event::PeerUp { node: NodeId(node) });
        bus.publish(event(1));
        let (first, second) = (bus.subscribe(), bus.subscribe());
        bus.publish(event(2));
        assert_eq!((first.take(), second.take()), (Some(event(2)), Some(event(2))));
        assert_eq!(first.take(), None);
        for node in 0..QUEUE_EVENTS as u64 + 10 {
            bus.publish(event(node));
            assert!(second.take().is_some());
        }
        assert_eq!((first.lost(), second.lost()), (10, 0));
        assert_eq!(first.wait(Duration::ZERO), Some(event(0)));
        drop((first, second));
        bus.publish(event(3));
        assert!(!bus.has_subscribers.load(Ordering::Relaxed), "nobody listens");
    }
}
