//! Runs commands that address groups or sets of slots, such as SCAN, DBSIZE and FLUSHALL.
//!
//! Except for an admin step, such a command is *exclusive*: no other request of the connection is
//! in flight with it. That keeps it in order although its requests may be forwarded, and although
//! one group's refusal makes the client resend it to all of them.
//!
//! The cluster port serves the slots that this node leads. The standalone port serves all slots.

use engine::{NodeView, Op, Outcome, ProtocolContext, Ticket};

use super::routing::WAIT_MS_MAX;
use super::{Connection, State, index_of, render};
use crate::command::{Merge, Target};
use crate::server::fan_out::{FanOut, Request, without_redirect};
use crate::slots::{Route, SlotSet};
use crate::state::topology::{local_groups, local_slots, owning_groups, remote_leader};

impl Connection {
    /// The slots that a keyspace command on this connection covers.
    pub(super) fn served_slots(&self, view: &NodeView) -> SlotSet {
        match self.session.standalone {
            true => SlotSet::all(),
            false => local_slots(view, self.server.slot_table()),
        }
    }

    /// Submits `op` to its target, for one merged reply.
    pub(super) fn fan_out(
        &mut self,
        target: Target,
        merge: Merge,
        op: Op,
        context: &mut ProtocolContext<'_>,
    ) {
        let (view, table) = (context.view(), self.server.slot_table());
        let each =
            |groups: Vec<_>| groups.into_iter().map(|g| Request::new(g, op.clone())).collect();
        let requests = match target {
            Target::LocalSlots => Request::for_slots(&self.served_slots(view), &op, table),
            Target::LocalGroups if self.session.standalone => each(owning_groups(table)),
            Target::LocalGroups => each(local_groups(view, table)),
            Target::Shards(groups) => each(groups),
            Target::Leader(group) => vec![Request::new(group, op).forwarded()],
        };
        self.submit_all(FanOut::new(merge, requests), context);
    }

    /// Submits the requests of a fan-out.
    pub(super) fn submit_all(&mut self, mut fan_out: FanOut, context: &mut ProtocolContext<'_>) {
        let (view, groups) = (context.view(), fan_out.groups());
        if groups.is_empty() {
            return self.reply(context, |writer, counters| {
                render::merged(&fan_out, view, writer, counters);
            });
        }
        if fan_out.is_exclusive() {
            if self.has_requests_in_flight() {
                return self.order.drain();
            }
            if self.has_new_routes() {
                self.order.inherit_fence(&groups);
            }
            if let Some(error) = self.order.spread_fence(&groups) {
                return self.refuse_and_fence(0, &groups, error, context);
            }
            if self.session.standalone {
                fan_out.forward_all();
            }
        }
        let ticket = self.ticket();
        for (index, request) in fan_out.requests_mut().iter_mut().enumerate() {
            let group = request.group();
            if view.leader(group) != Some(view.node()) && remote_leader(view, group).is_none() {
                request.note_election();
            }
            send(request, request.op(), with_index(ticket, index), context);
        }
        self.push(0, Route::default(), 0, false, State::FanOut(Box::new(fan_out)));
    }

    /// Whether an exclusive command has yet to write its reply.
    pub(super) fn runs_exclusive_command(&self) -> bool {
        let last = self.queue.back().map(|pending| &pending.state);
        matches!(last, Some(State::FanOut(fan_out)) if fan_out.is_exclusive())
    }

    pub(super) fn fan_out_of(&self, ticket: Ticket) -> Option<&FanOut> {
        match &self.queue.get(self.place_of(ticket))?.state {
            State::FanOut(fan_out) => Some(fan_out),
            _ => None,
        }
    }

    fn request_of(&self, ticket: Ticket) -> Option<&Request> {
        self.fan_out_of(ticket)?.requests().get(index_of(ticket))
    }

    pub(super) fn is_forwarded(&self, ticket: Ticket) -> bool {
        self.request_of(ticket).is_some_and(Request::is_forwarded)
    }

    /// The group to which the request with this ticket was last submitted.
    pub(super) fn group_of(&self, ticket: Ticket) -> engine::GroupId {
        let route = self.queue.get(self.place_of(ticket)).map(|pending| pending.route);
        self.request_of(ticket).map_or(route.unwrap_or_default().group(), Request::group)
    }

    /// Sends a further request of a command that is in flight.
    pub(super) fn follow_up(&self, ticket: Ticket, op: Op, context: &mut ProtocolContext<'_>) {
        match self.request_of(ticket) {
            Some(request) => send(request, op, ticket, context),
            None => context.submit(self.group_of(ticket), op, ticket),
        }
    }

    /// Records the outcome of one request of a fan-out.
    pub(super) fn settle_fan_out(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        context: &mut ProtocolContext<'_>,
    ) {
        let place = self.place_of(ticket);
        let Some(pending) = self.queue.get_mut(place) else { return };
        let State::FanOut(fan_out) = &mut pending.state else { return };
        let trace = pending.trace;
        let overdue = trace.age_ms(context) > WAIT_MS_MAX;
        // On the standalone port a redirect is a failure to forward, and a SCAN cursor stays valid.
        let hides_redirects = self.session.standalone && fan_out.is_exclusive();
        let outcome = if hides_redirects { outcome.map_err(without_redirect) } else { outcome };
        for index in fan_out.add(index_of(ticket), outcome, self.server.slot_table(), overdue) {
            let request = &fan_out.requests()[index];
            send(request, request.op(), with_index(ticket, index), context);
        }
        if !fan_out.is_complete() {
            return;
        }
        if let Some(error) = fan_out.refusal() {
            let groups = fan_out.groups();
            self.fence_groups(&groups, without_redirect(error));
        } else if !fan_out.is_exclusive() && fan_out.failure().is_some_and(|e| e.is_retryable()) {
            // The shard may have fenced the pipeline, as for a lost configuration entry.
            self.order.drain();
        }
        self.record_latency(&trace, context);
    }
}

fn with_index(ticket: Ticket, index: usize) -> Ticket {
    Ticket(ticket.0 - index_of(ticket) as u64 + index as u64)
}

fn send(request: &Request, op: Op, ticket: Ticket, context: &mut ProtocolContext<'_>) {
    if request.is_forwarded() {
        context.forward(request.group(), op, ticket);
    } else {
        context.submit(request.group(), op, ticket);
    }
}
