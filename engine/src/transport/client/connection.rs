//! One connection, one call of its protocol, and what becomes of it afterwards.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use net::{SocketId, Sockets};

use super::shared::Common;
use super::slow_sender::Crumbs;
use super::throttle::{Backlog, Demand, Manner};
use super::{Done, Surroundings, slow_sender, throttle};
use crate::api::protocol::{Door, Protocol, Ticket};
use crate::api::reply::{Caller, ReplyTo, Request};
use crate::api::request::Op;

/// Unread bytes of one client beyond which it is cut off: nothing a protocol waits for is that
/// long.
const INPUT_BYTES_MAX: usize = 8 << 20;
/// Who holds no more than this of a command that has come in part is never cut off for it.
const INPUT_BYTES_FREE: usize = 64 << 10;
/// How long the connection of who was dismissed stays open.
const LINGER: Duration = Duration::from_millis(100);

/// The connection of one client.
pub(super) struct Connection {
    key: u64,
    pub(super) socket: SocketId,
    peer: SocketAddr,
    protocol: Box<dyn Protocol>,
    outstanding: usize,
    /// Bytes of these requests.
    bytes: usize,
    /// It wrote something since nothing was under way.
    wrote: bool,
    /// Bytes of input that the protocol left unread: it waits for the rest of them, or for room.
    unread: usize,
    /// The most of them that its buffer has held.
    unread_peak: usize,
    /// Bytes of output that it has not taken, as far as was looked.
    untaken: usize,
    /// Bytes of answers that the protocol keeps until the output is sent.
    kept: usize,
    /// In the queue for room on the shard.
    pub(super) waiting: bool,
    /// In the queue of those that are fed again.
    pub(super) resuming: bool,
    /// Nothing is taken from it until its time has come.
    put_off: bool,
    /// The protocol stopped early, or may not be fed, until outcomes, sends or time make room.
    held: bool,
    /// The protocol said that it takes no more when it was last fed.
    asked_hold: bool,
    /// It is received from even if it is held, to see how far ahead it is.
    reads_on: bool,
    closing: bool,
    crumbs: Crumbs,
    demand: Demand,
}

/// How a call of a protocol ended.
#[derive(Clone, Copy)]
struct Call {
    /// It was given bytes, not an outcome.
    feeding: bool,
    /// It may submit no more.
    full: bool,
    /// It may not because of others.
    crowded: bool,
    closing: bool,
}

impl Connection {
    pub(super) fn new(
        key: u64,
        socket: SocketId,
        peer: SocketAddr,
        protocol: Box<dyn Protocol>,
    ) -> Self {
        Self {
            key,
            socket,
            peer,
            protocol,
            outstanding: 0,
            bytes: 0,
            wrote: false,
            unread: 0,
            unread_peak: 0,
            untaken: 0,
            kept: 0,
            waiting: false,
            resuming: false,
            put_off: false,
            held: false,
            asked_hold: false,
            reads_on: false,
            closing: false,
            crumbs: Crumbs::default(),
            demand: Demand::default(),
        }
    }

    pub(super) fn keeps_answers(&self) -> bool {
        self.kept > 0
    }

    /// Gives back what it had of the shard's budgets.
    pub(super) fn leave(self, common: &mut Common) {
        common.outstanding -= self.outstanding;
        common.bytes -= self.bytes;
        common.unread -= self.unread;
        common.untaken -= self.untaken;
    }

    pub(super) fn cut_off(&mut self, sockets: &mut Sockets) {
        self.closing = true;
        sockets.hold(self.socket, false);
        sockets.close(self.socket, false);
    }

    pub(super) fn received(&mut self, common: &mut Common, around: &mut Surroundings<'_>) {
        // What was left unread before is there again.
        let there = around.sockets.input(self.socket).map_or(0, |input| input.len());
        let bytes = there.saturating_sub(self.unread);
        common.metrics.client_bytes_in.add(bytes as u64);
        self.note_unread(there, common);
        self.feed(common, around);
        let in_part = self.unread > 0 && !self.held && !self.closing;
        if self.crumbs.add(bytes, in_part) {
            self.put_off_until(around.now + slow_sender::PUT_OFF, common);
            around.sockets.pause(self.socket, true);
        }
    }

    pub(super) fn sent(&mut self, left: usize, now: Instant, common: &mut Common) {
        if self.keeps_answers() {
            common.taken_at = now;
        }
        self.note_untaken(left, common);
        if self.held || self.unread > 0 || self.keeps_answers() {
            self.feed_soon(common);
        }
    }

