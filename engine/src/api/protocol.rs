//! The interface for client protocols, which perform no I/O.
//!
//! The engine owns the sockets. A protocol runs on the shard that holds the connection. It parses
//! input, submits requests to groups on any shard, and writes replies.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_core::GroupId;

use super::connection_stats::ConnectionStats;
use super::cut::follower_read;
use super::local_reader::LocalReader;
use super::request::{Op, Outcome};
use super::view::NodeView;
use super::waker::{ConnectionWaker, WakeQueue};

/// A request for this ID, which no group can have, is completed at its shard's next tick.
pub(crate) const TIMER: GroupId = GroupId(GroupId::NUMBER_MAX);

/// A request ID chosen by the protocol and returned with the outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

impl Ticket {
    /// Marks a request that the client does not wait for. Later requests of the connection may
    /// overtake it.
    /// Such a request belongs to no pipeline.
    pub const NOBODY: Self = Self(u64::MAX);
}

/// Identifies one pipeline of a connection. See [`Protocol::pipeline`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct PipelineId(NonZeroU16);

impl PipelineId {
    pub(crate) const FIRST: Self = Self(NonZeroU16::MIN);
    pub(crate) const LAST: Self = Self(NonZeroU16::MAX);

    /// The ID of the following pipeline. Wraps around.
    #[must_use]
    pub fn next(self) -> Self {
        self.0.checked_add(1).map_or(Self::FIRST, Self)
    }

    pub(crate) fn to_wire(self) -> u16 {
        self.0.get()
    }

    pub(crate) fn from_wire(id: u16) -> Option<Self> {
        NonZeroU16::new(id).map(Self)
    }
}

impl Default for PipelineId {
    fn default() -> Self {
        Self::FIRST
    }
}

