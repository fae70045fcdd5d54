//! Runs commands that address groups or sets of slots, such as SCAN, DBSIZE and FLUSHALL.
//!
//! Except for an admin step, such a command is *exclusive*: no other request of the connection is
//! in flight with it. That keeps it in order although its requests may be forwarded, and although
//! one group's refusal makes the client resend it to all of them.
//!
//! The cluster port serves the slots that this node leads. The standalone port serves all slots.

use engine::{NodeView, Op, ProtocolContext, Ticket};

use super::{Connection, State};
use crate::command::{Merge, Target};
use crate::server::job::{FanOut, Job, Request, without_redirect};
use crate::server::render;
use crate::slots::{Route, SlotSet};
use crate::state::topology::{local_groups, local_slots, owning_groups};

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
            if self.refuse_if_fenced(&groups, context) {
                return;
            }
            if self.order.has_fences() {
                fan_out.stay_in_group();
            }
            if self.session.standalone {
                fan_out.forward_all();
            }
        }
        let ticket = self.ticket();
        self.push(0, Route::default(), 0, false, State::Outstanding);
        self.start_job(Job::FanOut(Box::new(fan_out)), ticket, context);
    }

    /// Whether an exclusive fan-out has yet to write its reply.
    #[inline(always)]
    pub(super) fn runs_exclusive_command(&self) -> bool {
        let last = self.queue.back().map(|pending| &pending.state);
        matches!(self.jobs.exclusive(), Some(Job::FanOut(_)))
            || matches!(last, Some(State::Merged(fan_out)) if fan_out.is_exclusive())
    }

    pub(super) fn finish_fan_out(
        &mut self,
        fan_out: Box<FanOut>,
        command: Ticket,
        context: &mut ProtocolContext<'_>,
    ) {
        if let Some(error) = fan_out.refusal() {
            self.fence_groups(&fan_out.groups(), without_redirect(error));
        } else if !fan_out.is_exclusive() && fan_out.failure().is_some_and(|e| e.is_retryable()) {
            // The shard may have fenced the pipeline, as for a lost configuration entry.
            self.order.drain();
        }
        let place = self.place_of(command);
        self.queue[place].state = State::Merged(fan_out);
        self.record_latency(&self.queue[place].trace, context);
    }
}
