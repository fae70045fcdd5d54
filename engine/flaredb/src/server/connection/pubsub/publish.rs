//! Publishes messages, but only after the connection's earlier writes have committed.
//!
//! A PUBLISH, or an EXEC that contains one, waits until no request is in flight. That also keeps
//! the connection's messages in order. A transaction's messages are published after its commit.

use std::time::Duration;

use engine::{Messenger, Op, Outcome, ProtocolContext, Ticket};

use super::{Active, FailedWrite, PubSub};
use crate::command::session::Queued;
use crate::command::{self, Action, Call, CommandError, Spec, pubsub};
use crate::kv::Answer;
use crate::kv::entry::Step;
use crate::plant::PubSubPlant as Plant;
use crate::resp::{Args, KeptArgs};
use crate::server::connection::Connection;
use crate::server::connection::transaction::is_script;
use crate::state::Server;

/// Publishers pause while the queue to a peer is longer than this.
const CONGESTED_BYTES: usize = Messenger::QUEUE_BYTES_MAX / 8;
/// After this long they continue, and the peer misses what does not fit.
const CONGESTED_MS_MAX: u64 = 1000;
const CONGESTION_POLL: Duration = Duration::from_millis(1);
/// Parsing pauses while this many surveys are open.
const SURVEYS_MAX: usize = 1024;
/// A pipeline yields the core after this many steps of pattern matching, about a millisecond.
const STEPS_PER_TURN: u64 = 200_000;

/// A PUBLISH or SPUBLISH as a script.
const PUBLISH_SCRIPT: &[u8] = b"return redis.call(unpack(ARGV))";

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
    #[inline(always)]
    pub(in crate::server::connection) fn settle(
        &mut self,
        ticket: Ticket,
        writes: bool,
        outcome: &Outcome,
    ) {
        if writes && outcome.is_err() {
            let earlier = self.failed_write.map_or(0, |write| write.number);
            let number = earlier.max(ticket.0);
            self.failed_write = Some(FailedWrite { number, bytes_left: None });
        }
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
        let publishes = spec.publishes();
        // No other request is in flight together with a survey.
        let must_wait = match active.surveys.len() {
            0 => self.has_requests_in_flight() && !Plant::PublishOvertakes.is_enabled(),
            // The request and the result of a PUBSUB may be large, so only one is open at a time.
            surveys => surveys >= SURVEYS_MAX || !publishes,
        };
        if must_wait || active.must_yield() || publishes && active.pause_if_congested(context) {
            self.order.drain();
            return Ok(true);
        }
        if publishes {
            self.check_earlier_writes()?;
        }
        if self.session.standalone {
            self.start_survey(active, request, form, context);
        } else if publishes {
            let receivers = self.server.publish(args.at(1), args.at(2), spec.publishes_to_shard());
            self.reply_to(spec, context, |writer| writer.integer(receivers as i64));
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn check_earlier_writes(&self) -> Result<(), CommandError> {
        let has_failed = self.pubsub.failed_write.is_some() || self.order.has_fences();
        if has_failed && !Plant::FailedWriteIgnored.is_enabled() {
            return Err(CommandError::of(AFTER_FAILURE));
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
        if !open.flat_map(|open| &open.steps).any(|step| message_of(step).is_some()) {
            return Ok(false);
        }
        if self.has_requests_in_flight()
            || active.must_yield()
            || active.pause_if_congested(context)
        {
            self.order.drain();
            return Ok(true);
        }
        // The retry of a committed transaction gets the same reply, and would publish again.
        let allowed = match is_once {
            true => Err(CommandError::of(NOT_ONCE)),
            false => self.check_earlier_writes(),
        };
        let allowed = allowed.and_then(|()| self.order_messages_with_scripts(context));
        allowed.inspect_err(|_| self.end_transaction())?;
        let steps = self.session.transaction.iter().flat_map(|open| &open.steps);
        let messages = steps.filter_map(message_of).map(|(spec, args)| {
            (args.at(1).to_vec(), args.at(2).to_vec(), spec.publishes_to_shard())
        });
        let mut exec = PendingExec { ticket: self.ticket(), messages: messages.collect() };
        if Plant::PublishedBeforeCommit.is_enabled() {
            exec.publish(&self.server);
        }
        active.exec = Some(exec);
        Ok(false)
    }

    /// The messages of a transaction's scripts are published before those that the connection
    /// keeps. So a PUBLISH that precedes a script becomes a script too.
    fn order_messages_with_scripts(
        &mut self,
        context: &ProtocolContext<'_>,
    ) -> Result<(), CommandError> {
        let Some(mut open) = self.session.transaction.take() else { return Ok(()) };
        let last_script = open.steps.iter().rposition(is_script).unwrap_or(0);
        for queued in &mut open.steps[..last_script] {
            let Some((_, args)) = message_of(queued) else { continue };
            let words = [b"eval", PUBLISH_SCRIPT, b"0"].into_iter().chain(args.from(0));
            let words = KeptArgs::from_words(words);
            let spec = command::find(b"eval").ok_or(CommandError::NOT_IN_MULTI)?;
            let (now, micros, view) = (self.now, context.unix_micros(), context.view());
            let (args, session, out) = (words.args(), &mut self.session, &mut Vec::new());
            let action = Call { args, spec, now, micros, view, session, out }.invoke()?;
            let Action::Keyed(Op::Write(entry)) = action else {
                return Err(CommandError::NOT_IN_MULTI);
            };
            *queued = Queued::Step(Step::Write(&entry).encode());
        }
        self.session.transaction = Some(open);
        Ok(())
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

/// Returns the command of a step that publishes a message.
fn message_of(step: &Queued) -> Option<(&'static Spec, Args<'_>)> {
    match step {
        Queued::Command(spec, args)
            if spec.publishes() && pubsub::check(spec, &args.args()).is_ok() =>
        {
            Some((spec, args.args()))
        }
        _ => None,
    }
}

impl Active {
    /// Whether the pipeline has held the core for long enough. Never true for its first request in
    /// a turn.
    fn must_yield(&mut self) -> bool {
        let steps = self.server.pubsub().steps();
        steps - *self.first_step.get_or_insert(steps) > STEPS_PER_TURN
    }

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
