//! Client protocols as pure transformations: bytes in, requests and bytes out.
//!
//! The engine owns the sockets; a protocol never sees one. It is called on the shard that holds the
//! connection, parses, submits requests to groups (which may live on other shards) and writes
//! answers.

use bytes::BytesMut;
use raft_core::GroupId;

use super::request::{Op, Outcome};
use super::view::NodeView;

/// The protocol's own name of a request, given back with its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

impl Ticket {
    /// Of requests whose outcome nobody waits for: what the connection asks next may pass them.
    pub const NOBODY: Self = Self(u64::MAX);
}

/// One client connection's protocol.
pub trait Protocol: 'static {
    /// Bytes came in. Consumes what it can from the front of `input` and leaves an unfinished rest
    /// there.
    ///
    /// Called again with more bytes; also with none, after outcomes have made room, if it stopped
    /// early because [`ProtocolContext::is_full`].
    fn on_bytes(&mut self, input: &mut BytesMut, context: &mut ProtocolContext<'_>);

    /// A submitted request has its outcome: exactly one per [`ProtocolContext::submit`], in any order.
    fn on_outcome(&mut self, ticket: Ticket, outcome: Outcome, context: &mut ProtocolContext<'_>);

    /// Bytes of answers that it keeps until the client has taken what is in the output. If there
    /// are any, [`Protocol::on_bytes`] is called when that was sent. They count as output that the
    /// client has not taken.
    fn kept_bytes(&self) -> usize {
        0
    }
}

/// Makes the protocol of a new client connection; called on the shard that will hold it.
pub type ProtocolFactory = dyn Fn(ConnectionInfo) -> Box<dyn Protocol> + Send + Sync;

/// What is known of a connection when it is accepted.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionInfo {
    /// A number unique in this process.
    pub id: u64,
    /// The client's address.
    pub peer: std::net::SocketAddr,
    /// The shard that holds the connection.
    pub shard: usize,
}

/// What a protocol may do with the engine.
#[derive(Debug)]
pub struct ProtocolContext<'a> {
    pub(crate) output: &'a mut Vec<u8>,
    pub(crate) requests: &'a mut Vec<(GroupId, Op, Ticket)>,
    pub(crate) outstanding: usize,
    pub(crate) outstanding_max: usize,
    /// Bytes that this connection may still have under way.
    pub(crate) bytes_left: usize,
    /// Requests and bytes that the shard still takes.
    pub(crate) room: (usize, usize),
    /// Bytes submitted in this call.
    pub(crate) submitted_bytes: usize,
    pub(crate) closing: &'a mut bool,
    pub(crate) dismissed: bool,
    pub(crate) held: bool,
    pub(crate) view: &'a NodeView,
    pub(crate) unix_micros: u64,
}

impl<'a> ProtocolContext<'a> {
    /// A door for a protocol under test: what is submitted and written lands in the given places.
    pub fn new(
        output: &'a mut Vec<u8>,
        requests: &'a mut Vec<(GroupId, Op, Ticket)>,
        closing: &'a mut bool,
        view: &'a NodeView,
        unix_ms: u64,
    ) -> Self {
        Self {
            output,
            requests,
            outstanding: 0,
            outstanding_max: 1024,
            bytes_left: usize::MAX,
            room: (usize::MAX, usize::MAX),
            submitted_bytes: 0,
            closing,
            dismissed: false,
            held: false,
            view,
            unix_micros: unix_ms * 1000,
        }
    }

    /// Sends a request to a group. Its outcome comes through [`Protocol::on_outcome`], never from
    /// inside this call.
    pub fn submit(&mut self, group: GroupId, op: Op, ticket: Ticket) {
        self.submitted_bytes += op.bytes();
        self.requests.push((group, op, ticket));
    }

    /// The bytes for the client; append to it.
    pub fn output(&mut self) -> &mut Vec<u8> {
        self.output
    }

    /// Takes no more from the client for now, for reasons of the protocol's own.
    /// [`Protocol::on_bytes`] is called again after an outcome or when output was sent; in the next
    /// turn if it has taken bytes and no outcome is to come. To be said in each call for which it
    /// holds.
    pub fn hold(&mut self) {
        self.held = true;
    }

    /// Whether the protocol said [`ProtocolContext::hold`].
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.held
    }

    /// Closes the connection once the output has been sent.
    pub fn close(&mut self) {
        *self.closing = true;
    }

    /// Closes the connection of a client that has broken the protocol, a moment after the output.
    /// It has time to read what is wrong, which a reset for its unread bytes could overtake, and
    /// does not come back thousands of times a second.
    pub fn dismiss(&mut self) {
        self.close();
        self.dismissed = true;
    }

    /// Whether this connection, or all of the shard, have as many requests under way as they may
    /// have; stop parsing until [`Protocol::on_bytes`] is called again.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.outstanding + self.requests.len() >= self.outstanding_max
            || self.submitted_bytes >= self.bytes_left
            || !self.has_room()
    }

    /// Whether the shard takes more.
    pub(crate) fn has_room(&self) -> bool {
        self.requests.len() < self.room.0 && self.submitted_bytes < self.room.1
    }

    /// What this node knows of itself, of the cluster and of the leaders.
    #[must_use]
    pub fn view(&self) -> &'a NodeView {
        self.view
    }

    /// The wall clock in milliseconds since 1970, read once per turn.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        self.unix_micros / 1000
    }

    /// The same in microseconds.
    #[must_use]
    pub fn unix_micros(&self) -> u64 {
        self.unix_micros
    }
}
