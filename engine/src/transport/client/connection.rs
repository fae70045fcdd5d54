//! One client connection: protocol callbacks, flow control and eviction.

mod flow_control;
mod large_request;
mod output;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use net::{SocketId, Sockets};

use super::shared::Shared;
use super::slow_sender::SlowSenderGuard;
use super::throttle::{Backlog, Demand, Traffic};
use super::{ClientIo, Done, slow_sender, throttle};
use crate::api::connection_stats::ConnectionStats;
use crate::api::protocol::{Protocol, ProtocolContext, Ticket};
use crate::api::reply::{Caller, ReplyTo, Request};
use crate::api::request::Op;
use crate::api::waker::ConnectionWaker;

/// How long a connection stays open after a protocol error or at shutdown. With unread input, the
/// close is a reset, which discards the replies that have not arrived.
const LINGER: Duration = Duration::from_millis(100);

/// The connection of one client. Every request loads it, so rarely used state is boxed.
pub(super) struct Connection {
    key: u64,
    pub(super) socket: SocketId,
    pub(super) peer: Box<SocketAddr>,
    stats: Arc<ConnectionStats>,
    protocol: Box<dyn Protocol>,
    outstanding: usize,
    /// Bytes of the requests in flight.
    bytes: usize,
    /// A write was submitted since the connection last had no request in flight.
    wrote: bool,
    /// The reply to a write may be unsent. It can hold the only copy of what the write removed.
    owes_write: bool,
    /// The last result of [`Protocol::has_delegated_write`].
    has_delegated: bool,
    /// While it is over an output limit: the socket's unsent bytes, and since when they are unsent.
    stalled: Option<Box<(usize, Instant)>>,
    /// Input bytes that the protocol has not consumed: it needs more input or more capacity.
    unread: usize,
    /// The peak of `unread` for the current buffer.
    unread_peak: usize,
    large: Option<Box<large_request::LargeRequest>>,
    /// Unsent reply bytes, as last measured.
    output_bytes: usize,
    /// Reply bytes that the protocol buffers until the output is sent.
    kept: usize,
    /// Queued in `Shared::waiting`.
    pub(super) waiting: bool,
    /// Queued in `Shared::resume`.
    pub(super) resuming: bool,
    /// Input is paused until a deadline in `Shared::paused`.
    paused: bool,
    /// Input is blocked until an outcome, a send or a deadline frees capacity.
    held: bool,
    /// The protocol called `hold` when it was last fed.
    asked_hold: bool,
    /// The socket is read even while held, to measure the client's backlog.
    reads_ahead: bool,
    closing: bool,
    slow_sender: SlowSenderGuard,
    demand: Demand,
    waker: Option<ConnectionWaker>,
    /// The deadline in `Shared::timers`.
    timer: Option<Instant>,
}

/// The protocol method to call.
pub(super) enum Callback<'a> {
    Input,
    /// Drains the list.
    Outcomes(&'a mut Vec<Done>),
    Wake,
}

/// The result of a protocol callback.
#[derive(Clone, Copy)]
struct Call {
    /// The callback received input rather than outcomes.
    feeding: bool,
    /// It consumed some of the input.
    consumed: bool,
    /// The connection may submit no more requests.
    full: bool,
    /// The shard's shared capacity is exhausted.
    shard_full: bool,
    closing: bool,
    /// The unsent reply bytes before the callback.
    earlier_output: usize,
}

impl Connection {
    pub(super) fn new(
        key: u64,
        socket: SocketId,
        peer: SocketAddr,
        stats: Arc<ConnectionStats>,
        mut protocol: Box<dyn Protocol>,
    ) -> Self {
        protocol.on_open(Arc::clone(&stats));
        Self {
            key,
            socket,
            peer: Box::new(peer),
            stats,
            protocol,
            outstanding: 0,
            bytes: 0,
            wrote: false,
            owes_write: false,
            has_delegated: false,
            stalled: None,
            unread: 0,
            unread_peak: 0,
            large: None,
            output_bytes: 0,
            kept: 0,
            waiting: false,
            resuming: false,
            paused: false,
            held: false,
            asked_hold: false,
            reads_ahead: false,
            closing: false,
            slow_sender: SlowSenderGuard::default(),
            demand: Demand::default(),
            waker: None,
            timer: None,
        }
    }

