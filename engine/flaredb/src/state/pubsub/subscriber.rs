//! The subscriptions of one connection, and their confirmations.

use std::collections::BTreeSet;
use std::sync::Arc;

use engine::ConnectionWaker;

use super::inbox::{Inbox, mark_as_push};
use super::{Kind, PATTERN_BYTES_MAX, PubSub};
use crate::resp::Writer;
use crate::state::Port;
use crate::sync::lock;

/// The maximum memory of one connection's subscriptions.
const NAMES_BYTES_MAX: usize = 32 << 20;
/// The memory that a subscription is taken to need in addition to its name.
const OVERHEAD_BYTES: usize = 256;

const TOO_MANY: &str = "ERR the subscriptions of a connection may take at most 32 MiB";
pub(crate) const LONG_PATTERN: &str = "ERR a channel pattern may have at most 1024 bytes";

/// Call [`Subscriber::clear`] before dropping it.
#[derive(Debug)]
pub(crate) struct Subscriber {
    client: u64,
    inbox: Arc<Inbox>,
    /// Indexed by [`Kind`].
    names: [BTreeSet<Vec<u8>>; 3],
    bytes: usize,
    is_monitor: bool,
}

impl Subscriber {
    pub(crate) fn new(client: u64, port: Port, waker: ConnectionWaker) -> Self {
        Self {
            client,
            inbox: Arc::new(Inbox::new(waker, port)),
            names: Default::default(),
            bytes: 0,
            is_monitor: false,
        }
    }

    pub(crate) fn gauge(&self) -> super::InboxGauge {
        super::InboxGauge(Arc::downgrade(&self.inbox))
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.bytes > 0
    }

    pub(crate) fn is_monitor(&self) -> bool {
        self.is_monitor
    }

    /// Returns each subscribed name, and whether it is a pattern.
    pub(crate) fn names(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let of =
            |kind| self.names[kind as usize].iter().map(move |it| (&it[..], kind == Kind::Pattern));
        Kind::ALL.into_iter().flat_map(of)
    }

    /// Returns why the client must be disconnected, if it has missed a message.
    pub(crate) fn eviction(&self) -> Option<&'static str> {
        self.inbox.eviction()
    }

    /// Writes waiting messages until `room` bytes are used. Returns whether more are waiting.
    pub(crate) fn write_messages(&self, writer: &mut Writer<'_>, room: usize) -> bool {
        self.inbox.write(writer, room)
    }

    /// Subscribes to all names or to none, and confirms each.
    pub(crate) fn subscribe(
        &mut self,
        pubsub: &PubSub,
        kind: Kind,
        names: &[&[u8]],
        writer: &mut Writer<'_>,
    ) -> Result<(), &'static str> {
        if kind == Kind::Pattern && names.iter().any(|name| name.len() > PATTERN_BYTES_MAX) {
            return Err(LONG_PATTERN);
        }
        let new = names.iter().filter(|name| !self.names[kind as usize].contains(**name));
        if self.bytes + new.map(|name| name.len() + OVERHEAD_BYTES).sum::<usize>() > NAMES_BYTES_MAX
        {
            return Err(TOO_MANY);
        }
        self.inbox.write(writer, usize::MAX);
        for name in names {
            if self.names[kind as usize].insert(name.to_vec()) {
                self.bytes += name.len() + OVERHEAD_BYTES;
                lock(&pubsub.registry).add(kind, name, self.client, &self.inbox);
            }
            let word = ["subscribe", "psubscribe", "ssubscribe"][kind as usize];
            self.confirm(word, kind, Some(name), writer);
        }
        Ok(())
    }

    /// Unsubscribes from the names, or from all of this kind if none is given, and confirms each.
    pub(crate) fn unsubscribe(
        &mut self,
        pubsub: &PubSub,
        kind: Kind,
        names: &[&[u8]],
        writer: &mut Writer<'_>,
    ) {
        let word = ["unsubscribe", "punsubscribe", "sunsubscribe"][kind as usize];
        let names = match names {
            [] => Vec::from_iter(self.names[kind as usize].iter().cloned()),
            names => names.iter().map(|name| name.to_vec()).collect(),
        };
        if names.is_empty() {
            self.confirm(word, kind, None, writer);
        }
        for name in names {
            if self.names[kind as usize].remove(&name) {
                self.bytes -= name.len() + OVERHEAD_BYTES;
                lock(&pubsub.registry).remove(kind, &name, self.client);
            }
            // No message may follow the confirmation.
            self.inbox.write(writer, usize::MAX);
            self.confirm(word, kind, Some(&name), writer);
        }
    }

    /// Starts receiving the commands of this node's clients.
    pub(crate) fn monitor(&mut self, pubsub: &PubSub) {
        self.is_monitor = true;
        pubsub.set_monitor(self.client, Some(&self.inbox));
    }

    /// Ends all subscriptions and MONITOR, without confirmation.
    pub(crate) fn clear(&mut self, pubsub: &PubSub) {
        if std::mem::take(&mut self.is_monitor) {
            pubsub.set_monitor(self.client, None);
        }
        for kind in Kind::ALL {
            for name in std::mem::take(&mut self.names[kind as usize]) {
                lock(&pubsub.registry).remove(kind, &name, self.client);
            }
        }
        self.bytes = 0;
    }

    fn confirm(&self, word: &str, kind: Kind, name: Option<&[u8]>, writer: &mut Writer<'_>) {
        let [channels, patterns, shard_channels] = self.names.each_ref().map(BTreeSet::len);
        let count = if kind == Kind::Shard { shard_channels } else { channels + patterns };
        let start = writer.out.len();
        writer.array(3);
        writer.bulk(word.as_bytes());
        writer.bulk_or_nil(name);
        writer.integer(count as i64);
        mark_as_push(writer, start);
    }
}