    /// It was put off, and its time has come.
    pub(super) fn listen_again(&mut self, common: &mut Common, sockets: &mut Sockets) {
        self.put_off = false;
        if self.closing {
            sockets.close(self.socket, true);
        } else if self.held {
            self.feed_soon(common);
        } else {
            sockets.pause(self.socket, false);
        }
    }

    /// Hands the protocol what has come in.
    pub(super) fn feed(&mut self, common: &mut Common, around: &mut Surroundings<'_>) {
        let is_coming = self.reads_on && !self.closing && around.sockets.has_more(self.socket);
        let can_wait = !self.keeps_answers() && !common.serving;
        if is_coming && can_wait && common.may_read_on(self.unread) {
            // That first: who is served as fast as it is read would never be seen to be ahead.
            self.held = true;
            around.sockets.pause(self.socket, false);
            return around.sockets.hold(self.socket, true);
        }
        self.call(&mut Vec::new(), common, around);
    }

    /// Hands outcomes to the protocol or, without any, what has come in.
    pub(super) fn call(
        &mut self,
        outcomes: &mut Vec<Done>,
        common: &mut Common,
        around: &mut Surroundings<'_>,
    ) {
        let feeding = outcomes.is_empty();
        let bytes: usize = outcomes.iter().map(|(_, bytes, _)| bytes).sum();
        self.outstanding -= outcomes.len();
        self.bytes -= bytes;
        common.outstanding -= outcomes.len();
        common.bytes -= bytes;
        let alone =
            common.outstanding == self.outstanding && common.recent.is_alone(self.key, around.now);
        let (requests_max, bytes_max) = common.limits.of_connection(alone);
        let Some(mut input) = around.sockets.input(self.socket).map(std::mem::take) else { return };
        let unsent = around.sockets.pending_output(self.socket);
        let Some(output) = around.sockets.output(self.socket) else { return };
        let mut closing = self.closing;
        let (input_before, output_before) = (input.len(), output.len());
        let mut door = Door {
            output,
            room: common.room(self.outstanding),
            requests: &mut common.submitted,
            outstanding: self.outstanding,
            outstanding_max: if self.put_off { 0 } else { requests_max },
            bytes_left: bytes_max.saturating_sub(self.bytes),
            submitted_bytes: 0,
            closing: &mut closing,
            dismissed: false,
            held: false,
            view: around.view,
            unix_micros: around.unix_micros,
        };
        for (ticket, _, outcome) in outcomes.drain(..) {
            self.protocol.on_outcome(ticket, outcome, &mut door);
        }
        if feeding {
            if !self.closing && unsent <= common.limits.connection_output_bytes {
                self.protocol.on_bytes(&mut input, &mut door);
            }
            self.asked_hold = door.held;
        }
        self.kept = self.protocol.kept_bytes();
        let said = input_before.saturating_sub(input.len());
        let told = door.output.len() - output_before;
        let (full, crowded) = (door.is_full(), !door.has_room());
        if door.dismissed {
            self.put_off_until(around.now + LINGER, common);
        }
        common.metrics.client_bytes_out.add(told as u64);
        let weight = throttle::weight(said, common.submitted.iter().map(|(_, op, _)| op), told);
        let backlog = Backlog {
            bytes: input.len(),
            has_more: around.sockets.has_more(self.socket),
            is_long: (full || self.asked_hold)
                && input.len() > throttle::AHEAD_BYTES_MIN
                && !common.may_read_on(self.unread),
        };
        self.reads_on = self.pace(weight, backlog, common, around);
        self.let_in(common, around);
        let call = Call { feeding, full, crowded, closing };
        self.settle(call, input, common, around.sockets);
        if self.asked_hold && said > 0 && self.outstanding == 0 {
            // It has done enough for one turn, and no outcome is to come.
            self.feed_soon(common);
        }
    }

    /// Puts it off if it floods the node while others ask, or notes that it is one of those.
    /// Whether to read on.
    fn pace(
        &mut self,
        weight: u64,
        backlog: Backlog,
        common: &mut Common,
        around: &Surroundings<'_>,
    ) -> bool {
        let manner = self.demand.add(weight, backlog);
        if manner == Manner::Modest && !common.submitted.is_empty() {
            common.metrics.modest_micros.set(around.unix_micros);
        }
        let Manner::Eager { owed } = manner else { return false };
        let rate = common.limits.flood_bytes_per_second;
        if rate == 0 || !throttle::do_others_ask(around.view, around.unix_micros) {
            return false;
        }
        let until = common.pace.pay(owed, rate, around.now);
        if until.is_some_and(|until| self.put_off_until(until, common)) {
            common.note_flood(self.peer, around.now);
        }
        common.may_read_on(backlog.bytes)
    }