    pub(super) fn has_buffered_replies(&self) -> bool {
        self.kept > 0
    }

    fn awaits_outcome(&self) -> bool {
        self.outstanding > 0 || self.has_delegated
    }

    /// Returns the connection's share of the shard's budgets.
    pub(super) fn release(mut self, shared: &mut Shared) {
        self.set_timer(None, shared);
        self.end_reservation(shared);
        shared.outstanding -= self.outstanding;
        shared.delegated -= usize::from(self.has_delegated);
        shared.bytes -= self.bytes;
        shared.unread -= self.unread;
        shared.output_bytes -= self.output_bytes;
    }

    pub(super) fn take_wakeup(&self) -> bool {
        self.waker.as_ref().is_some_and(ConnectionWaker::take_wakeup)
    }

    pub(super) fn set_timer(&mut self, deadline: Option<Instant>, shared: &mut Shared) {
        if let Some(earlier) = std::mem::replace(&mut self.timer, deadline) {
            shared.timers.remove(&(earlier, self.key));
        }
        shared.timers.extend(deadline.map(|deadline| (deadline, self.key)));
    }

    pub(super) fn disconnect(&mut self, sockets: &mut Sockets) {
        self.closing = true;
        sockets.hold(self.socket, false);
        sockets.close(self.socket, false);
    }

    /// Closes the connection if no command is in progress or ready to start. Returns whether it is
    /// closed.
    pub(super) fn close_if_finished(&mut self, now: Instant, shared: &mut Shared) -> bool {
        let has_input = self.resuming || self.unread > 0 && (self.waiting || self.paused);
        if !(self.closing || has_input || self.awaits_outcome() || self.has_buffered_replies()) {
            self.closing = true;
            self.pause_until(now + LINGER, shared);
        }
        self.closing && !self.paused
    }

    pub(super) fn received(&mut self, shared: &mut Shared, io: &mut ClientIo<'_>) {
        // The buffer still includes the bytes left unconsumed earlier.
        let there = io.sockets.input(self.socket).map_or(0, |input| {
            input.truncate(if shared.is_stopping { self.unread } else { usize::MAX });
            input.len()
        });
        let bytes = there.saturating_sub(self.unread);
        shared.metrics.client_bytes_in.add(bytes as u64);
        self.stats.total_input_bytes.add(bytes as u64);
        self.note_unread(there, shared);
        self.feed(shared, io);
        let partial = self.unread > 0 && !self.held && !self.closing;
        if self.slow_sender.add(bytes, partial) {
            self.pause_until(io.now + slow_sender::PAUSE, shared);
            io.sockets.pause(self.socket, true);
        }
    }

    pub(super) fn sent(&mut self, left: usize, now: Instant, shared: &mut Shared) {
        if self.has_buffered_replies() {
            shared.sent_at = now;
        }
        self.stalled = None;
        self.note_output(left, shared);
        if self.held || self.unread > 0 || self.has_buffered_replies() {
            self.feed_soon(shared);
        }
    }

    /// Resumes the connection, or closes it, when its pause ends.
    pub(super) fn unpause(&mut self, shared: &mut Shared, sockets: &mut Sockets) {
        self.paused = false;
        if self.closing {
            sockets.close(self.socket, !self.has_delegated);
        } else if self.held {
            self.feed_soon(shared);
        } else {
            sockets.pause(self.socket, false);
        }
    }

    /// Passes buffered input to the protocol.
    pub(super) fn feed(&mut self, shared: &mut Shared, io: &mut ClientIo<'_>) {
        let is_coming = self.reads_ahead && !self.closing && io.sockets.has_more(self.socket);
        let can_wait = !self.has_buffered_replies() && !shared.serving;
        if is_coming && can_wait && !shared.is_stopping && shared.may_read_ahead(self.unread) {
            // Read ahead first: a client that is served as fast as it is read never shows a
            // backlog.
            self.held = true;
            io.sockets.pause(self.socket, false);
            return io.sockets.hold(self.socket, true);
        }
        self.call(Callback::Input, shared, io);
    }

