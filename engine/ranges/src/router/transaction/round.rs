//! Chooses the calls of a transaction's next round, and records their replies.

use bytes::Bytes;

use super::{Commit, Ending, Transaction};
use crate::error::Failure;
use crate::router::call::{IfDown, RangeDown};
use crate::router::claims::State;
use crate::router::heartbeats::Heartbeat;
use crate::router::link::Route;
use crate::router::receipt::Stored;
use crate::wire::reply::Decision;
use crate::wire::{self, Conflict, Fault, Part, Run, StepError, Typed, Verdict};

/// The result of a round.
pub(super) enum Event {
    Progress,
    /// The lowest key that was taken.
    Conflict {
        key: Bytes,
        conflict: Conflict,
        is_commit: bool,
    },
    /// One of the attempt's ranges is down.
    RangeDown,
    /// The attempt cannot commit.
    Aborted {
        horizon_ms: u64,
    },
    Rejected(StepError),
    /// The caller's ID is bound to another commit key.
    CommitsAt(Bytes),
    Ended(Ending),
    Recorded(Verdict),
}

impl Event {
    /// Of the events of one round, the first with the highest rank counts.
    fn rank(&self) -> u8 {
        match self {
            Self::Progress => 0,
            Self::Conflict { .. } => 1,
            Self::RangeDown | Self::Aborted { .. } => 2,
            Self::Rejected(_) => 3,
            Self::CommitsAt(_) => 4,
            Self::Ended(_) => 5,
            Self::Recorded(_) => 6,
        }
    }
}

/// One call of a round.
struct Call {
    /// The indexes of its claims.
    claims: Vec<usize>,
    is_commit: bool,
}

type Answer = Result<Result<Decision, RangeDown>, Failure>;

