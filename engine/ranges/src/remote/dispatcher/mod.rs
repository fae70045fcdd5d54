//! The client's end of its connections. It takes the place of a router: it gets the operations of
//! a `Client`, sends each to a node, and repeats it on another if that node is lost.

mod call;
mod cancellations;
mod connections;
mod contexts;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;

use self::call::{Call, Next};
use self::cancellations::Cancellations;
use self::connections::Connections;
use self::contexts::{Contexts, Place};
use super::messages::{
    self, Body, CALL_BYTES_MAX, Context, Header, Member, NAMED_VERSION, REPLY_BYTES_MAX, Refusal,
    Reply, ToClient, ToNode,
};
use crate::client::inbox::Inbox;
use crate::error::Failure;
use crate::request_id::RequestId;
use crate::router::{Output, Session, Source, millis};

/// While it has work, a dispatcher looks this often for callers that have left, and at its nodes.
const UPKEEP_INTERVAL_MS: u64 = 50;
const IDLE_UPKEEP_INTERVAL_MS: u64 = 1000;
/// It keeps its routes current for this long after a call.
const ACTIVE_MS: u64 = 5000;
/// The pause before a node that has failed a call gets it again.
const RETRY_MS: u64 = 20;
/// Further calls for a connection wait, so that a slow link does not carry those that have ended.
const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// The address with this index among those that the client was given.
    Seed(usize),
    /// A node that another has named.
    Member(Member),
}

/// A task for the owner of the sockets. Connections are known by their numbers.
#[derive(Debug)]
pub enum Action {
    /// Connect, send the output, and report any failure to [`Dispatcher::note_closed`].
    Open(u64, Target),
    /// Close the connection, or stop opening it.
    Close(u64),
}

/// A call that no node has.
#[derive(Debug)]
struct Unsent {
    call: Call,
    /// It is not sent before the first of these times, and fails at the second.
    times_ms: (u64, u64),
    /// The connection of its last attempt, and how that has ended.
    last: Option<(u64, Failure)>,
    /// The cancellations up to this ticket precede it.
    after_ticket: u64,
}

/// Sends the operations of a remote client to the nodes. Call [`Dispatcher::poll`] after any other
/// input. Its monotonic times are in milliseconds.
#[derive(Debug)]
pub struct Dispatcher {
    connections: Connections,
    contexts: Contexts,
    cancellations: Cancellations,
    unsent: Vec<Unsent>,
    /// By ticket, each with its connection.
    sent: BTreeMap<u64, (u64, Call)>,
    last_ticket: u64,
    /// The first request ID, to which tickets are added.
    nonce: u128,
    actions: Vec<Action>,
    upkeep_ms: u64,
    active_until_ms: u64,
}

impl Dispatcher {
    /// Takes the number of addresses that the client was given, and the name of its service.
    /// `nonce` must be random.
    #[must_use]
    pub fn new(seeds: usize, token: String, service: &'static str, nonce: u128) -> Self {
        Self {
            connections: Connections::new(seeds, (token, service), nonce as u64),
            contexts: Contexts::default(),
            cancellations: Cancellations::default(),
            unsent: Vec::new(),
            sent: BTreeMap::new(),
            last_ticket: 0,
            nonce,
            actions: Vec::new(),
            upkeep_ms: 0,
            active_until_ms: 0,
        }
    }

    /// Takes new operations from `inbox`, and handles the timers that are due.
    pub fn poll(&mut self, inbox: &Inbox, now_ms: u64) -> Vec<Action> {
        if self.is_connected() {
            inbox.set_has_old_peers(self.connections.common_version() < NAMED_VERSION);
        }
        let operations = inbox.take();
        // In this order, it learns of every departure that precedes one of the operations.
        if inbox.take_departures() {
            self.abandon(|_, call| call.has_left(), "its caller has left", now_ms);
        }
        let after_ticket = self.last_ticket;
        for (operation, timeout, caller) in operations {
            let call = Call::new(operation, caller, millis(timeout), now_ms);
            self.active_until_ms = now_ms + ACTIVE_MS;
            self.upkeep_ms = self.upkeep_ms.min(now_ms + UPKEEP_INTERVAL_MS);
            if let Source::Closure(session) = call.source() {
                session.note_time(now_ms);
            }
            let times_ms = (now_ms, call.unsent_deadline_ms(now_ms));
            self.try_send(Unsent { call, times_ms, last: None, after_ticket }, now_ms);
        }
        if now_ms >= self.upkeep_ms {
            self.keep_up(now_ms);
        }
        std::mem::take(&mut self.actions)
    }