    /// Calls the protocol, and carries out its requests.
    pub(super) fn call(
        &mut self,
        callback: Callback<'_>,
        shared: &mut Shared,
        io: &mut ClientIo<'_>,
    ) {
        let (feeding, is_woken, outcomes) = match callback {
            Callback::Input => (true, false, None),
            Callback::Outcomes(outcomes) => (false, false, Some(outcomes)),
            Callback::Wake => (false, true, None),
        };
        if let Some(outcomes) = &outcomes {
            let bytes: usize = outcomes.iter().map(|(_, bytes, _)| bytes).sum();
            self.outstanding -= outcomes.len();
            self.bytes -= bytes;
            shared.outstanding -= outcomes.len();
            shared.bytes -= bytes;
        }
        let alone =
            shared.outstanding == self.outstanding && shared.activity.is_alone(self.key, io.now);
        let (requests_max, bytes_max) = shared.limits.of_connection(alone);
        let Some(mut socket) = io.sockets.get_open(self.socket) else {
            // Nothing will read the input of a closing socket.
            return drop(io.sockets.input(self.socket).map(std::mem::take));
        };
        let unsent = socket.pending_output();
        let is_input_closed = is_woken && socket.is_input_closed();
        let (input, output) = socket.buffers();
        let mut closing = self.closing;
        let (input_before, output_before) = (input.len(), output.len());
        let mut context = ProtocolContext {
            output,
            room: shared.room(self.outstanding, input_before),
            requests: &mut shared.submitted,
            outstanding: self.outstanding,
            outstanding_max: if self.paused { 0 } else { requests_max },
            bytes_left: bytes_max.saturating_sub(self.bytes),
            submitted_bytes: 0,
            forwarded: Vec::new(),
            closing: &mut closing,
            dismissed: false,
            is_input_closed,
            unsent_bytes: shared.output_bytes,
            unsent_bytes_max: shared.soft_output_bytes,
            refused_for_output: false,
            held: false,
            view: io.view,
            unix_micros: io.unix_micros,
            waker: self.waker.take(),
            wake_queue: Some((&shared.wake_queue, self.key)),
            wake_delay: None,
        };
        if is_woken && !self.closing {
            self.protocol.on_wake(&mut context);
        }
        if let Some(outcomes) = outcomes {
            for (ticket, _, outcome) in outcomes.drain(..) {
                self.protocol.on_outcome(ticket, outcome, &mut context);
            }
        }
        let reads_before = shared.metrics.reads.read();
        if feeding {
            if !self.closing && unsent <= shared.limits.connection_output_bytes {
                let context = &mut context;
                // Immediate reads leave no backlog, so a bulk client would escape its throttle.
                let must_queue = self.demand.is_sustained()
                    && throttle::has_interactive_clients(io.view, io.unix_micros);
                match io.reader.as_mut().filter(|_| !must_queue) {
                    Some(reader) => self.protocol.on_bytes_with_reader(input, context, *reader),
                    None => self.protocol.on_bytes(input, context),
                }
            }
            self.asked_hold = context.held;
        }
        self.kept = self.protocol.buffered_bytes();
        shared.delegated -= usize::from(self.has_delegated);
        self.has_delegated = self.protocol.has_delegated_write();
        shared.delegated += usize::from(self.has_delegated);
        self.owes_write |= self.has_delegated;
        let unread = input.len();
        let bytes_in = input_before.saturating_sub(unread);
        let bytes_out = context.output.len() - output_before;
        let (full, shard_full) = (context.is_full(), !context.has_room());
        if context.refused_for_output {
            shared.output_refused_at = Some(io.now);
        }
        let ProtocolContext { forwarded, dismissed, waker, wake_delay, .. } = context;
        self.waker = waker;
        if dismissed {
            self.pause_until(io.now + LINGER, shared);
        }
        if let Some(delay) = wake_delay {
            // Even a timer without delay waits for the next turn.
            self.set_timer(io.now.checked_add(delay.max(Duration::from_nanos(1))), shared);
        }
        shared.metrics.client_bytes_out.add(bytes_out as u64);
        self.stats.total_output_bytes.add(bytes_out as u64);
        let immediate_reads = shared.metrics.reads.read() - reads_before;
        let is_active = immediate_reads > 0 || !shared.submitted.is_empty();
        if is_active {
            shared.activity.note(self.key, io.now);
        }
        let weight = self.submit_requests(&forwarded, shared, io.requests)
            + throttle::weight_of_bytes(bytes_in, bytes_out)
            + immediate_reads * throttle::READ_WEIGHT;
        self.stats.request_bytes.set(self.bytes as u64);
        let backlog = Backlog {
            bytes: unread,
            has_more: socket.has_more(),
            is_long: unread > throttle::AHEAD_BYTES_MIN
                && (full || self.asked_hold)
                && !shared.may_read_ahead(self.unread),
        };
        self.reads_ahead = false;
        match self.demand.add(weight, backlog) {
            Traffic::Interactive if is_active || self.has_delegated => {
                shared.metrics.last_interactive_micros.set(io.unix_micros);
            }
            Traffic::Bulk { owed }
                if throttle::has_interactive_clients(io.view, io.unix_micros) =>
            {
                self.throttle(owed, unread, io.now, shared);
            }
            _ => {}
        }
        let earlier_output = self.output_bytes;
        self.note_output(socket.pending_output(), shared);
        let is_done = unread == 0 && !(full || shard_full || closing);
        if is_done && self.is_within_limits(shared) && !self.needs_reservation(feeding) {
            return self.await_input(&mut socket, shared);
        }
        let input = std::mem::take(socket.buffers().0);
        let consumed = bytes_in > 0;
        let call = Call { feeding, consumed, full, shard_full, closing, earlier_output };
        self.settle(call, input, io.now, shared, io.sockets);
        if self.asked_hold && consumed && !self.awaits_outcome() {
            // The protocol yielded for this turn, and no outcome will wake it.
            self.feed_soon(shared);
        }
    }

