//! A client connection: parses commands, submits them to groups and replies in request order.
//!
//! A reply is written straight to the output if no earlier reply is pending. Otherwise it waits in
//! a queue.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use engine::{ConnectionInfo, Op, Outcome, ProtocolContext, Ticket};

use crate::command::CommandError;
use crate::command::session::{Replies, Session, is_local};
use crate::resp::parser::Discard;
use crate::resp::{Limits, Parser, ProtocolError, Version, Writer};
use crate::server::job::{FanOut, Jobs};
use crate::server::render;
use crate::slots::Route;
use crate::state::{ClientCounters, Port, Server};
use access::Access;
use batches::Membership;
use blocking::Blocking;
use budget::ReplyBudget;
use clock::{DeferredRead, StalledRead};
use forward::Forwarded;
use order::Order;
use reply_queue::{LONG_BYTES_MIN, is_behind, is_one_value, within_limit};
use routing::{MovedRequest, Routing};
use timing::CommandTrace;
use transaction::PendingWatch;

mod access;
mod barrier;
mod batches;
mod blocking;
mod budget;
mod callbacks;
mod clock;
mod execute;
mod forward;
mod immediate;
mod keyspace;
mod monitor;
mod order;
mod output_limit;
mod oversized;
mod pubsub;
mod reply_queue;
mod routing;
mod runner;
mod slow_scripts;
mod stale;
mod timing;
mod transaction;

/// Parsing pauses while this many bytes of replies wait for an earlier one, or in the output.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// A few replies with longer values can exceed the output limits of a client that reads them.
const LARGE_VALUE_BYTES: usize = 1 << 20;
/// Commands that are taken in one go: those that ask no group would meet no other limit.
const COMMANDS_MAX: u64 = 1024;

/// The Redis [`engine::Protocol`] of one client connection. It parses pipelined commands, submits
/// them to their Raft groups and writes the replies in request order.
#[derive(Debug)]
pub struct Connection {
    server: Arc<Server>,
    session: Session,
    access: Access,
    parser: Parser,
    /// The rest of an oversized command, which is dropped as it arrives.
    discard: Option<Box<Discard>>,
    shard: usize,
    /// Replies that cannot be sent yet.
    queue: VecDeque<Pending>,
    /// The number of the request at the front of the queue.
    front: u64,
    order: Order,
    pubsub: pubsub::PubSub,
    /// The wait of the current command for the peers.
    barrier: Option<Box<barrier::Barrier>>,
    routing: Routing,
    /// Each with the ticket of its first command.
    jobs: Jobs<Ticket>,
    forwarded: Forwarded,
    membership: Membership,
    blocking: Blocking,
    /// The input bytes that the last call of `on_bytes` left.
    unparsed: usize,
    /// Reads that wait for the group clock to be advanced.
    deferred_reads: Vec<DeferredRead>,
    /// A WATCH that has no answer yet.
    watching: Option<Box<PendingWatch>>,
    /// The latest clock that a request was stamped with: a clock set back a little must not
    /// reorder requests.
    now: u64,
    budget: ReplyBudget,
    /// The command that was taken in last.
    trace: CommandTrace,
    kept_words: timing::KeptWords,
    /// Bytes of finished replies in the queue.
    waiting_bytes: usize,
    /// An unsent reply may have a value of over [`LARGE_VALUE_BYTES`].
    has_large_reply: bool,
    /// Its last reply from a group had at most [`LONG_BYTES_MIN`] bytes.
    had_short_reply: bool,
    scratch: Vec<u8>,
    /// The last attempt at an [immediate] read succeeded, so it pays to look ahead for GETs.
    reads_immediately: bool,
    /// Whether the client may not connect from where it is.
    denied: bool,
    /// Whether the client has sent input that is not a valid command.
    protocol_error: bool,
    closing: bool,
}

#[cfg(test)]
const _: () = assert!(size_of::<Connection>() <= 1024, "every request loads it: box rare state");

#[derive(Debug)]
struct Pending {
    trace: CommandTrace,
    slot: u16,
    /// Where the request was last submitted.
    route: Route,
    version: Version,
    /// Keys it asks about.
    keys: u32,
    /// Whether it is a write to the group of `slot`.
    writes: bool,
    /// Its reply is dropped, because of CLIENT REPLY.
    is_muted: bool,
    /// Its reply is a part of the reply to a batch.
    is_batched: bool,
    /// It is an EXEC whose commands all read.
    is_read_only_exec: bool,
    state: State,
}