/// The protocol state of one client connection.
pub trait Protocol: 'static {
    /// Receives the statistics of a client connection, before any other call. The default drops
    /// them.
    fn on_open(&mut self, _stats: Arc<ConnectionStats>) {}

    /// Consumes complete commands from the front of `input` and leaves the remainder in place.
    ///
    /// Called when bytes arrive. If it stopped early because of [`ProtocolContext::is_full`], it is
    /// called again once there is capacity, even without new bytes.
    fn on_bytes(&mut self, input: &mut BytesMut, context: &mut ProtocolContext<'_>);

    /// Like [`Protocol::on_bytes`], which the default calls, but `reader` can answer reads at once.
    /// The engine calls this method, except late in a shutdown.
    fn on_bytes_with_reader(
        &mut self,
        input: &mut BytesMut,
        context: &mut ProtocolContext<'_>,
        reader: &mut dyn LocalReader,
    ) {
        let _ = reader;
        self.on_bytes(input, context);
    }

    /// Receives the outcome of a request. Called exactly once per [`ProtocolContext::submit`] while
    /// the connection is open, in any order.
    fn on_outcome(&mut self, ticket: Ticket, outcome: Outcome, context: &mut ProtocolContext<'_>);

    /// Called after [`ConnectionWaker::wake`], or when the delay of
    /// [`ProtocolContext::wake_after`] has passed. Buffered input is then passed to
    /// [`Protocol::on_bytes`] again. The default does nothing.
    fn on_wake(&mut self, _context: &mut ProtocolContext<'_>) {}

    /// The pipeline of the requests submitted in the call that has just returned, or `None` (the
    /// default) if they may be refused independently.
    ///
    /// Once a request gets a [retryable](crate::RequestError::is_retryable) error, no later write
    /// of the same pipeline and group takes effect, and the group refuses the pipeline's new
    /// requests. A read that precedes a write with an `Uncertain` outcome may be `Uncertain` too.
    /// To continue after a refusal, wait until no request is in flight, then switch to
    /// [`PipelineId::next`].
    ///
    /// Forwarded and local requests have no order relative to each other.
    fn pipeline(&self) -> Option<PipelineId> {
        None
    }

    /// Returns whether the client awaits the reply to a write that another connection or a worker
    /// submits for it, for example in a shared batch. The engine then treats the connection as if
    /// it had a write in flight, so a half-close or a shutdown waits for it. The default is false.
    fn has_delegated_write(&self) -> bool {
        false
    }

    /// Returns the reply bytes that the protocol buffers until the current output is sent. If this
    /// is nonzero, [`Protocol::on_bytes`] is called after that send. The bytes count toward the
    /// output limits.
    fn buffered_bytes(&self) -> usize {
        0
    }

    /// Returns the known size of the incomplete request, including any part that was consumed. The
    /// protocol must limit it. With the default of 0, a request has at most 8 MiB.
    ///
    /// Requests of over 512 KiB are received a few at a time, while the others wait in their
    /// sockets. A client is disconnected if it keeps them waiting and sends less than 64 KiB in 5
    /// seconds.
    fn expected_bytes(&self) -> usize {
        0
    }

    /// Returns whether the unsent replies include a large value that the client could not have
    /// requested in pieces. Over an output limit, it is then disconnected only once it has read
    /// nothing for 5 seconds, or the shard holds four times its limit. The default is false.
    fn has_large_reply(&self) -> bool {
        false
    }
}

/// Creates the protocol state of a new client connection, on the shard that will hold it.
pub(crate) type ProtocolFactory = dyn Fn(ConnectionInfo) -> Box<dyn Protocol> + Send + Sync;

/// Creates the worker of the shard with this index, on that shard.
pub(crate) type WorkerFactory = dyn Fn(usize) -> Box<dyn Protocol> + Send + Sync;

/// Describes an accepted client connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionInfo {
    /// The connection ID, unique on this node until it restarts.
    pub id: u64,
    /// The client's address.
    pub peer: std::net::SocketAddr,
    /// The shard that holds the connection.
    pub shard: usize,
}

/// A protocol's access to the engine during one callback.
#[derive(Debug)]
pub struct ProtocolContext<'a> {
    pub(crate) output: &'a mut Vec<u8>,
    pub(crate) requests: &'a mut Vec<(GroupId, Op, Ticket)>,
    /// The positions in `requests` of the forwarded ones, in ascending order.
    pub(crate) forwarded: Vec<usize>,
    pub(crate) outstanding: usize,
    pub(crate) outstanding_max: usize,
    /// The request bytes that this connection may still submit.
    pub(crate) bytes_left: usize,
    /// The shard's remaining capacity, as requests and bytes.
    pub(crate) room: (usize, usize),
    /// Bytes submitted in this call.
    pub(crate) submitted_bytes: usize,
    pub(crate) closing: &'a mut bool,
    pub(crate) dismissed: bool,
    pub(crate) is_input_closed: bool,
    pub(crate) unsent_bytes: usize,
    pub(crate) unsent_bytes_max: usize,
    pub(crate) refused_for_output: bool,
    pub(crate) held: bool,
    pub(crate) view: &'a NodeView,
    pub(crate) unix_micros: u64,
    /// The connection's waker, once the protocol has asked for it.
    pub(crate) waker: Option<ConnectionWaker>,
    /// The shard's queue of woken connections, and the key of this one.
    pub(crate) wake_queue: Option<(&'a Arc<dyn WakeQueue>, u64)>,
    pub(crate) wake_delay: Option<Duration>,
}

impl<'a> ProtocolContext<'a> {
    /// Creates a context for testing a protocol. Output and requests go to the given buffers.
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
            forwarded: Vec::new(),
            outstanding_max: 1024,
            bytes_left: usize::MAX,
            room: (usize::MAX, usize::MAX),
            submitted_bytes: 0,
            closing,
            dismissed: false,
            is_input_closed: false,
            unsent_bytes: 0,
            unsent_bytes_max: usize::MAX,
            refused_for_output: false,
            held: false,
            view,
            unix_micros: unix_ms * 1000,
            waker: None,
            wake_queue: None,
            wake_delay: None,
        }
    }

    /// For tests: makes [`ProtocolContext::is_full`] true once the list of requests has this
    /// length. The default is 1024.
    #[must_use]
    pub fn with_request_limit(self, requests: usize) -> Self {
        Self { outstanding_max: requests, ..self }
    }

    /// For tests: sets the result of [`ProtocolContext::waker`]. Give every context of a connection
    /// a clone of the same waker.
    #[must_use]
    pub fn with_waker(self, waker: ConnectionWaker) -> Self {
        Self { waker: Some(waker), ..self }
    }

    /// For tests: sets the result of [`ProtocolContext::is_input_closed`].
    #[must_use]
    pub fn with_input_closed(self, is_input_closed: bool) -> Self {
        Self { is_input_closed, ..self }
    }

    /// In [`Protocol::on_wake`]: returns whether the client is known to have closed or half-closed
    /// the connection, which TCP does not tell apart. A paused socket is not read, and hides it.
    #[must_use]
    pub fn is_input_closed(&self) -> bool {
        self.is_input_closed
    }

    /// Returns whether the shard's unsent replies exceed their soft limit, which is half of
    /// [`Limits::client_output_bytes`](crate::Limits::client_output_bytes). A protocol should then
    /// replace a large reply with an error, if its request has had no effect, and call
    /// [`ProtocolContext::note_output_refusal`].
    #[must_use]
    pub fn is_over_soft_output_limit(&self) -> bool {
        self.exceeds_soft_output_limit_by(1)
    }

    /// Returns whether those replies exceed `factor` times their soft limit.
    #[must_use]
    pub fn exceeds_soft_output_limit_by(&self, factor: usize) -> bool {
        self.unsent_bytes > self.unsent_bytes_max.saturating_mul(factor)
    }

    /// Reports that a request was refused because of the soft output limit. To make room for a
    /// retry, the shard may then disconnect clients that exceed
    /// [`Limits::connection_output_bytes`](crate::Limits::connection_output_bytes) and have read
    /// nothing for 5 seconds. Without this call, the soft limit disconnects no client.
    pub fn note_output_refusal(&mut self) {
        self.refused_for_output = true;
    }

    /// Returns the waker of this connection.
    pub fn waker(&mut self) -> ConnectionWaker {
        let create = |(queue, key)| ConnectionWaker::new(Arc::clone(queue), key);
        self.waker.get_or_insert_with(|| self.wake_queue.map(create).unwrap_or_default()).clone()
    }

    /// Schedules a call of [`Protocol::on_wake`] after `delay`. A connection has one timer, so this
    /// replaces an earlier delay; [`Duration::MAX`] cancels it. A wake-up does not.
    pub fn wake_after(&mut self, delay: Duration) {
        self.wake_delay = Some(delay);
    }

    /// For tests: the last delay given to [`ProtocolContext::wake_after`] on this context.
    #[must_use]
    pub fn wake_delay(&self) -> Option<Duration> {
        self.wake_delay
    }

    /// Sends a request to a group. Its outcome comes through [`Protocol::on_outcome`], never from
    /// inside this call.
    pub fn submit(&mut self, group: GroupId, op: Op, ticket: Ticket) {
        self.submitted_bytes += op.bytes();
        self.requests.push((group, op, ticket));
    }

    /// Like [`ProtocolContext::submit`], but the request reaches the leader on any node. See
    /// [`Client::forwarding`](crate::Client::forwarding).
    pub fn forward(&mut self, group: GroupId, op: Op, ticket: Ticket) {
        self.forwarded.push(self.requests.len());
        self.submit(group, op, ticket);
    }

    /// Submits a linearizable query for this node's replica, like
    /// [`Client::read_on_follower`](crate::Client::read_on_follower). It has no order with the
    /// connection's later requests, so await its outcome before submitting a write.
    pub fn read_on_follower(&mut self, group: GroupId, query: impl AsRef<[u8]>, ticket: Ticket) {
        let (address, op) = follower_read(group, query.as_ref(), self.view);
        self.submit(address, op, ticket);
    }

    /// Submits a request that does nothing, and whose outcome comes at the next tick. Use it to
    /// pause between polls.
    pub fn wait_for_tick(&mut self, ticket: Ticket) {
        self.submit(TIMER, Op::ReadHere(Bytes::new()), ticket);
    }

    /// For tests: the positions of the forwarded requests in the list given to
    /// [`ProtocolContext::new`].
    #[must_use]
    pub fn forwarded(&self) -> &[usize] {
        &self.forwarded
    }

    /// Returns the client's output buffer. Only append to it.
    pub fn output(&mut self) -> &mut Vec<u8> {
        self.output
    }

    /// Pauses input from the client. [`Protocol::on_bytes`] is called again after an outcome, a
    /// send or a wake-up, or in the next loop iteration if it consumed input and no request is in
    /// flight. Repeat this call in every `on_bytes` that should stay paused.
    ///
    /// A paused connection without requests in flight, output or [`Protocol::buffered_bytes`] waits
    /// for a wake-up. Its socket is still read, and it is dropped as soon as the client closes or
    /// half-closes it. It is evicted when its input reaches half of the shard's input limit, or
    /// 8 MiB if that is more.
    pub fn hold(&mut self) {
        self.held = true;
    }

    /// Returns whether [`ProtocolContext::hold`] was called on this context.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.held
    }

    /// Closes the connection once the output has been sent.
    pub fn close(&mut self) {
        *self.closing = true;
    }

    /// Closes the connection after a protocol error, with a short delay. The delay lets the client
    /// read the error before its unread input causes a TCP reset, and limits its reconnect rate.
    pub fn dismiss(&mut self) {
        self.close();
        self.dismissed = true;
    }

    /// Whether the protocol called [`ProtocolContext::dismiss`].
    #[must_use]
    pub fn is_dismissed(&self) -> bool {
        self.dismissed
    }

    /// Returns whether the connection or the shard has reached its limit of requests in flight. If
    /// so, stop parsing until [`Protocol::on_bytes`] is called again.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.outstanding + self.requests.len() >= self.outstanding_max
            || self.submitted_bytes >= self.bytes_left
            || !self.has_room()
    }

    /// Whether the shard has capacity for another request.
    pub(crate) fn has_room(&self) -> bool {
        self.requests.len() < self.room.0 && self.submitted_bytes < self.room.1
    }

    /// Returns this node's view of the cluster.
    #[must_use]
    pub fn view(&self) -> &'a NodeView {
        self.view
    }

    /// Returns the Unix time in milliseconds, sampled once per loop iteration.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        self.unix_micros / 1000
    }

    /// Returns the Unix time in microseconds, sampled once per loop iteration.
    #[must_use]
    pub fn unix_micros(&self) -> u64 {
        self.unix_micros
    }
}