    /// Slows a bulk client down, and reads ahead to measure its backlog.
    #[cold]
    fn throttle(&mut self, owed: u64, unread: usize, now: Instant, shared: &mut Shared) {
        let rate = shared.limits.throttle_bytes_per_second;
        if rate == 0 {
            return;
        }
        let until = shared.throttle.charge(owed, rate, now);
        if until.is_some_and(|until| self.pause_until(until, shared)) {
            shared.note_throttled(*self.peer, now);
        }
        self.reads_ahead = shared.may_read_ahead(unread);
    }

    /// Moves the requests that the protocol submitted to `out`. Returns their throttle weight.
    fn submit_requests(
        &mut self,
        forwarded: &[usize],
        shared: &mut Shared,
        out: &mut Vec<Request>,
    ) -> u64 {
        if shared.submitted.is_empty() {
            return 0;
        }
        self.wrote &= self.outstanding > 0;
        self.outstanding += shared.submitted.len();
        shared.outstanding += shared.submitted.len();
        let (pipeline, mut weight) = (self.protocol.pipeline(), 0);
        for (index, (group, op, ticket)) in shared.submitted.drain(..).enumerate() {
            // The size fits into 32 bits: a command is at most 128 MiB.
            let bytes = op.bytes() as u32;
            self.bytes += bytes as usize;
            shared.bytes += bytes as usize;
            self.wrote |= matches!(op, Op::Write(_)) && ticket != Ticket::NOBODY;
            self.owes_write |= self.wrote;
            let caller =
                Caller::Connection { key: self.key, ticket, bytes, pipeline, follows: self.wrote };
            let reply_to = ReplyTo::Shard { shard: shared.shard, caller };
            let forward = forwarded.binary_search(&index).is_ok();
            weight += throttle::weight_of(&op);
            out.push(Request { group, op, reply_to, forward });
        }
        weight
    }

    fn feed_soon(&mut self, shared: &mut Shared) {
        if !std::mem::replace(&mut self.resuming, true) {
            shared.resume.push_back(self.key);
        }
    }

    /// Pauses input until the deadline. Returns false if it is already paused.
    fn pause_until(&mut self, until: Instant, shared: &mut Shared) -> bool {
        !std::mem::replace(&mut self.paused, true) && shared.paused.insert((until, self.key))
    }
}
