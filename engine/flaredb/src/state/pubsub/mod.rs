//! Pub/sub across the cluster. Performs no I/O and reads no clock.
//!
//! A node knows only its own subscribers, and sends every published message to all its peers. So
//! there is no subscription state to replicate or repair, and sharded channels do not depend on
//! leaders or slots. See `docs/flaredb/COMMANDS.md`.

mod inbox;
mod registry;
mod reserved;
mod subscriber;
mod survey;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use engine::{ConnectionWaker, Messenger, NodeId};

pub(crate) use self::inbox::InboxGauge;
use self::registry::Registry;
pub(crate) use self::reserved::is_sentinel_channel;
pub(crate) use self::subscriber::{LONG_PATTERN, Subscriber};
use self::survey::Surveys;
pub(crate) use self::survey::Tally;
pub(crate) use self::wire::{Kind, Message, Operation, TAG};
use super::{Server, lock};
use crate::plant::PubSubPlant;

/// The maximum length of a pattern, which bounds the cost of one step of a match.
pub(crate) const PATTERN_BYTES_MAX: usize = 1024;
/// A peer that takes longer is left out of a survey.
pub(crate) const SURVEY_TIMEOUT_MS: u64 = 2000;
/// How often a survey checks whether a peer has disconnected or timed out.
pub(crate) const SURVEY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The pub/sub state of a node.
#[derive(Debug)]
pub(crate) struct PubSub {
    messenger: Messenger,
    registry: Mutex<Registry>,
    surveys: Mutex<Surveys>,
    has_monitors: AtomicBool,
}

/// The pub/sub statistics of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stats {
    /// Connections with a subscription.
    pub(crate) clients: usize,
    /// Names with a subscriber, indexed by [`Kind`].
    pub(crate) names: [usize; 3],
    /// The memory of the messages that wait for subscribers.
    pub(crate) waiting_bytes: usize,
}

impl Server {
    pub(crate) fn pubsub(&self) -> &PubSub {
        &self.pubsub
    }

    /// Publishes a message to the subscribers on all nodes, like `PUBLISH` or, if `sharded`,
    /// `SPUBLISH`. Returns the number of receivers on this node. Never blocks. A message on a
    /// channel of Redis Sentinel is dropped.
    pub(crate) fn publish(&self, channel: &[u8], payload: &[u8], sharded: bool) -> u64 {
        if is_sentinel_channel(channel) {
            return 0;
        }
        let message = Message::new(Operation::Publish, channel_kind(sharded), [channel, payload]);
        let tally = self.pubsub.answer(&message);
        self.pubsub.broadcast(&message);
        tally.counts.iter().sum()
    }

    /// Returns the number of receivers that [`Server::publish`] would report now.
    #[must_use]
    pub(crate) fn receivers(&self, channel: &[u8], sharded: bool) -> u64 {
        lock(&self.pubsub.registry).receivers(channel_kind(sharded), channel)
    }
}

pub(crate) fn channel_kind(sharded: bool) -> Kind {
    if sharded { Kind::Shard } else { Kind::Channel }
}

impl PubSub {
    pub(super) fn new(messenger: Messenger) -> Self {
        Self {
            messenger,
            registry: Mutex::default(),
            surveys: Mutex::default(),
            has_monitors: false.into(),
        }
    }

    /// Carries out a request on this node only.
    pub(crate) fn answer(&self, request: &Message<'_>) -> Tally {
        lock(&self.registry).answer(request)
    }

    /// Delivers a message on a reserved channel to the subscribers among these local clients.
    pub(crate) fn publish_sentinel_event(
        &self,
        channel: &str,
        text: &str,
        clients: &BTreeSet<u64>,
    ) {
        let (channel, text) = (channel.as_bytes(), text.as_bytes());
        lock(&self.registry).deliver(Kind::Channel, channel, text, |id| clients.contains(&id));
    }

