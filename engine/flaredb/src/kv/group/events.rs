//! Sends the keyspace events that the partitions record.
//!
//! Only the replica that proposed an entry records its events, so each is sent at most once, also
//! across elections and replays. After each batch it sends them to all nodes, whose pub/sub
//! delivers them. Recording changes no replicated state.
//!
//! A node message is [`TAG`], the [`Classes`] (2 bytes, little-endian), and the length-prefixed
//! name and stored key of each event.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};

use engine::{LogId, Messenger};

use super::Kv;
use crate::kv::format::List;
use crate::kv::format::codec::Reader;
pub(crate) use crate::kv::partition::events::Classes;
use crate::kv::partition::events::Events;
use crate::plant::PubSubPlant;

/// The first byte of the node messages with events.
pub(crate) const TAG: u8 = 6;

/// A message ends with the event that exceeds this size. Its delivery is not interrupted.
const MESSAGE_BYTES: usize = 32 << 10;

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

/// Returns the classes of a message, and its events as alternating names and stored keys.
pub(crate) fn decode(message: &[u8]) -> Option<(Classes, List<'_>)> {
    let (bits, events) = message.strip_prefix(&[TAG])?.split_first_chunk()?;
    Some((Classes::from_bits(u16::from_le_bytes(*bits)), Reader(events).list()?))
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
            let mut rest = Reader(events.encoded());
            while !rest.is_empty() {
                let start = rest.0;
                while start.len() - rest.0.len() < MESSAGE_BYTES && rest.bytes().is_some() {
                    rest.bytes();
                }
                let body = &start[..start.len() - rest.0.len()];
                let message = [&[TAG][..], &events.classes().bits().to_le_bytes(), body].concat();
                messenger.inspect(|messenger| messenger.send_to_all(&message.into()));
            }
        }
    }
}
