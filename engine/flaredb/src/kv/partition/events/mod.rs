//! Records the keyspace events of a partition. Recording changes no replicated state.

mod classes;
mod observe;

use engine::Messenger;

pub(crate) use self::classes::Classes;
use super::Partition;
use crate::kv::format::codec::put_bytes;
use crate::plant::PubSubPlant;
use crate::slots::slot_of;

/// The events of a batch beyond this size are dropped, as the queue to a peer would drop them.
const BATCH_BYTES_MAX: usize = Messenger::QUEUE_BYTES_MAX;

/// The events of a partition that have not been sent.
#[derive(Debug)]
pub(in crate::kv) struct Events {
    classes: Classes,
    /// The length-prefixed name and stored key of each.
    encoded: Vec<u8>,
    /// Lets the observer see that a string was changed in place.
    string_edits: u64,
}

impl Events {
    pub(in crate::kv) fn classes(&self) -> Classes {
        self.classes
    }

    pub(in crate::kv) fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    pub(in crate::kv) fn new(classes: Classes) -> Box<Self> {
        Box::new(Self { classes, encoded: Vec::new(), string_edits: 0 })
    }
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
    pub(in crate::kv) fn record_events_like(&mut self, other: &Self) {
        self.events = other.events.as_ref().map(|events| Events::new(events.classes));
    }

    /// Takes over the events of a scratch partition.
    pub(in crate::kv) fn adopt_events(&mut self, scratch: &mut Self) {
        if let Some((own, other)) = self.events.as_mut().zip(scratch.events.take()) {
            own.encoded.extend_from_slice(&other.encoded);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_dropped_once_a_batch_has_32_mib() {
        for (bytes, is_recorded) in [((32 << 20) - 1, true), (32 << 20, false)] {
            let mut partition = Partition::scratch(1, 1);
            partition.events.insert(Events::new(Classes::GENERIC)).encoded = vec![0; bytes];
            partition.notify(Classes::GENERIC, "del", b"k");
            assert_eq!(partition.event_position() > bytes, is_recorded);
        }
    }
}
