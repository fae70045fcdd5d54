//! Reply addresses: where the outcome of a request is delivered.

use std::sync::Arc;

use raft_core::GroupId;

use super::protocol::Ticket;
use super::request::{Op, Outcome};

/// A request, with its group and reply address.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) group: GroupId,
    pub(crate) op: Op,
    pub(crate) reply_to: ReplyTo,
}

/// Where the outcome of a request goes.
#[derive(Debug)]
pub(crate) enum ReplyTo {
    /// A caller on a shard of this node.
    Shard { shard: usize, caller: Caller },
    /// A caller on a non-shard thread.
    Client(ClientReply),
}

/// A caller on a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A client connection, with the protocol's ticket for the request.
    Connection {
        key: u64,
        ticket: Ticket,
        /// The size of the request, in bytes.
        bytes: u32,
        follows: bool,
    },
    /// A callback of the shard's handle.
    Handle { key: u64, follows: bool },
}

impl ReplyTo {
    /// Returns the shard and key of the client connection that waits for the outcome, if any.
    pub(crate) fn connection(&self) -> Option<(usize, u64)> {
        match self {
            Self::Shard { shard, caller: Caller::Connection { key, ticket, .. } }
                if *ticket != Ticket::NOBODY =>
            {
                Some((*shard, *key))
            }
            _ => None,
        }
    }

    /// Whether the caller may have writes in flight that its reads must not overtake.
    pub(crate) fn follows_writes(&self) -> bool {
        match self {
            Self::Shard { caller: Caller::Connection { follows, .. }, .. }
            | Self::Shard { caller: Caller::Handle { follows, .. }, .. } => *follows,
            Self::Client(reply) => reply.follows,
        }
    }
}

/// The reply channel of a caller on a non-shard thread.
#[derive(Debug)]
pub(crate) struct ClientReply {
    sender: oneshot::Sender<Outcome>,
    /// Counts this request as a write in flight until it is dropped.
    _write: Option<Arc<()>>,
    /// The client had writes in flight when it submitted this request.
    follows: bool,
}

impl ClientReply {
    /// `writes` has one extra reference for each write that the client has in flight.
    pub(crate) fn new(sender: oneshot::Sender<Outcome>, op: &Op, writes: &Arc<()>) -> Self {
        let follows = Arc::strong_count(writes) > 1;
        Self { sender, follows, _write: matches!(op, Op::Write(_)).then(|| Arc::clone(writes)) }
    }

    pub(crate) fn send(self, outcome: Outcome) {
        // Fails only if the caller has stopped waiting.
        let _ = self.sender.send(outcome);
    }
}