    /// Returns the time of the next poll if no input arrives.
    #[must_use]
    pub fn next_deadline_ms(&self) -> u64 {
        self.upkeep_ms
    }

    /// Returns the bytes for a node, unless the connection is closed. Remove those that are sent.
    pub fn output(&mut self, connection: u64) -> Option<&mut Vec<u8>> {
        self.connections.output(connection)
    }

    /// Consumes the complete messages of `input`.
    pub fn receive(&mut self, connection: u64, input: &mut BytesMut, now_ms: u64) {
        self.connections.note_bytes(connection);
        while self.connections.contains(connection) {
            let refusal = match messages::take(input, REPLY_BYTES_MAX) {
                Ok(None) => return,
                Ok(Some(message)) => match self.receive_message(connection, message, now_ms) {
                    Ok(()) => continue,
                    Err(refusal) => refusal,
                },
                Err(cause) => {
                    let cause = format!("{cause}; check that this is a node's port for clients");
                    Refusal { cause, is_permanent: true }
                }
            };
            self.close(connection, refusal, now_ms);
        }
    }

    /// Reports that a connection has failed. `is_permanent` is for a mistake in the settings.
    pub fn note_closed(&mut self, connection: u64, cause: String, is_permanent: bool, now_ms: u64) {
        self.close(connection, Refusal { cause, is_permanent }, now_ms);
    }

