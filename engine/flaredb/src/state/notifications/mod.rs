//! Keyspace notifications: their delivery, and the parameter that all nodes share.
//!
//! `CONFIG SET notify-keyspace-events` sends the value to all peers with a timestamp, and the
//! latest one wins. A node sends it again when a peer connects. The message is [`TAG`], the
//! timestamp in microseconds (8 bytes) and the classes (2 bytes), both little-endian.

#[cfg(test)]
mod simulation;

use std::io::Write;

use super::Server;
use super::pubsub::{Kind, Message, Operation};
use crate::config::tuning::Tunable;
use crate::database::Database;
use crate::kv::events::{self, Classes};
use crate::sync::lock;

pub(super) const TAG: u8 = 7;

/// The latest `CONFIG SET` that this node knows of.
#[derive(Debug, Default)]
pub(super) struct SharedClasses {
    latest: Option<(u64, Classes)>,
    /// The messenger's generation when it was last sent to the peers.
    generation: u64,
}

impl Server {
    /// Changes the parameter on this node, and tells the peers.
    pub(crate) fn share_event_classes(&self, classes: Classes, unix_micros: u64) {
        let mut shared = lock(&self.shared_classes);
        let after = shared.latest.map_or(0, |(micros, _)| micros.saturating_add(1));
        self.adopt_event_classes(&mut shared, (unix_micros.max(after), classes));
        self.broadcast_event_classes(&mut shared);
    }

    /// Tells the peers that have connected since the last call.
    pub(crate) fn repeat_event_classes(&self) {
        let mut shared = lock(&self.shared_classes);
        if shared.generation != self.messenger.generation() {
            self.broadcast_event_classes(&mut shared);
        }
    }

    pub(super) fn receive_event_classes(&self, message: &[u8]) -> Option<()> {
        let (micros, rest) = message.split_first_chunk()?;
        let classes = Classes::from_bits(u16::from_le_bytes(*rest.first_chunk()?));
        let (mut shared, received) =
            (lock(&self.shared_classes), (u64::from_le_bytes(*micros), classes));
        if shared.latest < Some(received) {
            self.adopt_event_classes(&mut shared, received);
        }
        Some(())
    }

    fn adopt_event_classes(&self, shared: &mut SharedClasses, latest: (u64, Classes)) {
        shared.latest = Some(latest);
        self.tune(Tunable::KeyspaceEvents, latest.1.bits().into());
    }

    fn broadcast_event_classes(&self, shared: &mut SharedClasses) {
        shared.generation = self.messenger.generation();
        if let Some((micros, classes)) = shared.latest {
            let message = [&[TAG][..], &micros.to_le_bytes(), &classes.bits().to_le_bytes()];
            self.messenger.broadcast(&message.concat().into());
        }
    }

    /// Delivers the events of a node message to this node's subscribers.
    pub(super) fn receive_events(&self, message: &[u8]) -> Option<()> {
        let (classes, events) =
            events::decode(message).filter(|_| self.pubsub.has_subscribers())?;
        let mut channel = Vec::new();
        for (name, key) in events.pairs() {
            let (database, key) = Database::split(key);
            let forms =
                [(Classes::KEYSPACE, "space", key, name), (Classes::KEYEVENT, "event", name, key)];
            for (_, word, suffix, payload) in forms.into_iter().filter(|it| classes.contains(it.0))
            {
                channel.clear();
                // Writing to memory does not fail.
                let _ = write!(channel, "__key{word}@{}__:", database.number());
                channel.extend_from_slice(suffix);
                self.pubsub.answer(&Message::new(
                    Operation::Publish,
                    Kind::Channel,
                    [&channel, payload],
                ));
            }
        }
        Some(())
    }
}
