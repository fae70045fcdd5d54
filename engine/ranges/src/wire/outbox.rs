//! The requests and replies that deliver messages, list failed commands and report changes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Attempt, Fault};

/// One attempt to deliver messages to a key. Its receipt under that key says how many arrived.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Shipment {
    pub(crate) target: Bytes,
    pub(crate) attempt: Attempt,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(crate) sender: Bytes,
    pub(crate) command: Bytes,
}

/// The messages that a range has marked for a shipment.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Taken {
    /// The number of senders that it has looked at.
    pub(crate) senders: usize,
    pub(crate) messages: Vec<Message>,
    /// The senders whose messages are in an earlier shipment, with its attempt.
    pub(crate) blocked: Vec<(Attempt, Bytes)>,
    /// The service's version that the messages need.
    pub(crate) version: u8,
}

/// Where a command without a caller comes from.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// With its name.
    Timer(Bytes),
    /// With its sender.
    Message(Bytes),
}

/// A timer or a message whose command has failed. It is stored under the key of that command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failed {
    pub(crate) origin: Origin,
    pub(crate) time_ms: u64,
    pub(crate) command: Bytes,
    /// Without its text, which may differ between builds of a program.
    pub(crate) fault: Fault,
}

/// The size of a range's outboxes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backlog {
    pub(crate) timers: u64,
    pub(crate) messages: u64,
    pub(crate) failed_commands: u64,
    /// How long the oldest due timer or message has waited. Only the leader knows it.
    pub(crate) overdue_ms: u64,
}

/// A page of the timers or the channels of a range, and the path of the next one.
pub(crate) type OutboxPage<T> = (Vec<T>, Option<Bytes>);

/// A channel that has messages.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChannelInfo {
    pub(crate) sender: Bytes,
    pub(crate) target: Bytes,
    pub(crate) bytes: u64,
    pub(crate) since_ms: u64,
}

/// A router that wants to hear of the changes of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Subscriber {
    pub(crate) node: u64,
    pub(crate) router: u64,
}

/// The keys that the entries of a range have written, after one index and up to another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChangedKeys {
    pub(crate) since: u64,
    pub(crate) until: u64,
    /// `None` if they are unknown, or the bounds of the range may have changed.
    pub(crate) hashes: Option<Vec<u64>>,
}

/// What a replica tells a [`Subscriber`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Notice {
    pub(crate) router: u64,
    /// The node of the replica, and the number of its group.
    pub(crate) node: u64,
    pub(crate) range: u64,
    pub(crate) keys: ChangedKeys,
}
