//! Runs the commands that wait for an element, such as BLPOP and XREAD BLOCK.
//!
//! A blocking command is exclusive: it starts when no request is in flight, and parsing pauses
//! until it has its reply. Its requests are forwarded, so it follows leaders and slots without
//! involving the client. [`BlockingJob`] decides which requests to send.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::{GroupId, Op, Outcome, ProtocolContext};

use super::reply_queue::LONG_BYTES_MIN;
use super::{Connection, State};
use crate::command::CommandError;
use crate::kv::blocking::{BlockingCommand, Registrations, Waiter, WaiterId};
use crate::kv::request::Envelope;
use crate::server::job::{BlockingJob, Job, Round, without_redirect};
use crate::slots::Route;

/// Every poll visits all keys of the command, so their number is limited.
const KEYS_MAX: usize = 1000;

/// The blocking state of a connection.
#[derive(Debug, Default)]
pub(super) struct Blocking {
    /// The groups to fence if the current command is refused.
    groups: Vec<GroupId>,
    /// CLIENT REPLY drops the reply to the current command.
    is_muted: bool,
    /// The `since` of the last waiter. The next one must differ from it.
    since: u64,
    /// The registrations of the last command that ended with a poll in flight, which may register
    /// it again.
    ended: Option<Box<Registrations>>,
}

impl Blocking {
    /// Call this when an abandoned poll has returned.
    pub(super) fn cancel_late_registration(&self) {
        self.ended.iter().for_each(|ended| ended.cancel());
    }
}

impl Connection {
    /// Starts the current command if it may block. Otherwise returns false.
    #[cold]
    pub(super) fn block(&mut self, op: &Op, context: &mut ProtocolContext<'_>) -> bool {
        let Some(command) = BlockingCommand::new(op) else { return false };
        self.blocking.is_muted = self.is_muted();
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
        let groups = self.groups_of(&slots);
        if self.refuse_if_fenced(&groups, context) {
            return;
        }

        self.blocking.since = context.unix_micros().max(self.blocking.since + 1);
        let (node, client) = (context.view().node().0, self.session.id);
        let id = WaiterId { since: self.blocking.since, node, client };
        let waiter = Waiter::new(id, context.waker(), Arc::clone(self.server.waiters()));
        let job = BlockingJob::new(command, waiter, context.waker(), context.unix_ms());
        self.blocking.groups = groups;
        self.start_job(Job::Blocking(Box::new(job)), self.ticket(), context);
    }

    pub(super) fn finish_blocking(
        &mut self,
        job: &BlockingJob,
        round: &Round,
        outcome: Outcome,
        context: &mut ProtocolContext<'_>,
    ) {
        let (outcome, groups) =
            (outcome.map_err(without_redirect), take(&mut self.blocking.groups));
        if let Some(error) = self.refusal_to_fence(&outcome) {
            self.fence_groups(&groups, error);
        }
        if round.is_in_flight() {
            self.blocking.ended = Some(Box::new(job.registrations().clone()));
        }
        context.wake_after(Duration::MAX);
        self.mark_active(0, context);
        self.end_blocking(outcome, context);
    }

    /// Queues the reply. The wait is no latency, so the command is counted without any.
    fn end_blocking(&mut self, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        self.server.client_counters(self.shard).times.record(self.trace.command, 0);
        self.had_short_reply = outcome.as_ref().is_ok_and(|reply| reply.len() <= LONG_BYTES_MIN);
        self.waiting_bytes += outcome.as_ref().map_or(0, Bytes::len);
        self.push(0, Route::default(), 0, false, State::Known(outcome));
        self.queue.back_mut().into_iter().for_each(|reply| reply.is_muted = self.blocking.is_muted);
        self.flush(context);
    }
}