#[derive(Debug)]
enum State {
    /// A group has not answered yet.
    Outstanding,
    /// A read whose outcome depends on the writes that follow it.
    Stalled(Box<StalledRead>),
    /// Its slot has moved to another group, and it was not executed.
    Moved(Box<MovedRequest>),
    /// All groups of a fan-out have answered.
    Merged(Box<FanOut>),
    /// The outcome is known, but an earlier one is not.
    Known(Outcome),
    /// The reply itself is known, but an earlier one is not.
    Written(Vec<u8>),
    /// The rest of a byte string whose beginning has left.
    Streaming(Bytes),
}

impl Connection {
    /// Creates the state of a new connection. Call it from the engine builder's `protocol` factory.
    #[must_use]
    pub fn new(info: ConnectionInfo, server: Arc<Server>) -> Self {
        let denied = !is_local(info.peer) && server.users().is_protected();
        Self {
            session: Session::new(info, Arc::clone(&server)),
            server,
            access: Access::default(),
            parser: Parser::default(),
            discard: None,
            shard: info.shard,
            queue: VecDeque::new(),
            front: 0,
            order: Order::default(),
            pubsub: pubsub::PubSub::default(),
            barrier: None,
            routing: Routing::default(),
            jobs: Jobs::new(info.shard),
            forwarded: Forwarded::default(),
            membership: Membership::default(),
            blocking: Blocking::default(),
            unparsed: 0,
            deferred_reads: Vec::new(),
            watching: None,
            now: 0,
            budget: ReplyBudget::default(),
            trace: CommandTrace::default(),
            kept_words: Default::default(),
            waiting_bytes: 0,
            has_large_reply: false,
            had_short_reply: false,
            scratch: Vec::new(),
            reads_immediately: false,
            denied,
            protocol_error: false,
            closing: false,
        }
    }

    /// Creates the state of a new connection to the standalone port, where the whole cluster looks
    /// like one Redis server.
    #[must_use]
    pub fn standalone(info: ConnectionInfo, server: Arc<Server>) -> Self {
        Self::on_port(Port::Standalone, info, server)
    }

    /// Creates the state of a new connection to any port.
    pub(crate) fn on_port(port: Port, info: ConnectionInfo, server: Arc<Server>) -> Self {
        let mut connection = Self::new(info, server);
        let (session, is_one_server) = (&mut connection.session, port != Port::Cluster);
        (session.port, session.standalone) = (port, is_one_server);
        session.has_databases = is_one_server;
        session.note(|entry| entry.port = port);
        connection
    }

    /// Asks the group of a slot.
    #[inline(always)]
    fn submit(
        &mut self,
        slot: u16,
        route: Route,
        keys: usize,
        op: Op,
        context: &mut ProtocolContext<'_>,
    ) {
        let ticket = self.ticket();
        let writes = matches!(op, Op::Write(_));
        self.push(slot, route, keys, writes, State::Outstanding);
        context.submit(route.group(), op, ticket);
    }

    /// The number of the next request.
    fn next_number(&self) -> u64 {
        self.front + self.queue.len() as u64
    }

    /// The ticket of the next request.
    fn ticket(&self) -> Ticket {
        Ticket(self.next_number())
    }

    /// Where in the queue the request with this ticket is.
    fn place_of(&self, ticket: Ticket) -> usize {
        let number = ticket.0.wrapping_sub(self.front);
        usize::try_from(number).unwrap_or(usize::MAX)
    }

    #[inline(always)]
    fn push(&mut self, slot: u16, route: Route, keys: usize, writes: bool, state: State) {
        let (version, keys) = (self.session.version, u32::try_from(keys).unwrap_or(u32::MAX));
        self.budget.add(keys);
        let (trace, is_muted) = (self.trace, self.is_muted());
        self.queue.push_back(Pending {
            trace,
            slot,
            route,
            version,
            keys,
            writes,
            is_muted,
            is_batched: false,
            is_read_only_exec: false,
            state,
        });
    }

    #[inline]
    fn is_muted(&self) -> bool {
        self.session.replies != Replies::On
    }

