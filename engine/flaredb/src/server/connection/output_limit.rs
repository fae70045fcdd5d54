//! Keeps large replies from piling up while a core's unsent replies exceed their soft limit.
//!
//! The size of a reply is unknown until its command has run. The reply to a read can then be
//! dropped, but that to a write may be the only copy of the data that it has removed. So a command
//! that returns stored data, and is not a plain read, is refused before it starts.

use engine::{Outcome, ProtocolContext, Ticket};

use super::{Connection, LARGE_VALUE_BYTES};
use crate::command::session::Span;
use crate::command::{Role, SPECS, Spec};
use crate::kv::failure;
use crate::resp::Args;
use crate::spec::{BLOCKING, READ};
use crate::state::permits::OVERLOADED;
use crate::state::topology::owning_groups;

/// A client whose last reply was short is refused only above this multiple of the soft limit.
const SMALL_CLIENT_FACTOR: usize = 2;

const REPLY_DROPPED: &str = "ERR the reply was dropped because unsent replies exceed half of \
                             core_client_output_bytes_max; read again later";

impl Connection {
    /// Whether the current command must not start. Call it only above the soft limit.
    #[cold]
    pub(super) fn lacks_room_for_reply(
        &self,
        spec: &Spec,
        args: &Args<'_>,
        context: &ProtocolContext<'_>,
    ) -> bool {
        let may_reply_long = match &self.session.transaction {
            Some(open) => spec.role == Role::Exec && !open.failed,
            None => spec.returns_data(args) || spec.has(BLOCKING) || spec.name == "keys",
        };
        let is_spared =
            self.had_short_reply && !context.exceeds_soft_output_limit_by(SMALL_CLIENT_FACTOR);
        may_reply_long && !is_spared
    }

    /// Refuses the current command, and the later ones of its pipeline that could overtake it.
    #[cold]
    pub(super) fn refuse_for_output(&mut self, span: Span, context: &mut ProtocolContext<'_>) {
        context.note_output_refusal();
        // An earlier request may yet be refused with another error, which this one must repeat.
        if self.has_requests_in_flight() {
            return self.order.drain();
        }
        if self.session.transaction.is_some() {
            self.end_transaction();
        }
        let table = self.server.slot_table();
        let groups = match span.slot() {
            Some(slot) if !self.session.standalone => vec![table.group_of(slot)],
            _ => owning_groups(table),
        };
        if !self.refuse_if_fenced(&groups, context) {
            self.refuse_and_fence(0, &groups, OVERLOADED, context);
        }
    }

    /// Replaces a large reply with an error, if the core is over its soft limit and the command
    /// only reads.
    #[inline(always)]
    pub(super) fn limit_output(
        &self,
        ticket: Ticket,
        outcome: Outcome,
        context: &mut ProtocolContext<'_>,
    ) -> Outcome {
        let is_large = outcome.as_ref().is_ok_and(|reply| reply.len() > LARGE_VALUE_BYTES);
        if !(is_large && context.is_over_soft_output_limit()) {
            return outcome;
        }
        self.drop_read_reply(ticket, outcome, context)
    }

    /// Replaces the outcome with an error if its command only reads.
    #[cold]
    fn drop_read_reply(
        &self,
        ticket: Ticket,
        outcome: Outcome,
        context: &mut ProtocolContext<'_>,
    ) -> Outcome {
        let place = self.place_of(ticket);
        let Some(pending) = self.queue.get(place) else { return outcome };
        // EVAL_RO and every EXEC are submitted as writes.
        let only_reads = !pending.writes
            || pending.is_read_only_exec
            || SPECS[usize::from(pending.trace.command)].has(READ);
        if !only_reads {
            return outcome;
        }
        context.note_output_refusal();
        if self.queue.iter().skip(place).any(|it| it.writes) {
            // OVERLOADED would promise that none of these writes is in a log.
            Ok(failure(REPLY_DROPPED))
        } else {
            Err(OVERLOADED)
        }
    }
}
