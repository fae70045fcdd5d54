//! Node events: changes of leaders, membership, snapshots, disk space and peers.
//!
//! Publishing never waits for a subscriber. Each has its own bounded queue, and events that
//! overflow it are dropped and counted.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use raft_core::{GroupId, Index, LogId, NodeId, Term};

use super::blocking;
use super::wakers::with_guarded_waker;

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
    /// [`AdminStep::fault`](crate::AdminStep::fault) returns the cause, until the replica is
    /// repaired or [reloaded](crate::StateMachine#panics).
    Faulted {
        /// The group.
        group: GroupId,
    },
    /// The WAL or the database of a shard is out of space. Writes are refused; reads continue.
    DiskFull {
        /// The shard.
        shard: usize,
    },
    /// The WAL and the database of a shard have space again.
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

/// An event of an [`EventStream`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeEvent {
    /// An event that [`Events`] also delivers.
    Event(Event),
    /// The local replica leads, and its state machine has applied the entries of all earlier terms.
    /// That holds until the group's next [`Event::Leader`].
    LeaderReady {
        /// The group.
        group: GroupId,
        /// The term.
        term: Term,
    },
    /// A local snapshot has panicked or could not be written. The log output has the cause, and the
    /// replica has [`ReplicaFault::SnapshotFailed`](crate::ReplicaFault::SnapshotFailed).
    SnapshotFailed {
        /// The group.
        group: GroupId,
    },
}

#[derive(Debug)]
enum Queue {
    Blocking(Sender<Event>),
    Stream(flume::Sender<NodeEvent>),
}

/// The sending side of a subscription.
#[derive(Debug)]
pub(crate) struct Subscriber {
    queue: Queue,
    lost: Arc<AtomicU64>,
}

impl Subscriber {
    /// Returns false if the subscription has ended.
    fn send(&self, event: NodeEvent) -> bool {
        let is_full = match (&self.queue, event) {
            (Queue::Blocking(queue), NodeEvent::Event(event)) => {
                queue.try_send(event).map_err(|error| error.is_full())
            }
            (Queue::Blocking(_), _) => Ok(()),
            (Queue::Stream(queue), _) => {
                queue.try_send(event).map_err(|error| matches!(error, flume::TrySendError::Full(_)))
            }
        };
        if is_full == Err(true) {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        is_full != Err(false)
    }
}

/// Delivers events to subscribers. Without any, publishing costs one atomic load.
#[derive(Debug, Default)]
pub(crate) struct EventBus {
    has_subscribers: AtomicBool,
    subscribers: Mutex<Vec<Subscriber>>,
}

impl EventBus {
    /// Sends an event to all subscribers.
    pub(crate) fn publish(&self, event: Event) {
        self.publish_to_streams(NodeEvent::Event(event));
    }

    /// Sends an event to the subscribers whose type of event can express it.
    pub(crate) fn publish_to_streams(&self, event: NodeEvent) {
        if self.has_subscribers.load(Ordering::Relaxed) {
            self.change(|subscribers| subscribers.retain(|it| it.send(event)));
        }
    }

    /// Subscribes to future events.
    pub(crate) fn subscribe(&self) -> Events {
        let ((sender, queue), lost) = (bounded(QUEUE_EVENTS), Arc::default());
        self.attach(Subscriber { queue: Queue::Blocking(sender), lost: Arc::clone(&lost) });
        Events { queue, lost }
    }

    pub(crate) fn attach(&self, subscriber: Subscriber) {
        self.change(|subscribers| subscribers.push(subscriber));
    }

    /// Ends the streams of a node that has stopped.
    pub(crate) fn close(&self) {
        self.change(|all| all.retain(|it| matches!(it.queue, Queue::Blocking(_))));
    }

    fn change(&self, change: impl FnOnce(&mut Vec<Subscriber>)) {
        let mut subscribers = self.subscribers.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut subscribers);
        self.has_subscribers.store(!subscribers.is_empty(), Ordering::Relaxed);
    }
}

/// An awaitable subscription, from [`Engine::event_stream`](crate::Engine::event_stream) or
/// [`EngineBuilder::event_stream`](crate::EngineBuilder::event_stream). The events of each shard
/// arrive in order, and up to 4096 are queued. Drop it to unsubscribe.
#[derive(Debug)]
pub struct EventStream {
    queue: flume::Receiver<NodeEvent>,
    lost: Arc<AtomicU64>,
}

impl EventStream {
    pub(crate) fn new() -> (Subscriber, Self) {
        let ((sender, queue), lost) = (flume::bounded(QUEUE_EVENTS), Arc::default());
        (Subscriber { queue: Queue::Stream(sender), lost: Arc::clone(&lost) }, Self { queue, lost })
    }

    /// Waits for the next event, on any executor. Returns `None` once the node has shut down.
    /// Dropping the future loses no event.
    pub async fn recv(&mut self) -> Option<NodeEvent> {
        with_guarded_waker(self.queue.recv_async()).await.ok()
    }

    /// Returns the number of events dropped because the queue was full.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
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