impl Transaction<'_> {
    pub(super) async fn run_round(&mut self) -> Result<Event, Failure> {
        let (calls, requests): (Vec<_>, Vec<_>) = self.plan_round().into_iter().unzip();
        if calls.is_empty() {
            let replies = self.claims.replies().into_iter().flatten().collect();
            return Ok(Event::Ended(Ending::Locked(replies)));
        }
        // If a range is down, an attempt with locks in others releases them and starts again.
        let if_down =
            if self.holds_locks() || calls.len() > 1 { IfDown::GiveUp } else { IfDown::Wait };
        let is_down = |key: &Bytes| self.link.shared().table.is_down(key);
        if self.holds_locks() && requests.iter().filter_map(Typed::key).any(is_down) {
            return Ok(Event::RangeDown);
        }
        // With one call for its locks and one for its commit, a heartbeat would not arrive earlier.
        if calls.len() > 1 || self.is_only_locking || self.holds_locks() && !calls[0].is_commit {
            self.start_heartbeats();
        }
        self.heartbeat.iter().for_each(|heartbeat| heartbeat.set_calling(true));
        let call = |request| {
            let (link, route) = (self.link.clone(), Route { class: self.class, is_logged: true });
            async move { link.try_call(route, request, if_down).await }
        };
        let answers = self.link.join(requests.into_iter().map(call).collect()).await;
        self.heartbeat.iter().for_each(|heartbeat| heartbeat.set_calling(false));
        let (mut event, mut failure) = (Event::Progress, None);
        for (call, answer) in calls.iter().zip(answers) {
            match self.record(call, answer) {
                Ok(next) if next.rank() > event.rank() => event = next,
                Ok(_) => {}
                Err(next) => {
                    failure = Some(failure.filter(|it| *it == Failure::Expired).unwrap_or(next))
                }
            }
        }
        if !matches!(event, Event::Conflict { .. }) {
            self.waiter = None;
            self.heartbeat.iter().for_each(|heartbeat| heartbeat.set_awaited(None));
        }
        match (event, failure) {
            (event @ Event::Recorded(_), _) | (event, None) => Ok(event),
            (_, Some(failure)) => Err(failure),
        }
    }

    fn start_heartbeats(&mut self) {
        let start = || Heartbeat::start(self.link, self.attempt, self.commit_key.clone());
        self.heartbeat.get_or_insert_with(start);
    }

    /// Returns no call if the transaction has locked all that it was to lock.
    fn plan_round(&mut self) -> Vec<(Call, Typed<Decision>)> {
        let link = self.link;
        let (claims, table) = (&mut self.claims, &link.shared().table);
        claims.cut_at_ranges(table);
        let commit_range = table.owner(&self.commit_key);
        let is_at_commit = |index: &usize| table.owner(claims[*index].key()) == commit_range;
        let is_in_order = claims.len().checked_sub(1).is_some_and(|last| is_at_commit(&last));
        let defers = !self.is_only_locking && (self.deferrals > 0 || is_in_order);
        let open = (0..claims.len()).filter(|index| claims[*index].state != State::Locked);
        let (deferred, others): (Vec<_>, Vec<_>) = open.partition(|it| defers && is_at_commit(it));
        let mut groups = claims.by_range(&others, table);
        if self.waiter.is_some() || self.parallel_rounds == 0 {
            groups.truncate(1);
        }
        let calls = groups.into_iter().map(|claims| Call { claims, is_commit: false });
        let mut round = Vec::from_iter(calls.map(|call| self.with_request(call)));
        let binding = self.receipt.as_ref().and_then(|receipt| receipt.binding(&self.commit_key));
        round.extend(binding.map(|it| (Call { claims: Vec::new(), is_commit: false }, it)));
        if round.is_empty() && !self.is_only_locking {
            round.push(self.with_request(Call { claims: deferred, is_commit: true }));
        }
        round
    }

    fn with_request(&self, call: Call) -> (Call, Typed<Decision>) {
        let (attempt, commit_key) = (self.attempt, self.commit_key.clone());
        let entries = call.claims.iter().map(|index| &self.claims[*index]);
        let receipt = self.receipt.as_ref().filter(|_| call.is_commit);
        let fingerprint = receipt.and_then(|receipt| receipt.fingerprint);
        let request: Typed<_> = if self.has_one_key {
            let steps = entries.flat_map(|entry| entry.claim.steps()).collect();
            let receipt = receipt.map(|receipt| (receipt.id, Vec::new()));
            Run { receipt, ..Run::alone(attempt, steps) }.into()
        } else {
            let receipt = receipt.map(|receipt| match &receipt.stored {
                Stored::Replies => (receipt.id, Some(Ok(self.claims.replies()))),
                Stored::Fixed(draft) => (receipt.id, draft.clone()),
            });
            let (holds_locks, is_recorded) = (self.holds_locks(), self.needs_record());
            let commit =
                call.is_commit.then_some(wire::Commit { holds_locks, is_recorded, receipt });
            let claims = entries.map(|entry| entry.to_claim()).collect();
            Part { attempt, commit_key, claims, commit }.into()
        };
        (call, request.with_fingerprint(fingerprint))
    }

    fn record(&mut self, call: &Call, answer: Answer) -> Result<Event, Failure> {
        let decision = match answer {
            Ok(Ok(decision)) => decision,
            Ok(Err(RangeDown)) => return Ok(Event::RangeDown),
            Err(failure) => return self.record_failure(call, failure),
        };
        if !matches!(decision, Decision::Straddles) {
            // The range has cancelled the reservations of these claims.
            self.reserved.retain(|key| call.claims.iter().all(|it| self.claims[*it].key() != key));
        }
        Ok(match decision {
            Decision::Straddles => Event::Progress,
            Decision::Finished(Ok(replies)) => {
                self.note_commit(Commit::Yes);
                Event::Ended(Ending::Committed(
                    wire::fill(Ok(self.claims.replies()), &replies).unwrap_or_default(),
                ))
            }
            Decision::Finished(Err(error)) => Event::Rejected(error),
            Decision::Claimed { count, replies, conflict } => {
                self.record_locks(call, count, replies, conflict)
            }
            Decision::Locked(conflict) => self.record_locks(
                call,
                0,
                Vec::new(),
                conflict.map(|it| (self.commit_key.clone(), it)),
            ),
            Decision::Stale(key) => Event::Ended(Ending::Stale(key)),
            Decision::Aborted { horizon_ms } => Event::Aborted { horizon_ms },
            Decision::CommitsAt(key) => {
                self.receipt.iter_mut().for_each(|receipt| receipt.is_bound = true);
                if key == self.commit_key { Event::Progress } else { Event::CommitsAt(key) }
            }
            Decision::Recorded(verdict) => Event::Recorded(verdict?),
        })
    }

    /// The first `count` claims of the call are locked.
    fn record_locks(
        &mut self,
        call: &Call,
        count: usize,
        replies: Vec<Bytes>,
        conflict: Option<(Bytes, Conflict)>,
    ) -> Event {
        let mut replies = replies.into_iter();
        for index in call.claims.iter().take(count) {
            let entry = &mut self.claims[*index];
            entry.replies = replies.by_ref().take(entry.claim.actions.len()).collect();
            entry.state = State::Locked;
        }
        let Some((key, conflict)) = conflict else { return Event::Progress };
        self.reserved.push(key.clone());
        if self.holds_locks() {
            self.start_heartbeats();
        }
        Event::Conflict { key, conflict, is_commit: call.is_commit }
    }

    fn record_failure(&mut self, call: &Call, failure: Failure) -> Result<Event, Failure> {
        if let Failure::TooLarge(cause) = failure {
            let mut actions = call.claims.iter().flat_map(|it| &self.claims[*it].claim.actions);
            let position = actions.next().map_or(0, |action| action.position);
            return Ok(Event::Rejected(StepError { position, fault: Fault::TooLarge(cause) }));
        }
        if failure.may_have_been_applied() {
            // The commit of a single claim locks nothing.
            if !call.is_commit || call.claims.len() > 1 {
                call.claims.iter().for_each(|index| self.claims[*index].state = State::Unknown);
            }
            if call.is_commit {
                self.note_commit(Commit::Unknown);
            }
        }
        Err(failure)
    }

    /// The commit of a mere read has no effect.
    fn note_commit(&mut self, commit: Commit) {
        if self.has_effects() {
            self.commit = commit;
        }
    }
}
