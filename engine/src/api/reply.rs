//! Reply addresses: where the outcome of a request is delivered.

use std::sync::Arc;

use raft_core::GroupId;

use super::protocol::Ticket;
use super::request::{Op, Outcome};

/// A request on its way to the shard that owns its group.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) group: GroupId,
    pub(crate) op: Op,
    pub(crate) reply_to: ReplyTo,
}

/// Where the outcome of a request goes.
#[derive(Debug)]
pub(crate) enum ReplyTo {
    /// A caller that lives on a shard of this node.
    Shard { shard: usize, caller: Caller },
    /// A caller on a thread of its own.
    Client(ClientReply),
}

/// A caller that lives on a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A client connection and its protocol's name of the request.
    Connection {
        key: u64,
        ticket: Ticket,
        /// The size of the request.
        bytes: u32,
        follows: bool,
    },
    /// A callback of the shard's handle.
    Handle { key: u64, follows: bool },
}

impl ReplyTo {
    /// The client connection that waits for the outcome, if it is one: its shard and its key there.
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

    /// Whether the caller may have writes under way that a read of it must not overtake.
    pub(crate) fn follows_writes(&self) -> bool {
        match self {
            Self::Shard { caller: Caller::Connection { follows, .. }, .. }
            | Self::Shard { caller: Caller::Handle { follows, .. }, .. } => *follows,
            Self::Client(reply) => reply.follows,
        }
    }
}

/// The waiting end of a caller on a thread of its own.
#[derive(Debug)]
pub(crate) struct ClientReply {
    sender: oneshot::Sender<Outcome>,
    /// It waits for a write.
    _write: Option<Arc<()>>,
    /// It had writes under way when it asked.
    follows: bool,
}

impl ClientReply {
    /// `writes` has one extra reference for each write that the client has in flight.
    pub(crate) fn new(sender: oneshot::Sender<Outcome>, op: &Op, writes: &Arc<()>) -> Self {
        let follows = Arc::strong_count(writes) > 1;
        Self { sender, follows, _write: matches!(op, Op::Write(_)).then(|| Arc::clone(writes)) }
    }

    pub(crate) fn send(self, outcome: Outcome) {
        // The caller may have stopped waiting: then nobody wants to know.
        let _ = self.sender.send(outcome);
    }
}
