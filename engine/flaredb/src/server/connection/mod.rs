//! A client connection: parses commands, submits them to groups and replies in request order.
//!
//! A reply is written straight to the output if no earlier reply is pending. Otherwise it waits in
//! a queue.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use engine::{
    ConnectionInfo, GroupId, Op, Outcome, PipelineId, Protocol, ProtocolContext, RequestError,
    Ticket,
};

use crate::command::session::{Session, is_local};
use crate::command::{self, Action, Call, Category, CommandError, Merge, Once};
use crate::kv::later;
use crate::kv::query::Only;
use crate::resp::{Limits, Parser, ProtocolError, Version, Writer};
use crate::server::fan_out::FanOut;
use crate::slots::SlotMap;
use crate::state::topology::{local_groups, remote_leader};
use crate::state::{DoorCounters, Server};
use budget::ReplyBudget;
use clock::{DeferredRead, StalledRead};
use order::Order;
use reply_queue::{LONG_BYTES_MIN, is_behind};
use timing::CommandTrace;
use transaction::PendingWatch;

mod budget;
mod clock;
mod keyspace;
mod order;
mod render;
mod reply_queue;
mod stale;
mod timing;
mod transaction;

/// Parsing pauses while this many bytes of replies wait for an earlier one, or in the output.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// Commands that are taken in one go: those that ask no group would meet no other limit.
const COMMANDS_MAX: u64 = 1024;
/// Minimum interval between expiry passes while over the memory limit.
const EXPIRE_EVERY_MS: u64 = 100;
/// A ticket is the number of the request in its connection, then the group's place in so many bits.
const GROUP_BITS: u32 = 16;

/// The Redis [`Protocol`] of one client connection. It parses pipelined commands, submits them to
/// their Raft groups and writes the replies in request order.
#[derive(Debug)]
pub struct Connection {
    server: Arc<Server>,
    session: Session,
    parser: Parser,
    shard: usize,
    /// Replies that cannot be sent yet.
    queue: VecDeque<Pending>,
    /// The number of the request at the front of the queue.
    front: u64,
    order: Order,
    /// The input bytes that the last call of `on_bytes` left.
    unparsed: usize,
    /// Reads that wait for the group clock to be advanced.
    deferred_reads: Vec<DeferredRead>,
    /// A WATCH that has no answer yet.
    watching: Option<PendingWatch>,
    /// The latest clock that a request was stamped with: a clock set back a little must not
    /// reorder requests.
    now: u64,
    budget: ReplyBudget,
    /// The command that was taken in last.
    trace: CommandTrace,
    /// Bytes of finished replies in the queue.
    waiting_bytes: usize,
    scratch: Vec<u8>,
    /// Whether the client may not connect from where it is.
    denied: bool,
    /// Whether it has said what is no command.
    protocol_error: bool,
    closing: bool,
}

#[derive(Debug)]
struct Pending {
    trace: CommandTrace,
    slot: u16,
    version: Version,
    /// Keys it asks about.
    keys: u32,
    /// Whether it is a write to the group of `slot`.
    writes: bool,
    state: State,
}