    /// Sends off what the protocol has submitted.
    fn let_in(&mut self, common: &mut Common, around: &mut Surroundings<'_>) {
        if common.submitted.is_empty() {
            return;
        }
        common.recent.note(self.key, around.now);
        self.wrote &= self.outstanding > 0;
        self.outstanding += common.submitted.len();
        common.outstanding += common.submitted.len();
        for (group, op, ticket) in common.submitted.drain(..) {
            // A request is far from 4 GiB: an entry has at most 4 MiB.
            let bytes = op.bytes() as u32;
            self.bytes += bytes as usize;
            common.bytes += bytes as usize;
            self.wrote |= matches!(op, Op::Write(_)) && ticket != Ticket::NOBODY;
            let caller = Caller::Connection { key: self.key, ticket, bytes, follows: self.wrote };
            let reply_to = ReplyTo::Shard { shard: common.shard, caller };
            around.requests.push(Request { group, op, reply_to });
        }
    }

    /// Decides whether it is read from after a call, waits, or ends.
    fn settle(
        &mut self,
        call: Call,
        mut input: BytesMut,
        common: &mut Common,
        sockets: &mut Sockets,
    ) {
        let Call { feeding, full, crowded, closing } = call;
        self.note_untaken(sockets.pending_output(self.socket), common);
        let limits = &common.limits;
        let behind = self.untaken > limits.connection_output_bytes;
        // What a protocol leaves unread it waits for the rest of; more than the ring keeps never
        // comes.
        let in_part = feeding && !full && !behind && !self.asked_hold;
        let endless = in_part && input.len() >= INPUT_BYTES_MAX;
        let unread = common.unread - self.unread + input.len();
        let hoards = in_part && unread > limits.door_input_bytes && input.len() > INPUT_BYTES_FREE;
        let deaf = self.untaken > limits.connection_output_bytes_max
            || behind && common.untaken > limits.door_output_bytes;
        if (hoards || deaf) && !self.closing {
            common.metrics.clients_cut_off.add(1);
            let what = if deaf { "answers that it does not take" } else { "a part of a command" };
            tracing::warn!(peer = %self.peer, what, "a client takes too much memory");
        }
        let closing = closing || endless || hoards || deaf;
        if closing {
            input.clear();
        }
        if self.unread_peak > INPUT_BYTES_FREE && input.len() < self.unread_peak / 4 {
            // The budget counts what is unread: one byte must not keep the room of a million.
            (input, self.unread_peak) = (BytesMut::from(&input[..]), 0);
        }
        self.note_unread(input.len(), common);
        if let Some(place) = sockets.input(self.socket) {
            *place = input;
        }
        let full = full || behind || self.put_off;
        self.held = full || self.asked_hold;
        if crowded && !closing && !self.waiting {
            self.waiting = true;
            common.waiting.push_back(self.key);
        }
        if !feeding && self.unread > 0 && !full {
            self.feed_soon(common);
        }
        sockets.pause(self.socket, self.held && !self.reads_on);
        // A client that has said all it wants and closed its half still gets all its answers.
        let owed = self.held || self.resuming || self.outstanding > 0 || self.keeps_answers();
        sockets.hold(self.socket, owed && !closing);
        self.closing = closing;
        if deaf || closing && !self.put_off {
            // Who does not take its answers would not take the end of them either.
            sockets.close(self.socket, !deaf);
        }
    }

    fn note_unread(&mut self, unread: usize, common: &mut Common) {
        common.unread = common.unread - self.unread + unread;
        self.unread = unread;
        self.unread_peak = self.unread_peak.max(unread);
    }

    /// So many bytes of its output are not sent.
    fn note_untaken(&mut self, unsent: usize, common: &mut Common) {
        common.untaken = common.untaken - self.untaken + unsent + self.kept;
        self.untaken = unsent + self.kept;
    }

    fn feed_soon(&mut self, common: &mut Common) {
        if !std::mem::replace(&mut self.resuming, true) {
            common.resume.push_back(self.key);
        }
    }

    /// False if it is put off already.
    fn put_off_until(&mut self, until: Instant, common: &mut Common) -> bool {
        !std::mem::replace(&mut self.put_off, true) && common.put_off.insert((until, self.key))
    }
}
