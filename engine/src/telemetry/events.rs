//! What happens on a node, for whoever wants to know: leaders, members, snapshots, disks, peers.
//!
//! Nobody waits for a listener. Each has a bounded queue of its own; what does not fit is lost to
//! it and counted.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use raft_core::{GroupId, Index, LogId, NodeId, Term};

/// How many events wait for a listener.
const QUEUE_EVENTS: usize = 4096;

/// Something that happened on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A group has another leader, or none that is known, as far as its replica here knows.
    Leader {
        /// The group.
        group: GroupId,
        /// The leader.
        leader: Option<NodeId>,
        /// The term.
        term: Term,
    },
    /// The members of a group are others from this entry on.
    Members {
        /// The group.
        group: GroupId,
        /// The entry.
        index: Index,
    },
    /// A snapshot of a group was taken here and is durable.
    SnapshotTaken {
        /// The group.
        group: GroupId,
        /// The last entry in it.
        last: LogId,
    },
    /// A snapshot of another node took the place of a group's state here.
    SnapshotInstalled {
        /// The group.
        group: GroupId,
        /// The last entry in it.
        last: LogId,
    },
    /// The replica of a group has stopped for good here, or does not run.
    Faulted {
        /// The group.
        group: GroupId,
    },
    /// The log of a shard has no room: writes are refused, reads go on.
    DiskFull {
        /// The shard.
        shard: usize,
    },
    /// It has room again.
    DiskHasRoom {
        /// The shard.
        shard: usize,
    },
    /// A node can be reached.
    PeerUp {
        /// The node.
        node: NodeId,
    },
    /// A node cannot be reached.
    PeerDown {
        /// The node.
        node: NodeId,
    },
}

/// Hands events to those who listen. Costs a look at a flag while nobody does.
#[derive(Debug, Default)]
pub(crate) struct EventBus {
    has_subscribers: AtomicBool,
    subscribers: Mutex<Vec<(Sender<Event>, Arc<AtomicU64>)>>,
}

impl EventBus {
    /// Something happened.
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

    /// Everything that happens from now on.
    pub(crate) fn subscribe(&self) -> Events {
        let (sender, queue) = bounded(QUEUE_EVENTS);
        let lost = Arc::new(AtomicU64::new(0));
        let mut subscribers = self.subscribers.lock().unwrap_or_else(PoisonError::into_inner);
        subscribers.push((sender, Arc::clone(&lost)));
        self.has_subscribers.store(true, Ordering::Relaxed);
        Events { queue, lost }
    }
}

/// The events of a node, in the order in which each shard saw them; see
/// [`Engine::events`](crate::Engine::events). Dropping it ends the listening.
#[derive(Debug)]
pub struct Events {
    queue: Receiver<Event>,
    lost: Arc<AtomicU64>,
}

impl Events {
    /// The next event, if there is one already.
    #[must_use]
    pub fn take(&self) -> Option<Event> {
        self.queue.try_recv().ok()
    }

    /// Waits for the next event, at most this long.
    #[must_use]
    pub fn wait(&self, timeout: Duration) -> Option<Event> {
        self.queue.recv_timeout(timeout).ok()
    }

    /// How many events did not fit into the queue.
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