#[derive(Debug)]
enum State {
    /// A group has not answered yet.
    Outstanding,
    /// A read whose outcome depends on the writes that follow it.
    Stalled(Box<StalledRead>),
    /// Not all groups have answered yet.
    FanOut(Box<FanOut>),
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
        let denied = server.settings().password.is_none() && !is_local(info.peer);
        Self {
            session: Session::new(info, Arc::clone(&server)),
            server,
            parser: Parser::default(),
            shard: info.shard,
            queue: VecDeque::new(),
            front: 0,
            order: Order::default(),
            unparsed: 0,
            deferred_reads: Vec::new(),
            watching: None,
            now: 0,
            budget: ReplyBudget::default(),
            trace: CommandTrace::default(),
            waiting_bytes: 0,
            scratch: Vec::new(),
            denied,
            protocol_error: false,
            closing: false,
        }
    }

    /// Executes the command that the parser has found.
    fn execute(&mut self, input: &[u8], context: &mut ProtocolContext<'_>) {
        let mut args = self.parser.args(input);
        if args.is_empty() {
            return;
        }
        self.now = later(self.now, context.unix_ms());
        let (view, now) = (context.view(), self.now);
        let once = match Once::strip(&mut args) {
            Ok(once) => once,
            Err(error) => return self.reject(&error, context),
        };
        let Some(spec) = command::find(args.at(0)) else {
            let error = CommandError::unknown_command(args.at(0), args.from(1));
            // What a browser sends first: somebody is made to talk to us who does not know it.
            self.closing |=
                [&b"post"[..], b"host:"].iter().any(|word| args.at(0).eq_ignore_ascii_case(word));
            return self.reject(&error, context);
        };
        if !spec.allows(args.len()) {
            return self.reject_arity(spec, context);
        }
        if !self.session.authenticated && spec.flags & command::NO_AUTH == 0 {
            return self.reject(&CommandError::NO_AUTH, context);
        }
        let slot = match command::slot(spec, &args) {
            Ok(slot) => slot.or_else(|| self.slot_of_exec(spec)),
            Err(error) => return self.reject(&error, context),
        };
        let micros = context.unix_micros();
        self.trace = CommandTrace::new(spec, &args, micros);
        let group = self.server.slots().group_of(slot.unwrap_or(0));
        let mut here = false;
        if let Some(slot) = slot {
            let leader = remote_leader(view, group);
            here = leader.is_some() && self.may_read_here(spec, view, group);
            let moved = leader.filter(|_| !here).map(|leader| RequestError::NotLeader { leader });
            if let Some(error) = self.order.refusal(group).or(moved) {
                if self.awaits_first_refusal(group) {
                    return self.order.drain();
                }
                match spec.name {
                    "exec" => self.end_transaction(),
                    _ => self.fail_transaction(),
                }
                return self.refuse_and_fence(slot, &[group], error, context);
            }
            if !here
                && self.order.awaits_follower_read(group, self.front)
                && self.has_requests_in_flight()
            {
                return self.order.drain();
            }
        }
        if spec.flags & command::MEMORY != 0 && self.server.is_full(view, now) {
            // What is dead goes with entries, and there may be no others.
            self.advance_idle_clock(group, EXPIRE_EVERY_MS, context);
            return self.reject(&CommandError::FULL, context);
        }
        if self.session.transaction.is_some() && spec.flags & command::NO_QUEUE == 0 {
            if once.is_some() {
                return self.reject(&CommandError::NOT_ONCE, context);
            }
            if slot.is_none() && spec.category != Category::Generic {
                return self.defer_until_exec(spec, args.keep(), context);
            }
            let mut out = Vec::new();
            let mut call =
                Call { args, spec, now, micros, view, session: &mut self.session, out: &mut out };
            let executed = (spec.run)(&mut call);
            return self.enqueue(slot, executed, out, context);
        }
        // Those of a transaction that is taken now.
        let steps = self.session.transaction.as_ref().map_or(0, |open| open.steps.len());
        let direct = self.queue.is_empty();
        let out = if direct { context.output() } else { &mut self.scratch };
        let mut call = Call { args, spec, now, micros, view, session: &mut self.session, out };
        let executed = (spec.run)(&mut call).and_then(|action| match once {
            Some(once) => once.wrap(action, now),
            None => Ok(action),
        });
        self.trace.transform = match executed {
            Ok(Action::Transform(_, transform)) => Some(transform),
            _ => None,
        };
        match executed {
            Ok(Action::Keyed(mut op) | Action::Transform(mut op, _)) => {
                let values = spec.values(args.len());
                if let Op::Read(query) = &op {
                    if here {
                        op = self.read_here(query);
                        self.order.note_follower_read(group, self.next_number());
                    } else if self.session.read_only {
                        // So other replicas know that they are up to date.
                        self.advance_idle_clock(group, self.staleness_max() / 2, context);
                    }
                }
                self.submit(slot.unwrap_or(0), group, values, op, context);
            }
            Ok(Action::Slot(slot, op)) => {
                let group = self.server.slots().group_of(slot);
                match self.order.refusal(group) {
                    Some(error) => self.refuse_and_fence(slot, &[group], error, context),
                    None => self.submit(slot, group, steps, op, context),
                }
            }
            Ok(Action::Watch(keys, op)) => self.watch(slot.unwrap_or(0), keys, op, context),
            Ok(Action::Page(page, op)) => {
                self.submit_all(FanOut::of_page(*page), &[page.group], &op, context);
            }
            Ok(Action::Admin(groups, op)) => {
                self.submit_all(FanOut::new(Merge::Text, groups.len()), &groups, &op, context);
            }
            Ok(Action::FanOut(merge, op)) => {
                let groups = local_groups(view, self.server.slots());
                self.submit_all(FanOut::new(merge, groups.len()), &groups, &op, context);
            }
            Ok(Action::KeyScan(key_scan)) => {
                let groups = match key_scan.only {
                    Only::Slot(slot) => vec![self.server.slots().group_of(slot)],
                    _ => local_groups(view, self.server.slots()),
                };
                let first = key_scan.page(0);
                self.submit_all(FanOut::of_keys(key_scan, groups.len()), &groups, &first, context);
            }
            Ok(Action::Replied) => {
                self.server.door(self.shard).times.record(spec.number, 0);
                self.queue_scratch(direct);
            }
            Ok(Action::Close) => {
                self.queue_scratch(direct);
                self.closing = true;
            }
            Err(error) => self.refuse(&error, context),
        }
    }

    /// Asks the group of a slot.
    fn submit(
        &mut self,
        slot: u16,
        group: GroupId,
        keys: usize,
        op: Op,
        context: &mut ProtocolContext<'_>,
    ) {
        let ticket = self.ticket(group);
        let writes = matches!(op, Op::Write(_));
        self.push(slot, keys, writes, State::Outstanding);
        context.submit(group, op, ticket);
    }

    /// The number of the next request.
    fn next_number(&self) -> u64 {
        self.front + self.queue.len() as u64
    }

    /// The ticket of the next request, to this group.
    fn ticket(&self, group: GroupId) -> Ticket {
        Ticket(self.next_number() << GROUP_BITS | place_of(group))
    }

    /// Where in the queue the request with this ticket is.
    fn place_of(&self, ticket: Ticket) -> usize {
        let number = (ticket.0 >> GROUP_BITS).wrapping_sub(self.front);
        usize::try_from(number).unwrap_or(usize::MAX)
    }

    fn push(&mut self, slot: u16, keys: usize, writes: bool, state: State) {
        let (version, keys) = (self.session.version, u32::try_from(keys).unwrap_or(u32::MAX));
        self.budget.add(keys);
        let trace = self.trace;
        self.queue.push_back(Pending { trace, slot, version, keys, writes, state });
    }

    /// Writes a reply in its turn.
    fn reply(
        &mut self,
        context: &mut ProtocolContext<'_>,
        write: impl FnOnce(&mut Writer<'_>, &DoorCounters, SlotMap),
    ) {
        let direct = self.queue.is_empty();
        let out = if direct { context.output() } else { &mut self.scratch };
        let mut writer = Writer::new(out, self.session.version);
        write(&mut writer, self.server.door(self.shard), self.server.slots());
        self.queue_scratch(direct);
    }

    /// Queues what was written to the scratch buffer, unless it was written to the output.
    fn queue_scratch(&mut self, direct: bool) {
        if direct || self.scratch.is_empty() {
            return;
        }
        self.waiting_bytes += self.scratch.len();
        if let Some(Pending { state: State::Written(bytes), .. }) = self.queue.back_mut() {
            bytes.append(&mut self.scratch);
            return;
        }
        let bytes = std::mem::take(&mut self.scratch);
        self.push(0, 0, false, State::Written(bytes));
    }

    fn refuse(&mut self, error: &CommandError, context: &mut ProtocolContext<'_>) {
        self.reply(context, |writer, counters, _| {
            render::fail(error.text(), writer, counters);
        });
    }

    fn fail(&mut self, error: ProtocolError, context: &mut ProtocolContext<'_>) {
        self.reply(context, |writer, counters, _| {
            counters.protocol_errors.add(1);
            writer.error(&format!("ERR Protocol error: {error}"));
        });
        self.protocol_error = true;
        self.closing = true;
    }

    fn limits(&self) -> &Limits {
        if self.session.authenticated { self.server.limits() } else { &Limits::STRANGER }
    }

    /// Whether no more commands may be taken for now.
    fn is_full(&self, context: &mut ProtocolContext<'_>) -> bool {
        context.is_full()
            || self.watching.is_some()
            || self.order.is_draining()
            || self.runs_exclusive_command()
            || self.waiting_bytes > WAITING_BYTES_MAX
            || self.budget.is_spent()
            || context.output().len() > WAITING_BYTES_MAX
    }

    /// Records the final outcome of a request to one group.
    fn complete(&mut self, ticket: Ticket, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        let place = self.place_of(ticket);
        let outcome = self.keep_order(place, group_of(ticket), outcome, context.view());
        let outcome = self.settle_watch(ticket, outcome);
        let Some(pending) = self.queue.get_mut(place) else { return };
        let trace = pending.trace;
        let outcome = match trace.transform {
            Some(transform) => outcome.map(|answer| transform.apply(answer)),
            None => outcome,
        };
        let length = outcome.as_ref().map_or(0, Bytes::len);
        self.budget.done(pending.keys, length);
        if place == 0 && length <= LONG_BYTES_MIN && !is_behind(context) {
            // The fast path: nothing waits before it.
            let counters = self.server.door(self.shard);
            let view = context.view();
            let mut writer = Writer::new(context.output(), pending.version);
            let slots = self.server.slots();
            render::outcome(&outcome, pending.slot, slots, view, &mut writer, counters);
            self.queue.pop_front();
            self.front += 1;
        } else {
            self.waiting_bytes += length;
            pending.state = State::Known(outcome);
        }
        self.record_latency(&trace, context);
    }
}

