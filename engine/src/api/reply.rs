//! Reply addresses: where the outcome of a request is delivered.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::GroupId;

use super::protocol::{PipelineId, Ticket};
use super::request::{Op, Outcome};
use crate::telemetry::wakers::GuardedSender;

/// A request, with its group and reply address.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) group: GroupId,
    pub(crate) op: Op,
    pub(crate) reply_to: ReplyTo,
    /// Whether to forward it if another node leads the group.
    pub(crate) forward: bool,
}

impl Request {
    pub(crate) fn new(group: GroupId, op: Op, reply_to: ReplyTo) -> Self {
        Self { group, op, reply_to, forward: false }
    }
}

/// Where the outcome of a request goes.
#[derive(Debug)]
pub(crate) enum ReplyTo {
    /// A caller on a shard of this node.
    Shard { shard: usize, caller: Caller },
    /// A caller on a non-shard thread.
    Client(ClientReply),
    /// The forwarding queue of a node, which may be this one. The shard delivers these itself.
    Forwarded(Forwarded),
}

const _: () = assert!(size_of::<ReplyTo>() <= 32, "every pending request holds one");

/// The session of the requests that a shard forwards to its own replica.
pub(crate) const LOCAL_SESSION: u32 = 0;

/// The mail ticket of every datagram. No other packet has it.
pub(crate) const DATAGRAM_TICKET: u64 = 1 << 60;

/// The reply address of a forwarded request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Forwarded {
    /// The peer connection that carried it, or [`LOCAL_SESSION`].
    pub(crate) session: u32,
    pub(crate) group: GroupId,
    pub(crate) id: u64,
    pub(crate) pipeline: PipelineId,
    pub(crate) access: Access,
    pub(crate) follows: bool,
}

/// The kind of a forwarded request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Write,
    Read,
    /// A read whose origin has confirmed this node's leadership.
    ConfirmedRead,
    /// A read of the snapshot or the log of a cut.
    CutData,
}

impl Access {
    pub(crate) fn of(op: &Op) -> Self {
        if matches!(op, Op::Read(_)) { Self::Read } else { Self::Write }
    }

    pub(crate) fn is_read(self) -> bool {
        self != Self::Write
    }
}

/// A sender whose requests arrive in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    Connection {
        shard: usize,
        key: u64,
    },
    /// One forwarding queue of a node. Two group IDs may resolve to the same replica.
    Node {
        session: u32,
        group: GroupId,
    },
}

/// A sequence of requests that stays in order across refusals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pipeline {
    pub(crate) source: Source,
    pub(crate) id: PipelineId,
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
        pipeline: Option<PipelineId>,
        follows: bool,
    },
    /// A callback of the shard's handle.
    Handle { key: u64, follows: bool },
    /// A mailbox packet of the shard.
    Mail { ticket: u64 },
}

impl ReplyTo {
    /// The client or peer connection that waits for the outcome, if any.
    pub(crate) fn connection(&self) -> Option<Source> {
        match *self {
            Self::Shard { shard, caller: Caller::Connection { key, ticket, .. } }
                if ticket != Ticket::NOBODY =>
            {
                Some(Source::Connection { shard, key })
            }
            Self::Forwarded(Forwarded { session, group, .. }) => {
                Some(Source::Node { session, group })
            }
            _ => None,
        }
    }

    /// The pipeline that the request belongs to, if any.
    pub(crate) fn pipeline(&self) -> Option<Pipeline> {
        let id = match *self {
            Self::Shard { caller: Caller::Connection { pipeline, .. }, .. } => pipeline?,
            Self::Forwarded(Forwarded { pipeline, .. }) => pipeline,
            _ => return None,
        };
        Some(Pipeline { source: self.connection()?, id })
    }

    /// Whether the shard itself has sent the request. It has few of these in flight, and they may
    /// be needed to complete the others, so no budget applies.
    pub(crate) fn is_mail(&self) -> bool {
        matches!(self, Self::Shard { caller: Caller::Mail { .. }, .. })
    }

    /// Unlike other mail, datagrams have no limit of their own, and may be dropped.
    pub(crate) fn is_datagram(&self) -> bool {
        matches!(self, Self::Shard { caller: Caller::Mail { ticket: DATAGRAM_TICKET }, .. })
    }

    /// Whether the caller may have writes in flight that its reads must not overtake.
    pub(crate) fn follows_writes(&self) -> bool {
        match self {
            Self::Shard { caller: Caller::Connection { follows, .. }, .. }
            | Self::Shard { caller: Caller::Handle { follows, .. }, .. } => *follows,
            Self::Client(reply) => reply.follows,
            Self::Forwarded(forwarded) => forwarded.follows,
            Self::Shard { caller: Caller::Mail { .. }, .. } => false,
        }
    }
}

/// The reply channel of a caller on a non-shard thread.
#[derive(Debug)]
pub(crate) struct ClientReply {
    sender: GuardedSender<Outcome>,
    /// Counts this request as a write in flight until it is dropped.
    _write: Option<Arc<()>>,
    /// The client had writes in flight when it submitted this request.
    follows: bool,
}

impl ClientReply {
    /// `writes` has one extra reference for each write that the client has in flight.
    pub(crate) fn new(sender: oneshot::Sender<Outcome>, op: &Op, writes: &Arc<()>) -> Self {
        let sender = GuardedSender::new(sender);
        let follows = Arc::strong_count(writes) > 1;
        Self { sender, follows, _write: matches!(op, Op::Write(_)).then(|| Arc::clone(writes)) }
    }

    pub(crate) fn send(self, outcome: Outcome) {
        self.sender.send(outcome);
    }
}

/// Copies a reply out of a buffer that will be reused. It takes fewer instructions than
/// `Bytes::copy_from_slice`, which builds a `Vec` and then checks it for spare capacity.
#[inline(always)]
pub(crate) fn copy_reply(reply: &[u8]) -> Bytes {
    Box::<[u8]>::from(reply).into()
}
