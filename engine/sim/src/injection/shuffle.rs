//! Reorders, duplicates and drops Raft messages. A peer connection does not do this, but Raft must
//! tolerate it on any transport.

use raft_core::{GroupId, Message, NodeId};

use crate::Nanos;
use crate::rng::Rng;

/// A Raft message with its sender and group.
pub(crate) type Envelope = (NodeId, GroupId, Message);

/// Holds back received messages before they reach the replicas.
#[derive(Debug, Default)]
pub(crate) struct Shuffle {
    /// The end of the fault.
    pub(crate) until: Nanos,
    drops_entries_until: Nanos,
    late: Vec<Envelope>,
}

impl Shuffle {
    /// Drops every `AppendEntries` until `end`.
    pub(crate) fn drop_entries_until(&mut self, end: Nanos) {
        self.drops_entries_until = end;
    }

    /// Takes a received message, and returns the messages to deliver now.
    pub(crate) fn pass(&mut self, now: Nanos, envelope: Envelope, rng: &mut Rng) -> Vec<Envelope> {
        if now < self.drops_entries_until && matches!(envelope.2, Message::AppendEntries(_)) {
            return Vec::new();
        }
        if now >= self.until {
            let mut all = vec![envelope];
            all.append(&mut self.late);
            return all;
        }
        let mut passed = Vec::new();
        match rng.below(8) {
            0 => {}
            1 => {
                self.late.push(envelope.clone());
                passed.push(envelope);
            }
            2..=4 => self.late.push(envelope),
            _ => passed.push(envelope),
        }
        if !self.late.is_empty() && rng.one_in(2) {
            passed.push(self.late.swap_remove(rng.index(self.late.len())));
        }
        passed
    }
}