/// The place that a ticket has room for; there are no more slots than that.
fn place_of(group: GroupId) -> u64 {
    group.number().saturating_sub(1) & ((1 << GROUP_BITS) - 1)
}

fn group_of(ticket: Ticket) -> GroupId {
    GroupId((ticket.0 & ((1 << GROUP_BITS) - 1)) + 1)
}

impl Protocol for Connection {
    fn on_bytes(&mut self, input: &mut BytesMut, context: &mut ProtocolContext<'_>) {
        if self.denied && !self.closing {
            self.refuse(&CommandError::DENIED, context);
            self.closing = true;
        }
        self.order.end_fences(self.front, self.unparsed);
        self.flush(context);
        self.finish_draining();
        let mut taken = 0;
        let mut commands = 0;
        while !self.closing && commands < COMMANDS_MAX && !self.is_full(context) {
            let limits = *self.limits();
            match self.parser.next(&input[taken..], &limits) {
                Ok(Some(length)) => {
                    self.execute(&input[taken..], context);
                    if self.order.is_draining() {
                        break;
                    }
                    commands += 1;
                    taken += length;
                }
                Ok(None) => break,
                Err(error) => self.fail(error, context),
            }
        }
        if commands > 0 {
            self.mark_active(context);
        }
        self.server.door(self.shard).commands.add(commands);
        self.server.sample(context.view(), context.unix_ms());
        if self.closing {
            input.clear();
            self.flush(context);
        } else {
            input.advance(taken);
            self.order.note_parsed(taken);
            self.unparsed = input.len();
            if !input.is_empty() && (commands == COMMANDS_MAX || self.is_full(context)) {
                context.hold();
            }
        }
    }

    fn on_outcome(&mut self, ticket: Ticket, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        match self.settle_clock(ticket, outcome, context) {
            Some(outcome) if self.fan_out_of(ticket).is_some() => {
                self.settle_fan_out(ticket, outcome, context)
            }
            Some(outcome) => self.complete(ticket, outcome, context),
            None => {}
        }
        self.flush(context);
    }

    fn pipeline(&self) -> Option<PipelineId> {
        // An exclusive command needs no fence, which would refuse the reads that it forwards.
        (!self.runs_exclusive_command()).then(|| self.order.pipeline())
    }

    fn kept_bytes(&self) -> usize {
        self.held_back_bytes()
    }
}
