//! Runs commands that address groups rather than keys, such as SCAN, DBSIZE and FLUSHALL.
//!
//! Except for FLARE.ADMIN, such a command is *exclusive*: no other request of the connection is in
//! flight with it. That keeps it in order although its reads may be forwarded, and although one
//! group's refusal makes the client resend it to all of them.

use engine::{GroupId, Op, Outcome, ProtocolContext, Ticket};

use super::{Connection, State, group_of, render};
use crate::server::fan_out::{FanOut, without_redirect};
use crate::state::topology::remote_leader;

impl Connection {
    /// Submits `op` to each group, for one merged reply.
    pub(super) fn submit_all(
        &mut self,
        mut fan_out: FanOut,
        groups: &[GroupId],
        op: &Op,
        context: &mut ProtocolContext<'_>,
    ) {
        if groups.is_empty() {
            let view = context.view();
            return self.reply(context, |writer, counters, slots| {
                render::merged(&fan_out, view, slots, writer, counters);
            });
        }
        if fan_out.is_exclusive() {
            if self.has_requests_in_flight() {
                return self.order.drain();
            }
            if let Some(error) = self.order.spread_fence(groups) {
                return self.refuse_and_fence(0, groups, error, context);
            }
        }
        for group in groups {
            let ticket = self.ticket(*group);
            let view = context.view();
            let has_leader =
                view.leader(*group) == Some(view.node()) || remote_leader(view, *group).is_some();
            fan_out.begin(group_of(ticket), op.clone(), !has_leader);
            context.submit(*group, op.clone(), ticket);
        }
        self.push(0, 0, false, State::FanOut(Box::new(fan_out)));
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

    pub(super) fn is_forwarded(&self, ticket: Ticket) -> bool {
        self.fan_out_of(ticket).is_some_and(|fan_out| fan_out.is_forwarded(group_of(ticket)))
    }

    /// Sends a further request of a command that is in flight.
    pub(super) fn follow_up(&self, ticket: Ticket, op: Op, context: &mut ProtocolContext<'_>) {
        if self.is_forwarded(ticket) {
            context.forward(group_of(ticket), op, ticket);
        } else {
            context.submit(group_of(ticket), op, ticket);
        }
    }

    /// Records one group's outcome.
    pub(super) fn settle_fan_out(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        context: &mut ProtocolContext<'_>,
    ) {
        let place = self.place_of(ticket);
        let Some(pending) = self.queue.get_mut(place) else { return };
        let State::FanOut(fan_out) = &mut pending.state else { return };
        if let Some(next) = fan_out.add(group_of(ticket), outcome) {
            return self.follow_up(ticket, next, context);
        }
        if !fan_out.is_complete() {
            return;
        }
        let trace = pending.trace;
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