    /// Returns whether it has no call, closure or snapshot.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.sent.is_empty() && self.unsent.is_empty() && self.contexts.is_empty()
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connections.is_any_open()
    }

    /// Returns the latest failure of each seed, unless one has none.
    pub(super) fn seed_failures(&self) -> Option<Vec<Refusal>> {
        self.connections.seed_failures()
    }

    fn receive_message(
        &mut self,
        connection: u64,
        message: ToClient,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        match message {
            ToClient::Refused(refusal) => return Err(refusal),
            ToClient::Status(status) => {
                let was_usable = self.connections.is_usable(connection);
                let has_routes = status.routes.is_some();
                let is_another_cluster =
                    self.connections.note_status(connection, status, now_ms).map_err(|cause| {
                        Refusal { cause: cause.to_owned(), is_permanent: false }
                    })?;
                if is_another_cluster {
                    self.fail_calls_in_doubt(now_ms);
                }
                if has_routes || was_usable != self.connections.is_usable(connection) {
                    self.upkeep_ms = now_ms;
                }
            }
            ToClient::Reply(ticket, _) if self.cancellations.confirm(ticket) => {
                if !self.unsent.is_empty() {
                    self.upkeep_ms = now_ms;
                }
            }
            ToClient::Reply(ticket, result) => {
                // The call may have been given up.
                let is_awaited = self.sent.get(&ticket).is_some_and(|it| it.0 == connection);
                if let Some((_, mut call)) = is_awaited.then(|| self.sent.remove(&ticket)).flatten()
                {
                    let next = call.after_reply(result, now_ms);
                    self.follow(call, next, (connection, ticket), now_ms);
                }
            }
        }
        Ok(())
    }

    /// The new cluster does not have the verdicts of their IDs.
    fn fail_calls_in_doubt(&mut self, now_ms: u64) {
        let in_doubt = Vec::from_iter(self.unsent.extract_if(.., |it| it.call.is_in_doubt()));
        in_doubt.into_iter().for_each(|it| it.call.end(Err(Failure::Uncertain.into()), now_ms));
    }

    fn close(&mut self, connection: u64, refusal: Refusal, now_ms: u64) {
        if !self.connections.contains(connection) {
            return;
        }
        let cause = format!("the connection to its node was lost: {}", refusal.cause);
        self.connections.remove(connection, refusal, now_ms);
        self.actions.push(Action::Close(connection));
        self.upkeep_ms = now_ms;
        self.abandon(|on, _| on == connection, &cause, now_ms);
    }

    /// Gives up the attempts for which `is_lost` is true. It gets their connections and calls.
    fn abandon(&mut self, is_lost: impl Fn(u64, &Call) -> bool, cause: &str, now_ms: u64) {
        let lost = self.sent.iter().filter(|(_, (on, call))| is_lost(*on, call));
        for ticket in Vec::from_iter(lost.map(|(ticket, _)| *ticket)) {
            let Some((connection, mut call)) = self.sent.remove(&ticket) else { continue };
            if call.has_left() && matches!(call.body(), Body::WriteWhenReady { .. }) {
                let probe = self.next_ticket();
                self.cancellations.send((connection, ticket), probe, &mut self.connections, now_ms);
            } else {
                self.contexts.release((connection, ticket));
            }
            // A read can leave its closure where it is, with its locks.
            if let Source::Closure(session) = call.source()
                && !matches!(call.body(), Body::ReadAfter(..) | Body::Scan { .. })
            {
                self.contexts.move_closure(session, None);
            }
            let next = call.after_loss(cause.to_owned());
            self.follow(call, next, (connection, ticket), now_ms);
        }
    }

    /// Ends or repeats a call after its attempt at `place`.
    fn follow(&mut self, call: Call, next: Next, place: Place, now_ms: u64) {
        match next {
            Next::End(result) => {
                let result = result.map(|reply| self.output_of(reply, place));
                call.end(result, now_ms);
            }
            Next::Repeat(failure) => {
                let pause_ms = if self.connections.is_usable(place.0) { RETRY_MS } else { 0 };
                let times_ms = (now_ms + pause_ms, call.unsent_deadline_ms(now_ms));
                let (last, after_ticket) = (Some((place.0, failure)), place.1);
                self.try_send(Unsent { call, times_ms, last, after_ticket }, now_ms);
            }
        }
    }

    fn output_of(&mut self, reply: Reply, place: Place) -> Output {
        match reply {
            Reply::Replies(replies) => Output::Replies(replies),
            Reply::Page(page) => Output::Page(page),
            Reply::Recorded(replies) => Output::Recorded(replies),
            Reply::Stale(key) => Output::Stale(key),
            Reply::Snapshot => Output::Snapshot(self.contexts.add_snapshot(place)),
            Reply::Failures(items) => Output::Failures(items),
        }
    }

    /// Sends a call, ends it, or keeps it for the next upkeep.
    fn try_send(&mut self, unsent: Unsent, now_ms: u64) {
        let (from_ms, deadline_ms) = unsent.times_ms;
        if now_ms >= deadline_ms || unsent.call.has_left() {
            let failure = unsent.last.map_or_else(|| self.timeout(), |(_, failure)| failure);
            return unsent.call.end(Err(failure.into()), now_ms);
        }
        let failed = unsent.last.as_ref().map(|(connection, _)| *connection);
        match (now_ms >= from_ms).then(|| self.choose(&unsent.call, failed)) {
            Some(Ok(Some(route)))
                if self.has_room(route.0) && !self.must_wait(&unsent, route.0) =>
            {
                self.send(unsent.call, route, now_ms)
            }
            Some(Err(failure)) => unsent.call.end(Err(failure.into()), now_ms),
            Some(Ok(_)) | None => {
                let due_ms = if now_ms < from_ms { from_ms.min(deadline_ms) } else { deadline_ms };
                self.upkeep_ms = self.upkeep_ms.min(due_ms);
                self.unsent.push(unsent);
            }
        }
    }

    fn has_room(&mut self, connection: u64) -> bool {
        self.connections.output(connection).is_some_and(|output| output.len() < BACKLOG_BYTES_MAX)
    }

    fn must_wait(&self, unsent: &Unsent, connection: u64) -> bool {
        unsent.call.is_write() && self.cancellations.delays(connection, unsent.after_ticket)
    }

    /// Returns the failure of a call that was never sent.
    fn timeout(&self) -> Failure {
        let failures = self.seed_failures().unwrap_or_default();
        Failure::Unavailable(match failures.iter().max_by_key(|refusal| refusal.is_permanent) {
            Some(Refusal { cause, .. }) => format!("no node is reachable: {cause}"),
            None => "no node has replied".to_owned(),
        })
    }

    /// Returns the connection and the context for a call, unless no connection is usable.
    fn choose(
        &mut self,
        call: &Call,
        failed: Option<u64>,
    ) -> Result<Option<(u64, Context)>, Failure> {
        Ok(match call.source() {
            Source::Current => self.connections.choose(call, failed).map(|it| (it, Context::None)),
            Source::Closure(session) => {
                let place = self.place_closure(session, call, failed);
                place.map(|(connection, ticket)| (connection, Context::Closure(ticket)))
            }
            Source::Snapshot(cut) => match self.contexts.place_of_snapshot(cut) {
                Some((connection, ticket)) if self.connections.contains(connection) => {
                    Some((connection, Context::Snapshot(ticket)))
                }
                _ => {
                    let cause = "the connection to its node was lost";
                    return Err(Failure::SnapshotExpired(cause.to_owned()));
                }
            },
        })
    }

    fn place_closure(
        &mut self,
        session: &Arc<Session>,
        call: &Call,
        failed: Option<u64>,
    ) -> Option<Place> {
        let is_usable = |it: &Place| Some(it.0) != failed && self.connections.can_carry(it.0, call);
        self.contexts.place_of_closure(session).filter(is_usable).or_else(|| {
            let place = (self.connections.choose(call, failed)?, self.next_ticket());
            self.contexts.move_closure(session, Some(place));
            Some(place)
        })
    }

    fn send(&mut self, mut call: Call, (connection, context): (u64, Context), now_ms: u64) {
        let ticket = self.next_ticket();
        let Some((status, unix_ms)) = self.connections.status(connection, now_ms) else {
            unreachable!("only an open connection is chosen");
        };
        // In protocol 2, the ID chooses the key of a closure's receipt, so its high bits must vary.
        let unique = self.nonce.wrapping_add(ticket.into()).reverse_bits();
        let (timeout_ms, id) =
            call.prepare((status, self.connections.common_version()), now_ms, || {
                RequestId::new(unix_ms, unique)
            });
        let message = ToNode::Call(Header { ticket, timeout_ms, id, context }, call.body());
        let append = |output| messages::try_append(output, &message, CALL_BYTES_MAX);
        if let Some(Err(bytes)) = self.connections.output(connection).map(append) {
            let cause = format!(
                "the request has {bytes} bytes with its scanned keys, and the limit of a remote \
                 client is {CALL_BYTES_MAX}"
            );
            return call.end(Err(Failure::TooLarge(cause).into()), now_ms);
        }
        self.upkeep_ms = self.upkeep_ms.min(call.deadline_ms());
        self.sent.insert(ticket, (connection, call));
    }

    fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    fn keep_up(&mut self, now_ms: u64) {
        let is_idle = self.is_idle() && now_ms >= self.active_until_ms;
        let is_resting = is_idle && self.is_connected();
        for connection in self.connections.check(now_ms, is_idle) {
            self.note_closed(connection, "the node does not reply".to_owned(), false, now_ms);
        }
        self.connections.dial(now_ms, &mut self.actions);
        self.upkeep_ms =
            now_ms + if is_resting { IDLE_UPKEEP_INTERVAL_MS } else { UPKEEP_INTERVAL_MS };

        let is_over = |_, call: &Call| call.has_left() || now_ms >= call.deadline_ms();
        self.abandon(is_over, "its node did not reply", now_ms);
        let mut isolated = Vec::from_iter(self.sent.values().map(|(connection, _)| *connection));
        isolated.sort_unstable();
        isolated.dedup();
        isolated.retain(|connection| !self.connections.is_usable(*connection));
        // A snapshot exists only there, and a deletion is not repeated.
        let can_move = |call: &Call| {
            !matches!(call.source(), Source::Snapshot(_)) && !matches!(call.body(), Body::Clear(_))
        };
        let is_stuck = |on, call: &Call| isolated.contains(&on) && can_move(call);
        self.abandon(is_stuck, "its node reaches no majority", now_ms);

        self.cancellations.expire(&self.connections, now_ms);
        for unsent in std::mem::take(&mut self.unsent) {
            self.try_send(unsent, now_ms);
        }
        let deadlines = self.sent.values().map(|(_, call)| call.deadline_ms());
        self.upkeep_ms = deadlines.fold(self.upkeep_ms, u64::min);
        for (connection, tickets) in self.contexts.take_released() {
            self.connections.send(connection, &ToNode::Release(tickets));
        }
    }
}
