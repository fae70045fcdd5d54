//! Follows slots that move between groups, and keeps the commands for each slot in order.
//!
//! - A command for a slot whose route has changed waits until no request is in flight.
//! - While a slot is in transit or throttled, the connection pauses and *probes* its group.
//! - A request that reached the old owner is refused there without effect. Once all requests in
//!   flight have returned, the refused ones are resubmitted in order, or redirected.

use bytes::Bytes;
use engine::{Op, Outcome, ProtocolContext, RequestError, Ticket};

use super::{Connection, Pending, State};
use crate::kv::handoff::Inspect;
use crate::kv::{Write, routing};
use crate::plant::Plant;
use crate::server::job::{EAGER_MS, WAIT_MS_MAX};
use crate::slots::Route;
use crate::state::topology::remote_leader;

/// How long a connection waits for confirmed users. Covers a redial.
const USERS_WAIT_MS: u64 = 2000;
/// After such a wait has failed, the connection does not wait again for this long.
const USERS_RETRY_MS: u64 = 60_000;
/// The tickets of a probe and of the pause after it. No request number is this high.
const PROBE: Ticket = Ticket(u64::MAX - 1);
const PAUSE: Ticket = Ticket(u64::MAX - 2);

pub(super) fn is_probe(ticket: Ticket) -> bool {
    ticket == PROBE || ticket == PAUSE
}

/// The routing state of a connection.
#[derive(Debug, Default)]
pub(super) struct Routing {
    /// Every request in flight and every fence was routed with this version of the slot table, or
    /// with a later one.
    version: u32,
    /// The slot of the probe in flight, and when the wait for it began.
    probe: Option<(u16, u64)>,
    /// The slot whose last probe failed. The command that waits for it is refused.
    unreachable: Option<u16>,
    /// The number of requests in [`State::Moved`].
    moved: usize,
    /// When the last wait for confirmed users began.
    users_wait: Option<u64>,
    /// That wait has paused the connection until the next tick.
    is_paused: bool,
}

impl Routing {
    pub(super) fn is_probing(&self) -> bool {
        self.probe.is_some() || self.is_paused
    }

    /// Lets the next [`Connection::wait_for_users`] take its full time.
    pub(super) fn forget_users_wait(&mut self) {
        self.users_wait = None;
    }

    /// Whether a command may use `route` without [`Connection::check_route`].
    #[inline]
    pub(super) fn is_settled(&self, route: Route) -> bool {
        route.version() <= self.version && !route.is_in_transit() && !route.is_throttled()
    }
}

/// A request that must go to the new owner of its slot.
#[derive(Debug)]
pub(super) struct MovedRequest {
    op: Op,
    /// For a read: its reply if a later write to the slot was applied by the old owner.
    fallback: Option<Bytes>,
}

/// What a command does about its route.
pub(super) enum RouteCheck {
    Use,
    /// It stays in the input and is executed again.
    Wait,
    Refuse(RequestError),
}

impl Connection {
    /// Whether routes may have changed since a request in flight or a fence was routed.
    pub(super) fn has_new_routes(&self) -> bool {
        self.routing.version != self.server.slot_table().version()
    }

    /// Adopts the current routes if nothing depends on older ones.
    pub(super) fn refresh_routes(&mut self) {
        if self.has_new_routes() && !self.has_requests_in_flight() && !self.order.has_fences() {
            self.routing.version = self.server.slot_table().version();
        }
    }

    #[cold]
    pub(super) fn check_route(
        &mut self,
        slot: u16,
        route: Route,
        writes: bool,
        context: &mut ProtocolContext<'_>,
    ) -> RouteCheck {
        let group = route.group();
        let is_new =
            route.version() > self.routing.version && !Plant::ReroutedWriteOvertaken.is_enabled();
        let is_throttled =
            writes && route.is_throttled() && remote_leader(context.view(), group).is_none();
        let waits = is_throttled || route.is_in_transit();
        if (is_new || waits) && self.has_requests_in_flight() {
            self.order.drain();
            return RouteCheck::Wait;
        }
        if is_new {
            // An earlier command for this slot may have been refused by its old group.
            self.order.inherit_fence(&[group]);
        }
        let failed = self.routing.unreachable.take() == Some(slot);
        if !waits || self.order.refusal(group).is_some() {
            RouteCheck::Use
        } else if failed {
            RouteCheck::Refuse(RequestError::NoLeader)
        } else {
            self.probe(slot, route, context.unix_ms(), context);
            RouteCheck::Wait
        }
    }

    /// Pauses parsing and asks the group of a slot, which paces the wait by its round trip. No
    /// other request may be in flight.
    fn probe(&mut self, slot: u16, route: Route, since: u64, context: &mut ProtocolContext<'_>) {
        self.routing.probe = Some((slot, since));
        self.order.drain();
        let op = match route.is_in_transit() {
            true => Op::Read(Inspect::SlotTable.encode()),
            // The timestamps also tell the group when its handoff has stalled.
            false => Op::Write(Write::AdvanceClock.encode(context.unix_ms())),
        };
        context.forward(route.group(), op, PROBE);
    }

    /// Pauses parsing until the users are confirmed. Returns false once that has taken too long.
    #[cold]
    pub(super) fn wait_for_users(&mut self, context: &mut ProtocolContext<'_>) -> bool {
        let now = context.unix_ms();
        let wait = &mut self.routing.users_wait;
        wait.take_if(|since| now.abs_diff(*since) > USERS_RETRY_MS);
        if now.abs_diff(*wait.get_or_insert(now)) > USERS_WAIT_MS {
            return false;
        }
        if !self.has_requests_in_flight() {
            self.routing.is_paused = true;
            context.wait_for_tick(PAUSE);
        }
        self.order.drain();
        true
    }

