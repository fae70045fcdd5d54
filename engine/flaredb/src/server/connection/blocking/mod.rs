//! Runs the commands that wait for an element, such as BLPOP and XREAD BLOCK.
//!
//! A blocking command is exclusive: it starts when no request is in flight, and parsing pauses
//! until it has its reply. Its requests are forwarded, so it follows leaders and slots without
//! involving the client. [`Wait`] decides which requests to send.

mod wait;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::{GroupId, Op, Outcome, ProtocolContext, Ticket};

use self::wait::{Step, Wait};
use super::forward::job::Cluster;
use super::{Connection, INDEX_BITS, State, index_of};
use crate::command::CommandError;
use crate::kv::blocking::{BlockingCommand, Registrations, Waiter, WaiterId};
use crate::kv::request::Envelope;
use crate::server::fan_out::without_redirect;
use crate::slots::Route;

/// Every poll visits all keys of the command, so their number is limited.
const KEYS_MAX: usize = 1000;

/// The top bits of a ticket. The others hold the number of a round and the index of a request.
const TICKET_TAG: u64 = 0b10;
const TICKET_TAG_SHIFT: u32 = 62;

pub(super) fn is_blocking(ticket: Ticket) -> bool {
    ticket.0 >> TICKET_TAG_SHIFT == TICKET_TAG
}

/// The blocking state of a connection.
#[derive(Debug, Default)]
pub(super) struct Blocking {
    current: Option<Box<Blocked>>,
    /// The number of the last round of requests. Outcomes of earlier rounds are ignored.
    round: u32,
    /// The `since` of the last waiter. The next one must differ from it.
    since: u64,
    /// Those of the last command that ended with a poll in flight, which may register it again.
    ended: Option<Box<Registrations>>,
}

impl Blocking {
    pub(super) fn is_active(&self) -> bool {
        self.current.is_some()
    }

    fn ticket(&self, index: usize) -> Ticket {
        Ticket(TICKET_TAG << TICKET_TAG_SHIFT | u64::from(self.round) << INDEX_BITS | index as u64)
    }
}

#[derive(Debug)]
struct Blocked {
    wait: Wait,
    /// The groups to fence if the command is refused.
    groups: Vec<GroupId>,
    outcomes: Vec<Outcome>,
    awaited: usize,
}

impl Connection {
    /// Starts the current command if it may block. Otherwise returns false.
    #[cold]
    pub(super) fn block(&mut self, op: &Op, context: &mut ProtocolContext<'_>) -> bool {
        let Some(command) = BlockingCommand::new(op) else { return false };
        match command {
            Err(reply) => self.end_blocking(Ok(reply), context),
            Ok(_) if self.has_requests_in_flight() => self.order.drain(),
            Ok(command) => self.start_blocking(command, op, context),
        }
        true
    }

    fn start_blocking(
        &mut self,
        command: BlockingCommand,
        op: &Op,
        context: &mut ProtocolContext<'_>,
    ) {
        let (keys, slots) = Envelope::of_op(op).slots();
        if keys > KEYS_MAX {
            let text = format!("ERR a blocking command may name at most {KEYS_MAX} keys");
            return self.refuse(&CommandError::formatted(text), context);
        }
        let table = self.server.slot_table();
        let groups = Vec::from_iter(slots.iter().map(|slot| table.group_of(*slot)));
        if self.has_new_routes() {
            self.order.inherit_fence(&groups);
        }
        if let Some(error) = self.order.spread_fence(&groups) {
            return self.refuse_and_fence(0, &groups, error, context);
        }

        self.blocking.since = context.unix_micros().max(self.blocking.since + 1);
        let (node, client) = (context.view().node().0, self.session.id);
        let id = WaiterId { since: self.blocking.since, node, client };
        let waiter = Waiter::new(id, context.waker(), Arc::clone(self.server.waiters()));
        let wait = Wait::new(command, waiter, context.unix_ms());
        let blocked = Blocked { wait, groups, outcomes: Vec::new(), awaited: 0 };
        self.blocking.current = Some(Box::new(blocked));
        self.wake_blocked(context);
    }

    /// Lets the blocking command, if there is one, react to wake-ups and to the time.
    pub(super) fn wake_blocked(&mut self, context: &mut ProtocolContext<'_>) {
        self.drive_blocked(context, |blocked, cluster| blocked.wait.advance(cluster));
    }

    pub(super) fn settle_blocking(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        context: &mut ProtocolContext<'_>,
    ) {
        if ticket != self.blocking.ticket(index_of(ticket)) {
            return self.blocking.ended.iter().for_each(|ended| ended.cancel());
        }
        self.drive_blocked(context, |blocked, cluster| {
            blocked.outcomes[index_of(ticket)] = outcome;
            blocked.awaited -= 1;
            match blocked.awaited {
                0 => blocked.wait.resume(std::mem::take(&mut blocked.outcomes), cluster),
                _ => Step::Wait,
            }
        });
    }

    fn drive_blocked(
        &mut self,
        context: &mut ProtocolContext<'_>,
        decide: impl FnOnce(&mut Blocked, Cluster<'_>) -> Step,
    ) {
        let Some(mut blocked) = self.blocking.current.take() else { return };
        let (table, view, unix_ms) = (self.server.slot_table(), context.view(), context.unix_ms());
        let step = decide(&mut blocked, Cluster { table, view, unix_ms });
        if !matches!(step, Step::Wait) {
            self.blocking.round = self.blocking.round.wrapping_add(1);
        }
        match step {
            Step::Wait => {}
            Step::Send(requests) => {
                blocked.awaited = requests.len();
                blocked.outcomes = vec![Ok(Bytes::new()); requests.len()];
                for (index, (group, op)) in requests.into_iter().enumerate() {
                    context.forward(group, op, self.blocking.ticket(index));
                }
            }
            Step::Finish(outcome) => {
                let outcome = outcome.map_err(without_redirect);
                let refusal = outcome.as_ref().err().copied().filter(|error| error.is_retryable());
                // Only cluster clients resend by themselves.
                if let Some(error) = refusal.filter(|_| !self.session.standalone) {
                    self.fence_groups(&blocked.groups, error);
                }
                if blocked.awaited > 0 {
                    self.blocking.ended = Some(Box::new(blocked.wait.registrations().clone()));
                }
                context.wake_after(Duration::MAX);
                self.mark_active(context);
                return self.end_blocking(outcome, context);
            }
        }
        let delay = blocked.wait.delay_ms(context.unix_ms());
        context.wake_after(delay.map_or(Duration::MAX, Duration::from_millis));
        self.blocking.current = Some(blocked);
    }

    /// Queues the reply. The wait is no latency, so the command is counted without any.
    fn end_blocking(&mut self, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        self.server.door(self.shard).times.record(self.trace.command, 0);
        self.waiting_bytes += outcome.as_ref().map_or(0, Bytes::len);
        self.push(0, Route::default(), 0, false, State::Known(outcome));
        self.flush(context);
    }
}
