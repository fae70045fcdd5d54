//! The engine's callbacks for a connection's input, outcomes and wake-ups.

use std::sync::Arc;

use bytes::{Buf, BytesMut};
use engine::{LocalReader, Outcome, PipelineId, Protocol, ProtocolContext, Ticket};

use super::immediate::NoReader;
use super::routing::is_probe;
use super::{COMMANDS_MAX, Connection};
use crate::command::CommandError;
use crate::server::job::is_job;

impl Protocol for Connection {
    fn on_open(&mut self, stats: Arc<engine::ConnectionStats>) {
        self.session.note(|entry| entry.stats = stats);
    }

    fn on_bytes(&mut self, input: &mut BytesMut, context: &mut ProtocolContext<'_>) {
        self.on_bytes_with_reader(input, context, &mut NoReader);
    }

    fn on_bytes_with_reader(
        &mut self,
        input: &mut BytesMut,
        context: &mut ProtocolContext<'_>,
        reader: &mut dyn LocalReader,
    ) {
        if !self.follow_users(context) {
            return input.clear();
        }
        if self.denied && !self.closing {
            self.refuse(&CommandError::DENIED, context);
            self.closing = true;
        }
        self.has_large_reply &= !self.queue.is_empty();
        self.resume_pubsub(context);
        self.order.end_fences(self.front, self.unparsed);
        self.session.watched.is_refused &= self.unparsed > 0 || !self.queue.is_empty();
        self.advance(context);
        self.finish_draining();
        self.refresh_routes();
        let mut taken = self.skip_oversized(input, context);
        let (mut commands, is_monitored) = (0, self.server.pubsub().has_monitors());
        // The arguments of a command borrow the parser.
        let mut parser = std::mem::take(&mut self.parser);
        while taken < input.len() && commands < COMMANDS_MAX {
            if self.closing || self.discard.is_some() || self.is_full(context) {
                break;
            }
            if self.reads_immediately && parser.expected_bytes() == 0 {
                let (gets, length) =
                    self.answer_gets(&input[taken..], COMMANDS_MAX - commands, context, reader);
                if gets > 0 {
                    commands += gets;
                    taken += length;
                    continue;
                }
            }
            let limits = self.limits();
            match parser.next(&input[taken..], &limits) {
                Ok(Some(length)) => {
                    self.execute(parser.args(&input[taken..]), context, reader);
                    if self.order.is_draining() {
                        parser.postpone(length);
                        break;
                    }
                    if is_monitored || self.is_muted() {
                        self.end_observed_command(parser.args(&input[taken..]), context);
                    }
                    commands += 1;
                    taken += length;
                }
                Ok(None) => break,
                Err(error) => {
                    taken += self.reject_unparsed(&mut parser, error, &input[taken..], context)
                }
            }
        }
        self.parser = parser;
        self.parser.trim();
        if self.forwarded.is_busy() {
            self.start_forwarded(context);
        }
        if self.waiting_bytes > 0 {
            // A script without keys ends at once, so no outcome would send a long reply.
            self.flush(context);
        }
        if commands > 0 {
            self.mark_active(commands, context);
        }
        self.server.client_counters(self.shard).commands.add(commands);
        self.server.sample(context.view(), context.unix_ms());
        if self.closing {
            input.clear();
            self.flush(context);
        } else {
            input.advance(taken);
            self.order.note_parsed(taken);
            self.pubsub.note_parsed(taken);
            // A command that is still being skipped continues its pipeline.
            self.unparsed = input.len().max(usize::from(self.discard.is_some()));
            if !input.is_empty() && (commands == COMMANDS_MAX || self.is_full(context)) {
                context.hold();
            }
        }
    }

    fn on_outcome(&mut self, ticket: Ticket, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        if !self.follow_users(context) {
            return;
        } else if is_probe(ticket) {
            self.settle_probe(ticket, &outcome, context);
        } else if is_job(ticket) {
            self.settle_job(ticket, outcome, context);
        } else if let Some(outcome) = self.settle_clock(ticket, outcome, context)
            && let Some(outcome) = self.settle_moved(ticket, outcome)
        {
            self.complete(ticket, outcome, context);
        }
        self.advance(context);
        if self.queue.is_empty() {
            self.kept_words.clear();
        }
    }

    fn on_wake(&mut self, context: &mut ProtocolContext<'_>) {
        if !self.follow_users(context) {
            return;
        }
        self.poll_user_change(context);
        self.wake_pubsub(context);
        self.wake_job(context);
        if self.has_delegated_write() {
            self.poll_permits(context);
            self.poll_queue(context);
            self.start_forwarded(context);
            self.advance(context);
        }
    }

    fn has_delegated_write(&self) -> bool {
        self.membership.is_member() || self.jobs.awaits_permit()
    }

    fn pipeline(&self) -> Option<PipelineId> {
        // These run alone and need no fence, which would refuse the requests that they forward.
        let is_alone =
            self.runs_exclusive_command() || self.routing.is_probing() || self.forwarded.is_busy();
        (!is_alone && self.jobs.exclusive().is_none()).then(|| self.order.pipeline())
    }

    fn expected_bytes(&self) -> usize {
        let queued = self.session.transaction.as_ref().filter(|open| !open.steps.is_empty());
        self.parser.expected_bytes() + queued.map_or(0, |open| open.bytes)
    }

    fn has_large_reply(&self) -> bool {
        self.has_large_reply
    }

    fn buffered_bytes(&self) -> usize {
        // The engine asks after every callback.
        let (held_back, activity) = (self.held_back_bytes(), &self.session.activity);
        activity.queued_replies.set(self.queue.len() as u64);
        activity.queued_bytes.set(self.waiting_bytes.saturating_sub(held_back) as u64);
        held_back
            + self.pubsub.buffered_bytes()
            + usize::from(self.barrier.is_some() || self.access.is_changing_users())
    }
}