    /// Writes a reply in its turn.
    fn reply(
        &mut self,
        context: &mut ProtocolContext<'_>,
        write: impl FnOnce(&mut Writer<'_>, &ClientCounters),
    ) {
        let direct = self.queue.is_empty();
        let out = if direct { context.output() } else { &mut self.scratch };
        let start = out.len();
        write(&mut Writer::new(out, self.session.version), self.server.client_counters(self.shard));
        self.end_reply(direct, start, context);
    }

    /// Like [`Connection::reply`], for pub/sub output, which CLIENT REPLY does not affect.
    fn push_message(
        &mut self,
        context: &mut ProtocolContext<'_>,
        write: impl FnOnce(&mut Writer<'_>, &ClientCounters),
    ) {
        let replies = std::mem::replace(&mut self.session.replies, Replies::On);
        self.reply(context, write);
        self.session.replies = replies;
    }

    /// Ends a reply that was written from `start` on, to the output if `direct` and otherwise to
    /// the scratch buffer. Drops it if it is muted.
    fn end_reply(&mut self, direct: bool, start: usize, context: &mut ProtocolContext<'_>) {
        if self.is_muted() {
            (if direct { context.output() } else { &mut self.scratch }).truncate(start);
        }
        if direct || self.scratch.is_empty() {
            return;
        }
        self.waiting_bytes += self.scratch.len();
        if let Some(Pending { state: State::Written(bytes), is_muted: false, .. }) =
            self.queue.back_mut()
        {
            bytes.append(&mut self.scratch);
            return;
        }
        let bytes = std::mem::take(&mut self.scratch);
        self.push(0, Route::default(), 0, false, State::Written(bytes));
    }

    fn refuse(&mut self, error: &CommandError, context: &mut ProtocolContext<'_>) {
        self.reply(context, |writer, counters| {
            render::fail(error.text(), writer, counters);
        });
    }

    fn fail(&mut self, error: ProtocolError, context: &mut ProtocolContext<'_>) {
        self.reply(context, |writer, counters| {
            counters.protocol_errors.add(1);
            writer.error(&format!("ERR Protocol error: {error}"));
        });
        self.protocol_error = true;
        self.closing = true;
    }

    fn limits(&self) -> Limits {
        match self.session.is_authenticated() {
            true if self.session.has_stored_keys() => self.server.limits().for_stored_keys(),
            true => *self.server.limits(),
            false => Limits::STRANGER,
        }
    }

    /// Whether no more commands may be taken for now.
    #[inline(always)]
    fn is_full(&self, context: &mut ProtocolContext<'_>) -> bool {
        context.is_full()
            || self.watching.is_some()
            || self.access.is_changing_users()
            || self.jobs.exclusive().is_some()
            || self.order.is_draining()
            || self.runs_exclusive_command()
            || self.forwarded.is_full()
            || self.waiting_bytes > WAITING_BYTES_MAX
            || self.budget.is_spent()
            || context.output().len() > WAITING_BYTES_MAX
    }

    /// Records the final outcome of a request to one group.
    #[inline(always)]
    fn complete(&mut self, ticket: Ticket, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        let place = self.place_of(ticket);
        let Some(group) = self.queue.get(place).map(|pending| pending.route.group()) else {
            return;
        };
        let outcome = self.limit_output(ticket, outcome, context);
        let outcome = self.keep_order(place, group, outcome, context.view());
        self.finish(ticket, outcome, context);
    }

    /// Makes an outcome the reply to its command.
    #[inline(always)]
    fn finish(&mut self, ticket: Ticket, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        let outcome = if self.watching.is_some() {
            self.settle_watch(ticket, outcome, context)
        } else {
            outcome
        };
        let place = self.place_of(ticket);
        let Some(pending) = self.queue.get_mut(place) else { return };
        let (trace, group) = (pending.trace, pending.route.group());
        let outcome = match trace.transform {
            Some(transform) => outcome.map(|answer| transform.apply(answer)),
            None => outcome,
        };
        self.pubsub.settle(ticket, pending.writes, &outcome);
        let length = outcome.as_ref().map_or(0, Bytes::len);
        self.budget.done(pending.keys, length);
        self.had_short_reply = outcome.is_ok() && length <= LONG_BYTES_MIN;
        if place == 0 && length <= LONG_BYTES_MIN && !is_behind(context) {
            // The fast path: nothing waits before it.
            let counters = self.server.client_counters(self.shard);
            let view = context.view();
            let mut writer = Writer::new(context.output(), pending.version);
            if !pending.is_muted {
                let names = self.server.names();
                render::outcome(&outcome, pending.slot, group, view, names, &mut writer, counters);
            }
            self.queue.pop_front();
            self.front += 1;
        } else {
            let outcome = if pending.writes { outcome } else { outcome.map(within_limit) };
            self.has_large_reply |=
                length > LARGE_VALUE_BYTES && outcome.as_ref().is_ok_and(is_one_value);
            self.waiting_bytes += outcome.as_ref().map_or(0, Bytes::len);
            pending.state = State::Known(outcome);
        }
        self.record_latency(&trace, context);
        self.sample_keys(&trace, length, context.unix_micros());
    }
}
