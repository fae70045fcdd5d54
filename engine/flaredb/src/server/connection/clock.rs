//! Retries reads that need the group clock to advance.
//!
//! If a read depends on an expiry between the group clock and the read's timestamp, the connection
//! first advances the clock through the log and then retries. It must not retry if it has since
//! sent a write to the group, because the read would see that later write. It then uses the
//! provisional reply from the first attempt, which is valid because the write has advanced the
//! clock at least as far.
//!
//! For the same reason, a read whose clock entry fails is not refused until its later writes have
//! failed too.

use bytes::Bytes;
use engine::{GroupId, Op, Outcome, ProtocolContext, RequestError, Ticket};

use super::{Connection, State};
use crate::kv::{Answer, Write, query, routing};

/// A read that waits for the group clock to be advanced.
#[derive(Debug)]
pub(super) struct DeferredRead {
    ticket: Ticket,
    query: Bytes,
    /// The reply at the read's position in the log, computed as if the clock had been current.
    then: Bytes,
}

/// A read whose clock entry failed.
#[derive(Debug)]
pub(super) struct StalledRead {
    ticket: Ticket,
    /// The provisional reply.
    then: Bytes,
    error: RequestError,
}

impl Connection {
    /// Handles the outcomes that arise when a read finds the group clock behind or a replica too
    /// stale. Returns the outcome if it should go to the client.
    pub(super) fn settle_clock(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        context: &mut ProtocolContext<'_>,
    ) -> Option<Outcome> {
        if let Some(place) = self.deferred_reads.iter().position(|waiting| waiting.ticket == ticket)
        {
            let DeferredRead { query, then, .. } = self.deferred_reads.swap_remove(place);
            return match outcome {
                Ok(_) if self.wrote_after(ticket) && self.has_moved(ticket) => {
                    // The clock entry may have come too late for the slot.
                    self.park_moved(ticket, Op::Read(query), Some(then));
                    None
                }
                Ok(_) if self.wrote_after(ticket) => Some(Ok(then)),
                Ok(_) => {
                    context.submit(self.group_of(ticket), Op::Read(query), ticket);
                    None
                }
                Err(error) if self.wrote_after(ticket) => {
                    let stalled = State::Stalled(Box::new(StalledRead { ticket, then, error }));
                    self.queue.get_mut(self.place_of(ticket))?.state = stalled;
                    // The shard may have fenced the pipeline, even if the read succeeds.
                    self.order.drain();
                    None
                }
                Err(error) => Some(Err(error)),
            };
        }
        let Some(answer) = outcome.as_ref().ok().filter(|answer| !Answer::is_final(answer)) else {
            return Some(outcome);
        };
        if routing::moved(answer).is_some() {
            return Some(outcome);
        }
        let Some(Answer::Behind { query, then }) = Answer::decode(answer) else {
            return Some(Self::too_old(self.group_of(ticket), context.view()));
        };
        let stamp = query::stamp(query).unwrap_or(0).max(context.unix_ms());
        let (query, then) = (answer.slice_ref(query), answer.slice_ref(then));
        self.deferred_reads.push(DeferredRead { ticket, query, then });
        context.submit(self.group_of(ticket), Op::Write(Write::AdvanceClock.encode(stamp)), ticket);
        None
    }

    /// The group to which the request with this ticket was last submitted.
    fn group_of(&self, ticket: Ticket) -> GroupId {
        self.queue.get(self.place_of(ticket)).map(|p| p.route).unwrap_or_default().group()
    }

    /// Whether something was sent to the group of this request after it that may have changed the
    /// answer.
    fn wrote_after(&self, ticket: Ticket) -> bool {
        self.writes_after(self.place_of(ticket), self.group_of(ticket)).next().is_some()
    }

    /// Completes the stalled read at the front of the queue, if the outcomes of the writes that
    /// follow it allow that. Returns whether they did.
    #[cold]
    pub(super) fn settle_stalled(&mut self, context: &mut ProtocolContext<'_>) -> bool {
        let Some(State::Stalled(read)) = self.queue.front().map(|pending| &pending.state) else {
            return false;
        };
        let mut outcome = Err(match read.error {
            // The client does not care whether the clock was advanced.
            RequestError::Uncertain { .. } => RequestError::NoLeader,
            error => error,
        });
        for write in self.writes_after(0, self.group_of(read.ticket)) {
            match write {
                State::Known(Ok(_)) => {
                    outcome = Ok(read.then.clone());
                    break;
                }
                State::Known(Err(error @ RequestError::Uncertain { .. })) => outcome = Err(*error),
                State::Known(Err(_)) | State::Moved(_) => {}
                _ => return false,
            }
        }
        self.complete(read.ticket, outcome, context);
        true
    }
}
