//! Retries reads that need the group clock to advance.
//!
//! If a read depends on an expiry between the group clock and the read's timestamp, the connection
//! first advances the clock through the log and then retries. It must not retry if it has since
//! sent a write to the group, because the read would see that later write. It then uses the
//! provisional reply from the first attempt, which is valid because the write has advanced the
//! clock at least as far.

use bytes::Bytes;
use engine::{Door, Op, Outcome, RequestError, Ticket};

use super::{Connection, State, group_of};
use crate::command::Merge;
use crate::kv::{Answer, Write, query};

/// A read that waits for the group clock to be advanced.
#[derive(Debug)]
pub(super) struct DeferredRead {
    ticket: Ticket,
    query: Bytes,
    /// What the answer was at the read's place in the log, had the clock been there.
    then: Bytes,
}

impl Connection {
    /// Handles what comes of a read because the group clock was behind, or the state of a replica
    /// too old. Gives the outcome back if it is the client's.
    pub(super) fn settle_clock(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        door: &mut Door<'_>,
    ) -> Option<Outcome> {
        if let Some(place) = self.deferred_reads.iter().position(|waiting| waiting.ticket == ticket)
        {
            let DeferredRead { query, then, .. } = self.deferred_reads.swap_remove(place);
            return match outcome {
                Ok(_) if self.wrote_after(ticket) => Some(Ok(then)),
                Ok(_) => {
                    door.submit(group_of(ticket), Op::Read(query), ticket);
                    None
                }
                // The client only reads: whether the clock was advanced makes no difference to it.
                Err(RequestError::Uncertain { .. }) => Some(Err(RequestError::NoLeader)),
                Err(error) => Some(Err(error)),
            };
        }
        let Some(answer) = outcome.as_ref().ok().filter(|answer| !Answer::is_final(answer)) else {
            return Some(outcome);
        };
        if self.is_for_operator(ticket) {
            return Some(outcome);
        }
        let Some(Answer::Behind { query, then }) = Answer::decode(answer) else {
            return Some(Self::too_old(group_of(ticket), door.view()));
        };
        let stamp = query::stamp(query).unwrap_or(0).max(door.unix_ms());
        let (query, then) = (answer.slice_ref(query), answer.slice_ref(then));
        self.deferred_reads.push(DeferredRead { ticket, query, then });
        door.submit(group_of(ticket), Op::Write(Write::AdvanceClock.encode(stamp)), ticket);
        None
    }

    /// Whether an outcome is an operator's: that is no [`Answer`], whatever it begins with.
    fn is_for_operator(&self, ticket: Ticket) -> bool {
        let pending = self.queue.get(self.place_of(ticket)).map(|pending| &pending.state);
        matches!(pending, Some(State::FanOut(fan_out)) if fan_out.merge() == Merge::Text)
    }

    /// Whether something was sent to the group of this request after it that may have changed the
    /// answer.
    fn wrote_after(&self, ticket: Ticket) -> bool {
        let group = group_of(ticket);
        let after = self.place_of(ticket).saturating_add(1);
        self.queue.iter().skip(after).any(|pending| {
            let all_groups = matches!(pending.state, State::FanOut(_));
            pending.writes && (all_groups || self.server.slots().group_of(pending.slot) == group)
        })
    }
}