    /// Carries out a request on all nodes, and returns the ID of the survey. `waker` is called
    /// when the last reply arrives.
    pub(crate) fn survey(&self, request: Message<'_>, waker: ConnectionWaker) -> u64 {
        let tally = self.answer(&request);
        let survey = lock(&self.surveys).open(&self.messenger, tally, waker);
        self.broadcast(&Message { survey, ..request });
        survey
    }

    /// Starts a survey that asks nothing. Node messages keep their order, so once it is complete,
    /// the peers have processed this node's earlier messages, and their replies have arrived.
    pub(crate) fn barrier(&self, waker: ConnectionWaker) -> u64 {
        self.survey(Message::new(Operation::Count, Kind::Channel, []), waker)
    }

    /// Like [`PubSub::barrier`], for one peer.
    pub(crate) fn probe(&self, node: NodeId, waker: ConnectionWaker) -> u64 {
        let mut surveys = lock(&self.surveys);
        let survey = surveys.open(&self.messenger, Tally::default(), waker);
        surveys.narrow(survey, node);
        drop(surveys);
        let request = Message { survey, ..Message::new(Operation::Count, Kind::Channel, []) };
        self.messenger.send(node, request.encode().into());
        survey
    }

    /// Returns the result of a survey if it is complete, or `is_overdue`. That closes it.
    pub(crate) fn poll_survey(&self, id: u64, is_overdue: bool) -> Option<Tally> {
        let peers = self.messenger.peers();
        lock(&self.surveys).poll(id, &peers, is_overdue)
    }

    pub(crate) fn cancel_survey(&self, id: u64) {
        lock(&self.surveys).close(id);
    }

    fn broadcast(&self, request: &Message<'_>) {
        let bytes = request.encode().into();
        self.messenger.broadcast(&bytes);
        if PubSubPlant::SentTwice.is_enabled() {
            self.messenger.broadcast(&bytes);
        }
    }

    /// Processes a message from another node.
    pub(super) fn receive(&self, from: NodeId, bytes: &[u8]) {
        let Some(message) = Message::decode(bytes) else {
            return tracing::debug!(%from, "malformed pub/sub message ignored");
        };
        if matches!(message.operation, Operation::Counts | Operation::Names) {
            return lock(&self.surveys).receive(from, &message);
        }
        let tally = self.answer(&message);
        if message.survey != 0 {
            self.messenger.send(from, tally.encode(message.survey).into());
        }
    }

    /// Returns a counter of this node's work on requests, in steps of a pattern match.
    pub(crate) fn steps(&self) -> u64 {
        lock(&self.registry).steps()
    }

    /// Returns the number of a connection's subscriptions, indexed by [`Kind`].
    pub(crate) fn subscriptions(&self, client: u64) -> [usize; 3] {
        lock(&self.registry).subscriptions(client)
    }

    pub(crate) fn is_subscriber(&self, client: u64) -> bool {
        self.subscriptions(client) != [0; 3]
    }

    pub(crate) fn has_subscribers(&self) -> bool {
        lock(&self.registry).clients() > 0
    }

    fn set_monitor(&self, client: u64, inbox: Option<&Arc<inbox::Inbox>>) {
        let mut registry = lock(&self.registry);
        self.has_monitors.store(registry.set_monitor(client, inbox), Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn has_monitors(&self) -> bool {
        self.has_monitors.load(Ordering::Relaxed)
    }

    pub(crate) fn is_monitor(&self, client: u64) -> bool {
        self.has_monitors() && lock(&self.registry).is_monitor(client)
    }

    /// Sends a RESP status line to the MONITOR clients.
    pub(crate) fn feed_monitors(&self, line: Vec<u8>) {
        lock(&self.registry).feed_monitors(line);
    }

    pub(crate) fn stats(&self) -> Stats {
        let registry = lock(&self.registry);
        Stats {
            clients: registry.clients(),
            names: Kind::ALL.map(|kind| registry.names(kind)),
            waiting_bytes: registry.waiting_bytes(),
        }
    }
}
