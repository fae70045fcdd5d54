//! Keyspace events.
//!
//! Only the replica that proposed an entry records its events, so each is sent at most once, also
//! across elections and replays. After each batch it sends them to all nodes, whose pub/sub
//! delivers them. Recording changes no replicated state.
//!
//! A node message is [`TAG`], the [`Classes`] (2 bytes, little-endian), and the length-prefixed
//! name and stored key of each event.

mod classes;
mod observe;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};

use engine::{LogId, Messenger};

pub(crate) use self::classes::Classes;
use super::codec::{Reader, put_bytes};
use super::{Kv, List, Partition};
use crate::plant::PubSubPlant;
use crate::slots::slot_of;

/// The first byte of the node messages with events.
pub(crate) const TAG: u8 = 6;
/// A message ends with the event that exceeds this size. Its delivery is not interrupted.
const MESSAGE_BYTES: usize = 32 << 10;
/// The events of a batch beyond this size are dropped, as the queue to a peer would drop them.
const BATCH_BYTES_MAX: usize = Messenger::QUEUE_BYTES_MAX;

/// The events that a node wants, and the way to its subscribers.
#[derive(Debug, Default)]
pub(crate) struct NodeEvents {
    classes: AtomicU16,
    messenger: OnceLock<Messenger>,
}

impl NodeEvents {
    pub(crate) fn connect(&self, messenger: Messenger) {
        let _ = self.messenger.set(messenger);
    }

    pub(crate) fn set_classes(&self, classes: Classes) {
        self.classes.store(classes.bits(), Ordering::Relaxed);
    }
}

/// The events of a partition that have not been sent.
#[derive(Debug)]
pub(super) struct Events {
    classes: Classes,
    /// As in a message.
    encoded: Vec<u8>,
    /// Lets the observer see that a string was changed in place.
    string_edits: u64,
}

impl Events {
    fn new(classes: Classes) -> Box<Self> {
        Box::new(Self { classes, encoded: Vec::new(), string_edits: 0 })
    }
}

/// Returns the classes of a message, and its events as alternating names and stored keys.
pub(crate) fn decode(message: &[u8]) -> Option<(Classes, List<'_>)> {
    let (bits, events) = message.strip_prefix(&[TAG])?.split_first_chunk()?;
    Some((Classes::from_bits(u16::from_le_bytes(*bits)), Reader(events).list()?))
}

impl Partition {
    fn notify(&mut self, class: Classes, name: &str, key: &[u8]) {
        let Some(events) = &mut self.events else { return };
        if events.classes.contains(class) && events.encoded.len() < BATCH_BYTES_MAX {
            put_bytes(&mut events.encoded, name.as_bytes());
            put_bytes(&mut events.encoded, key);
        }
    }

    /// Whether to report that a key expires here. The new owner of a released slot does so too.
    #[inline]
    fn reports_expiry(&self, key: &[u8]) -> bool {
        // A scratch partition has no expired keys.
        self.events.is_some() && self.descriptor.slots.contains(slot_of(key))
    }

    #[inline]
    pub(super) fn note_expired(&mut self, key: &[u8]) {
        if self.reports_expiry(key) {
            self.notify(Classes::EXPIRED, "expired", key);
        }
    }

    /// Notes the removal of expired fields, and perhaps of their hash.
    pub(super) fn note_expired_fields(&mut self, key: &[u8], is_empty: bool) {
        if self.reports_expiry(key) {
            self.notify(Classes::HASH, "hexpired", key);
            if is_empty {
                self.notify(Classes::GENERIC, "del", key);
            }
        }
    }

    pub(super) fn note_string_edit(&mut self) {
        self.events.iter_mut().for_each(|events| events.string_edits += 1);
    }

    /// Returns a position to which [`Partition::discard_events`] can go back.
    pub(super) fn event_position(&self) -> usize {
        self.events.as_ref().map_or(0, |events| events.encoded.len())
    }

    pub(super) fn discard_events(&mut self, position: usize) {
        let position =
            if PubSubPlant::EventOfRollback.is_enabled() { usize::MAX } else { position };
        self.events.iter_mut().for_each(|events| events.encoded.truncate(position));
    }

    /// Makes a scratch partition record the same events as `other`.
    pub(super) fn record_events_like(&mut self, other: &Self) {
        self.events = other.events.as_ref().map(|events| Events::new(events.classes));
    }

    /// Takes over the events of a scratch partition.
    pub(super) fn adopt_events(&mut self, scratch: &mut Self) {
        if let Some((own, other)) = self.events.as_mut().zip(scratch.events.take()) {
            own.encoded.extend_from_slice(&other.encoded);
        }
    }
}

impl Kv {
    /// Returns the events to record during a batch, if there are any.
    #[inline]
    pub(super) fn wanted_events(&self) -> Option<Classes> {
        let bits = self.node.as_ref()?.events.classes.load(Ordering::Relaxed);
        Some(Classes::from_bits(bits)).filter(|classes| classes.is_enabled())
    }

    /// Starts or stops recording before an entry. A term has one leader, and none after a restart.
    #[inline(never)]
    pub(super) fn record_events(&mut self, id: LogId, classes: Classes) {
        if id.term != self.proposed_term && !PubSubPlant::EventFromEveryReplica.is_enabled() {
            return self.send_events();
        }
        for partition in &mut self.partitions {
            partition.events.get_or_insert_with(|| Events::new(classes));
        }
    }

    /// Sends the recorded events, and stops recording.
    #[inline(never)]
    pub(super) fn send_events(&mut self) {
        let messenger = self.node.as_ref().and_then(|node| node.events.messenger.get());
        let all = self.partitions.iter_mut().chain(&mut self.removed);
        for events in all.filter_map(|partition| partition.events.take()) {
            let mut rest = Reader(&events.encoded);
            while !rest.is_empty() {
                let start = rest.0;
                while start.len() - rest.0.len() < MESSAGE_BYTES && rest.bytes().is_some() {
                    rest.bytes();
                }
                let body = &start[..start.len() - rest.0.len()];
                let message = [&[TAG][..], &events.classes.bits().to_le_bytes(), body].concat();
                messenger.inspect(|messenger| messenger.send_to_all(&message.into()));
            }
        }
    }
}
