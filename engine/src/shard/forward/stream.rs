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

impl Queued {
    /// Whether this is a write that `earlier` must not see. Callers without a connection cannot be
    /// told apart.
    fn is_own_write_for(&self, earlier: &Self) -> bool {
        matches!(self.op, Op::Write(_))
            && !self.reply_to.is_mail()
            && self.reply_to.connection() == earlier.reply_to.connection()
    }
}

#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) id: u64,
    pub(super) lost_at: Tick,
    pub(super) extensions: u8,
    pub(super) request: Queued,
    /// A later write of its caller may have been applied.
    pub(super) is_overtaken: bool,
}

impl Attempt {
    /// Whether this is a read whose repetition cannot see a later write of its caller. `later` are
    /// the requests in flight behind it.
    fn is_repeatable<'a>(&self, mut later: impl Iterator<Item = &'a Self>) -> bool {
        matches!(self.request.op, Op::Read(_))
            && !self.is_overtaken
            && !later.any(|it| it.request.is_own_write_for(&self.request))
    }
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
    /// Reads to repeat when the link may have room. Their callers have sent no later write.
    pub(super) postponed: VecDeque<Queued>,
    /// When to repeat some of them, and how many. The number doubles until one is postponed again.
    repetition: (Tick, usize),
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
        self.sent.is_empty()
            && self.refused.is_empty()
            && self.waiting.is_empty()
            && self.postponed.is_empty()
    }

    /// Makes an empty stream like a new one, except for its memory and timer.
    pub(super) fn reset(&mut self) {
        (self.round, self.error, self.failures, self.resume_at) = (None, None, 0, Tick(0));
    }

    /// Lets the next round start at once. Returns whether requests wait for that.
    pub(super) fn end_pause(&mut self) -> bool {
        let is_paused = self.sent.is_empty() && !self.waiting.is_empty();
        if is_paused {
            (self.failures, self.resume_at) = (0, Tick(0));
        }
        is_paused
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
        let is_write = matches!(attempt.request.op, Op::Write(_));
        if is_write && matches!(outcome, Ok(_) | Err(RequestError::Uncertain { .. })) {
            for earlier in self.sent.range_mut(..index) {
                earlier.is_overtaken |= attempt.request.is_own_write_for(&earlier.request);
            }
        }
        self.error = Some(match (outcome, &attempt.request.op) {
            // Mail is sent again by its owner. Retrying it here would hold up the reads behind it.
            (Err(error), _)
                if error.busy_cause() == Some(BusyCause::DiskFull)
                    && attempt.request.reply_to.is_mail() =>
            {
                return Some(attempt.request);
            }
            (Err(error), _) if error.is_retryable() => *error,
            (Err(RequestError::Uncertain { .. }), _)
                if attempt.is_repeatable(self.sent.range(index..)) =>
            {
                RequestError::NoLeader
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

    /// Sets a read aside without ending the round. Returns false if a repetition could see a later
    /// write of its caller; the read must then count as lost.
    pub(super) fn postpone(&mut self, id: u64, now: Tick) -> bool {
        let Ok(index) = self.sent.binary_search_by_key(&id, |attempt| attempt.id) else {
            return false;
        };
        if !self.sent[index].is_repeatable(self.sent.range(index + 1..)) {
            return false;
        }
        let due = self.next_repetition().unwrap_or(Tick(now.0 + BACKOFF_TICKS_MAX));
        self.repetition = (due, 1);
        self.postponed.extend(self.sent.remove(index).map(|attempt| attempt.request));
        true
    }

    pub(super) fn next_repetition(&self) -> Option<Tick> {
        self.postponed.front().map(|_| self.repetition.0)
    }

    /// Queues the next postponed reads again, and returns those that have waited too long.
    pub(super) fn repeat_postponed(&mut self, now: Tick) -> VecDeque<Queued> {
        let expired;
        (expired, self.postponed) = self.postponed.drain(..).partition(|it| it.retry_until <= now);
        let count = self.repetition.1.min(self.postponed.len());
        self.postponed.drain(..count).rev().for_each(|read| self.waiting.push_front(read));
        self.repetition = (Tick(now.0 + BACKOFF_TICKS_MAX), 2 * count);
        expired
    }

    /// Takes a postponed read that must end before `next` is sent.
    #[inline]
    pub(super) fn take_postponed_before(&mut self, next: &Queued) -> Option<Queued> {
        let place = self.postponed.iter().position(|read| next.is_own_write_for(read))?;
        self.postponed.remove(place)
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
