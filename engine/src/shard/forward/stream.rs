//! The forwarded requests for one group, and the state of their round.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_core::{GroupId, NodeId, Tick};

use crate::api::busy::BusyCause;
use crate::api::protocol::PipelineId;
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, Outcome, RequestError};

/// The longest pause between rounds, and between checks for a new leader, in ticks.
pub(super) const BACKOFF_TICKS_MAX: u64 = 10;

/// A request that has no final outcome yet.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) op: Op,
    pub(super) reply_to: ReplyTo,
    pub(super) retry_until: Tick,
    pub(super) attempted: bool,
}

#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) id: u64,
    pub(super) lost_at: Tick,
    pub(super) extensions: u8,
    pub(super) request: Queued,
    /// A later write of its caller has ended with an unknown outcome.
    pub(super) is_overtaken: bool,
}

/// Groups, request IDs and outcomes. `None` announces that the outcome is deferred.
pub(super) type Outcomes = VecDeque<(GroupId, u64, Option<Outcome>)>;

/// The requests for one group. Without any, it is kept for reuse until its timer fires.
#[derive(Debug, Default)]
pub(super) struct Stream {
    /// The receiver of the current or latest round.
    pub(super) receiver: NodeId,
    /// The leader hint when that round began.
    pub(super) leader: Option<NodeId>,
    /// The pipeline of the current round, while more requests may join it.
    pub(super) round: Option<PipelineId>,
    /// In flight, in ascending order of ID.
    pub(super) sent: VecDeque<Attempt>,
    /// Failed in this round. While there are any, nothing is sent.
    pub(super) refused: Vec<Attempt>,
    pub(super) waiting: VecDeque<Queued>,
    /// The latest refusal.
    pub(super) error: Option<RequestError>,
    /// Rounds that failed since the last success.
    pub(super) failures: u64,
    pub(super) resume_at: Tick,
    /// The key of its entry in `Origin::timers`.
    pub(super) timer: Option<Tick>,
}

impl Stream {
    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.refused.is_empty() && self.waiting.is_empty()
    }

    /// Makes an empty stream like a new one, except for its memory and timer.
    pub(super) fn reset(&mut self) {
        (self.round, self.error, self.failures, self.resume_at) = (None, None, 0, Tick(0));
    }

    /// Ends the round without waiting for its outcomes.
    pub(super) fn abandon(&mut self, group: GroupId, outcomes: &mut Outcomes) {
        self.round = None;
        let lost = |sent: &Attempt| (group, sent.id, Some(Err(RequestError::LOST)));
        outcomes.extend(self.sent.iter().map(lost));
    }

    /// Takes a request out of the round, because the receiver has applied it.
    pub(super) fn detach(&mut self, id: u64) -> Option<Queued> {
        // For the round, that is a success.
        self.settle(id, &Ok(Bytes::new()))
    }

    /// Returns the request if the outcome is final. An outcome that comes too late is ignored.
    pub(super) fn settle(&mut self, id: u64, outcome: &Outcome) -> Option<Queued> {
        if outcome.is_ok() && self.error.is_none() && self.sent.front()?.id == id {
            self.failures = 0;
            return self.sent.pop_front().map(|attempt| attempt.request);
        }
        let index = self.sent.binary_search_by_key(&id, |attempt| attempt.id).ok()?;
        let attempt = self.sent.remove(index)?;
        let caller = attempt.request.reply_to.connection();
        let is_own_write = |later: &Attempt| {
            matches!(later.request.op, Op::Write(_))
                && later.request.reply_to.connection() == caller
        };
        self.error = Some(match (outcome, &attempt.request.op) {
            // Mail is sent again by its owner. Retrying it here would hold up the reads behind it.
            (Err(error), _)
                if error.busy_cause() == Some(BusyCause::DiskFull)
                    && attempt.request.reply_to.is_mail() =>
            {
                return Some(attempt.request);
            }
            (Err(error), _) if error.is_retryable() => *error,
            // A repeated read must not see a later write of its caller.
            (Err(RequestError::Uncertain { .. }), Op::Read(_))
                if !attempt.is_overtaken && !self.sent.range(index..).any(is_own_write) =>
            {
                RequestError::NoLeader
            }
            (Err(RequestError::Uncertain { .. }), Op::Write(_)) => {
                for earlier in self.sent.range_mut(..index) {
                    earlier.is_overtaken |= earlier.request.reply_to.connection() == caller;
                }
                return Some(attempt.request);
            }
            _ => {
                if outcome.is_ok() {
                    self.failures = 0;
                    self.error = self.error.filter(|_| !self.refused.is_empty());
                }
                return Some(attempt.request);
            }
        });
        self.refused.push(attempt);
        None
    }

    /// Queues the refused requests again. The first retries are immediate: most follow a redirect.
    pub(super) fn end_round(&mut self, now: Tick) {
        self.refused.sort_unstable_by_key(|attempt| attempt.id);
        for attempt in self.refused.drain(..).rev() {
            self.waiting.push_front(attempt.request);
        }
        self.round = None;
        let is_busy = matches!(self.error, Some(RequestError::Busy { .. }));
        let pause = (self.failures / 2).clamp(is_busy.into(), BACKOFF_TICKS_MAX);
        self.resume_at = Tick(now.0 + pause);
        self.failures += 1;
    }
}