    pub(super) fn settle_probe(
        &mut self,
        ticket: Ticket,
        outcome: &Outcome,
        context: &mut ProtocolContext<'_>,
    ) {
        self.routing.is_paused = false;
        let Some((slot, since)) = self.routing.probe.take() else { return };
        let table = self.server.slot_table();
        if let Ok(reply) = outcome {
            Inspect::merge_reply(reply, table);
        }
        let route = table.route(slot);
        let waited_ms = context.unix_ms().abs_diff(since);
        if ticket == PROBE && outcome.is_err() || waited_ms > WAIT_MS_MAX {
            self.routing.unreachable = Some(slot);
        } else if route.is_in_transit() && ticket == PROBE && waited_ms > EAGER_MS {
            self.routing.probe = Some((slot, since));
            context.wait_for_tick(PAUSE);
        } else if route.is_in_transit() {
            self.probe(slot, route, since, context);
        }
    }

    /// Parks a request that its group refused because the slot has moved. Returns other outcomes.
    pub(super) fn settle_moved(&mut self, ticket: Ticket, outcome: Outcome) -> Option<Outcome> {
        let Some(request) = outcome.as_ref().ok().and_then(routing::moved) else {
            return Some(outcome);
        };
        let writes = self.queue.get(self.place_of(ticket))?.writes;
        let op = if writes { Op::Write(request) } else { Op::Read(request) };
        self.park_moved(ticket, op, None);
        None
    }

    /// Whether the slot of a single request has moved since the request was routed.
    pub(super) fn has_moved(&self, ticket: Ticket) -> bool {
        let table = self.server.slot_table();
        let pending = self.queue.get(self.place_of(ticket));
        pending.is_some_and(|p| table.route(p.slot).version() != p.route.version())
    }

    pub(super) fn park_moved(&mut self, ticket: Ticket, op: Op, fallback: Option<Bytes>) {
        let place = self.place_of(ticket);
        if let Some(pending) = self.queue.get_mut(place) {
            pending.state = State::Moved(Box::new(MovedRequest { op, fallback }));
            self.routing.moved += 1;
            self.order.drain();
        }
    }

    /// Writes the replies that are known, and reroutes the moved requests once that is possible.
    #[inline(always)]
    pub(super) fn advance(&mut self, context: &mut ProtocolContext<'_>) {
        let oldest = self.queue.front();
        if oldest.map_or(self.closing, |oldest| !matches!(oldest.state, State::Outstanding)) {
            self.flush(context);
        }
        while self.routing.moved > 0 && self.reroute(context) {
            self.flush(context);
        }
    }

    /// Resubmits or completes moved requests, in order. Returns whether there were any.
    #[cold]
    fn reroute(&mut self, context: &mut ProtocolContext<'_>) -> bool {
        let is_moved = |p: &&Pending| matches!(p.state, State::Moved(_));
        debug_assert_eq!(self.routing.moved, self.queue.iter().filter(is_moved).count());
        let is_waiting = |p: &Pending| matches!(p.state, State::Moved(_) | State::Stalled(_));
        if self.routing.is_probing() || !self.queue.iter().all(|p| p.is_known() || is_waiting(p)) {
            return false;
        }
        // A stalled read may be refused, and with it the requests that follow.
        let candidates = self.queue.iter().take_while(|p| !matches!(p.state, State::Stalled(_)));
        let moved = candidates.zip(self.front..).filter(|(p, _)| is_waiting(p));
        let moved: Vec<_> = moved.map(|(pending, number)| (number, pending.slot)).collect();
        let (version, unreachable) =
            (self.server.slot_table().version(), self.routing.unreachable.take());
        for (done, &(number, slot)) in moved.iter().enumerate() {
            let route = self.server.slot_table().route(slot);
            // Requests for one slot must not be resubmitted on two routes at once.
            let is_usable = !route.is_in_transit() && route.version() <= version;
            let refusal = self.order.refusal_before(number);
            let refusal = refusal.or((unreachable == Some(slot)).then_some(RequestError::NoLeader));
            if !is_usable && refusal.is_none() {
                if done == 0 {
                    self.probe(slot, route, context.unix_ms(), context);
                }
                return done > 0;
            }
            self.reroute_one(Ticket(number), route, refusal, context);
        }
        !moved.is_empty()
    }

    fn reroute_one(
        &mut self,
        ticket: Ticket,
        route: Route,
        refusal: Option<RequestError>,
        context: &mut ProtocolContext<'_>,
    ) {
        let place = self.place_of(ticket);
        let pending = &mut self.queue[place];
        let State::Moved(moved) = std::mem::replace(&mut pending.state, State::Outstanding) else {
            unreachable!("only moved requests are rerouted");
        };
        self.routing.moved -= 1;
        let (slot, old) = (pending.slot, std::mem::replace(&mut pending.route, route));
        let mut later_writes = self.queue.iter().skip(place + 1).filter(|p| p.writes);
        let outcome =
            if later_writes.any(|p| p.slot == slot && matches!(p.state, State::Known(Ok(_)))) {
                Ok(moved.fallback.unwrap_or_else(routing::overtaken))
            } else if let Some(error) = refusal {
                Err(error)
            } else if let Some(leader) = remote_leader(context.view(), route.group()) {
                Err(RequestError::NotLeader { leader })
            } else if route.version() == old.version() {
                // The old group does not know the owner: it was destroyed, or not heard of yet.
                Err(RequestError::NoLeader)
            } else {
                // The echo may have the time of the old group's leader.
                let op = routing::restamp(moved.op, context.unix_ms());
                return context.submit(route.group(), op, ticket);
            };
        self.complete(ticket, outcome, context);
    }
}
