//! Publishes messages, but only after the connection's earlier writes have committed.
//!
//! A PUBLISH, or an EXEC that contains one, waits until no request is in flight. That also keeps
//! the connection's messages in order. A transaction's messages are published after its commit.

use std::time::Duration;

use engine::{Messenger, Outcome, ProtocolContext, Ticket};

use super::{Active, PubSub};
use crate::command::session::Queued;
use crate::command::{CommandError, Spec, pubsub};
use crate::kv::Answer;
use crate::resp::Args;
use crate::server::connection::Connection;
use crate::state::Server;
use crate::state::pubsub::Plant;

/// Publishers pause while the queue to a peer is longer than this.
const CONGESTED_BYTES: usize = Messenger::QUEUE_BYTES_MAX / 8;
/// After this long they continue, and the peer misses what does not fit.
const CONGESTED_MS_MAX: u64 = 1000;
const CONGESTION_POLL: Duration = Duration::from_millis(1);
/// Parsing pauses while this many surveys are open.
const SURVEYS_MAX: usize = 1024;

const AFTER_FAILURE: &str =
    "TRYAGAIN an earlier command of this pipeline failed, so this one was not executed";
const NOT_ONCE: &str = "ERR FLARE.ONCE cannot wrap a transaction that publishes a message";

/// The messages of the EXEC with this ticket.
#[derive(Debug)]
pub(super) struct PendingExec {
    ticket: Ticket,
    /// The channel, the payload, and whether the channel is sharded.
    messages: Vec<(Vec<u8>, Vec<u8>, bool)>,
}

impl PendingExec {
    fn publish(&mut self, server: &Server) {
        if Plant::TransactionReordered.is_enabled() {
            self.messages.reverse();
        }
        for (channel, payload, sharded) in self.messages.drain(..) {
            server.publish(&channel, &payload, sharded);
        }
    }
}

impl PubSub {
    /// Records the final outcome of a request. If it is that of a committed EXEC, publishes its
    /// messages.
    #[inline]
    pub(in crate::server::connection) fn settle(
        &mut self,
        ticket: Ticket,
        writes: bool,
        outcome: &Outcome,
    ) {
        self.has_failed_write |= writes && outcome.is_err();
        let Some(active) = &mut self.active else { return };
        let Some(mut exec) = active.exec.take_if(|exec| exec.ticket == ticket) else { return };
        let answer = outcome.as_ref().ok().and_then(|reply| Answer::decode(reply));
        if matches!(answer, Some(Answer::Answers(_))) || Plant::PublishedAfterAbort.is_enabled() {
            exec.publish(&active.server);
        }
    }
}

impl Connection {
    /// Runs PUBLISH, SPUBLISH or PUBSUB outside a transaction. Returns false for PUBSUB HELP.
    pub(super) fn publish_or_inspect(
        &mut self,
        active: &mut Active,
        spec: &'static Spec,
        args: &Args<'_>,
        context: &mut ProtocolContext<'_>,
    ) -> Result<bool, CommandError> {
        let Some((request, form)) = pubsub::request(spec, args)? else { return Ok(false) };
        let publishes = spec.name != "pubsub";
        // No other request is in flight together with a survey.
        let must_wait = match active.surveys.len() {
            0 => self.has_requests_in_flight() && !Plant::PublishOvertakes.is_enabled(),
            surveys => surveys >= SURVEYS_MAX,
        };
        if must_wait || publishes && active.pause_if_congested(context) {
            self.order.drain();
            return Ok(true);
        }
        if publishes {
            self.check_earlier_writes()?;
        }
        if self.session.standalone {
            self.start_survey(active, request, form, context);
        } else if publishes {
            let receivers = self.server.publish(args.at(1), args.at(2), spec.name == "spublish");
            self.reply_to(spec, context, |writer| writer.integer(receivers as i64));
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn check_earlier_writes(&self) -> Result<(), CommandError> {
        let has_failed = self.pubsub.has_failed_write || self.order.has_fences();
        if has_failed && !Plant::FailedWriteIgnored.is_enabled() {
            return Err(CommandError::formatted(AFTER_FAILURE.to_owned()));
        }
        Ok(())
    }

    /// Keeps the messages of the open transaction for its commit. Returns whether EXEC must wait.
    pub(super) fn prepare_exec(
        &mut self,
        active: &mut Active,
        is_once: bool,
        context: &mut ProtocolContext<'_>,
    ) -> Result<bool, CommandError> {
        let open = self.session.transaction.iter().filter(|transaction| !transaction.failed);
        let messages = open.flat_map(|open| &open.steps).filter_map(|step| match step {
            Queued::Command(spec, args) if matches!(spec.name, "publish" | "spublish") => {
                let args = args.args();
                Some((args.at(1).to_vec(), args.at(2).to_vec(), spec.name == "spublish"))
            }
            _ => None,
        });
        let mut exec = PendingExec { ticket: self.ticket(), messages: messages.collect() };
        if exec.messages.is_empty() {
            return Ok(false);
        }
        if self.has_requests_in_flight() || active.pause_if_congested(context) {
            self.order.drain();
            return Ok(true);
        }
        // The retry of a committed transaction gets the same reply, and would publish again.
        let allowed = match is_once {
            true => Err(CommandError::formatted(NOT_ONCE.to_owned())),
            false => self.check_earlier_writes(),
        };
        allowed.inspect_err(|_| self.end_transaction())?;
        if Plant::PublishedBeforeCommit.is_enabled() {
            exec.publish(&self.server);
        }
        active.exec = Some(exec);
        Ok(false)
    }

    /// Forgets an EXEC that was refused or postponed, before another command takes its ticket.
    pub(super) fn forget_unsubmitted_exec(&self, active: &mut Active) {
        active.exec.take_if(|exec| exec.ticket == self.ticket());
    }

    /// Publishes the messages of the current command, if it is an EXEC that needed no group. Call
    /// it before the reply is queued.
    #[inline]
    pub(in crate::server::connection) fn publish_executed(&mut self) {
        let ticket = self.ticket();
        let Some(active) = &mut self.pubsub.active else { return };
        if let Some(mut exec) = active.exec.take_if(|exec| exec.ticket == ticket) {
            exec.publish(&self.server);
        }
    }
}

impl Active {
    /// Returns whether to wait for the queue to a peer, and then sets the timer.
    fn pause_if_congested(&mut self, context: &mut ProtocolContext<'_>) -> bool {
        let now = context.unix_ms();
        let is_congested = self.server.messenger().backlog_bytes() > CONGESTED_BYTES;
        self.congested_since = is_congested.then(|| self.congested_since.unwrap_or(now));
        self.is_paused = self.congested_since.is_some_and(|at| at.abs_diff(now) < CONGESTED_MS_MAX);
        if self.is_paused {
            context.wake_after(CONGESTION_POLL);
        }
        self.is_paused
    }
}
