//! The simulated network.

use std::collections::BTreeSet;

use raft_core::Message;

use super::notation;

/// A message with its sender and recipient.
#[derive(Clone, Debug)]
pub(crate) struct Envelope {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) message: Message,
}

impl Envelope {
    pub(crate) fn text(&self) -> String {
        notation::message(self.from, self.to, &self.message)
    }
}

/// Selects messages in flight.
#[derive(Clone, Debug, Default)]
pub(crate) struct Filter {
    /// One of [`notation::KINDS`]; any if empty.
    pub(crate) kind: &'static str,
    /// Any if empty.
    pub(crate) from: Vec<u64>,
    /// Only this many, oldest first.
    pub(crate) count: Option<u64>,
    /// Leave the messages in the network, so that they are delivered again.
    pub(crate) keep: bool,
}

/// The messages in flight, in send order.
#[derive(Debug, Default)]
pub(crate) struct Network {
    pub(crate) messages: Vec<Envelope>,
    /// The nodes on one side of a partition.
    pub(crate) cut: BTreeSet<u64>,
}

impl Network {
    /// Sends a message. Returns false if a partition drops it.
    pub(crate) fn send(&mut self, envelope: Envelope) -> bool {
        let crosses = self.cut.contains(&envelope.from) != self.cut.contains(&envelope.to);
        if !crosses {
            self.messages.push(envelope);
        }
        !crosses
    }

    /// Whether a message to this node is in flight.
    pub(crate) fn has(&self, to: u64) -> bool {
        self.messages.iter().any(|m| m.to == to)
    }

    /// Takes the messages to this node that match `filter`.
    pub(crate) fn take(&mut self, to: u64, filter: &Filter) -> Vec<Envelope> {
        let mut left = filter.count.unwrap_or(u64::MAX);
        let mut taken = Vec::new();
        self.messages.retain(|m| {
            let matches = m.to == to
                && left > 0
                && (filter.kind.is_empty() || filter.kind == notation::kind(&m.message))
                && (filter.from.is_empty() || filter.from.contains(&m.from));
            if matches {
                left -= 1;
                taken.push(m.clone());
            }
            !matches || filter.keep
        });
        taken
    }
}
