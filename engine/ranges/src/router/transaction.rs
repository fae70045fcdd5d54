//! Runs the commands or queries of one request atomically.
//! `docs/internals/protocols/RANGES.md` has an example.
//!
//! The keys are locked in ascending order, one range at a time. The range of the last keys commits
//! without locking them, so a request within one range takes one log entry.

use bytes::Bytes;

use super::link::{LOCKED, Link, Route, is_outage};
use super::{Completion, Output};
use crate::bounds::{KeyRange, is_before};
use crate::counters::Count;
use crate::error::{Error, Failure};
use crate::limits::CLOCK_SKEW_MS_MAX;
use crate::plant::Plant;
use crate::request_id::RequestId;
use crate::wire::{
    Attempt, CallerId, Class, Conflict, Fault, Holder, Request, Response, Run, Step, StepError,
    StepKind, Verdict,
};

/// A waiter aborts a holder after this long. Each abort doubles the time of the next attempt.
const LOCK_TIMEOUT_MS: u64 = 1000;
const DOUBLINGS_MAX: u32 = 4;
/// The waiter with the reservation asks this often without a pause.
const PROMPT_POLLS: u64 = 8;
const PAUSE_MS_MAX: u64 = 16;
/// Each poll logs the request again, so a large one waits longer.
const POLL_BYTES_PER_MS: usize = 16 << 10;

/// The job of a request on one or more keys. A lazy job has already used its `attempt`.
pub(super) async fn run(
    link: Link,
    steps: Vec<Step>,
    id: Option<RequestId>,
    class: Class,
    attempt: Option<Attempt>,
) {
    if steps.iter().any(Step::is_command)
        && let Err(failure) = link.await_format().await
    {
        return link.complete(Completion::new(Err(failure.into())));
    }
    let mut transaction = Transaction::new(&link, steps, id, class);
    transaction.attempt = attempt.unwrap_or(transaction.attempt);
    let result = transaction.run().await.map(|replies| transaction.in_callers_order(replies));
    link.complete(Completion::new(result.map(Output::Replies)));
    transaction.drop_payloads();
    // After a failure, the next waiter for each key releases its lock.
    let _ = transaction.clean_up().await;
}

/// The state of an attempt at the owner of its last key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Commit {
    /// It cannot commit without another call.
    No,
    Unknown,
    Yes,
}

/// The wait for the key of the next step.
struct Blocked {
    key: Bytes,
    polls: u64,
    /// The last holder of the key, and when it was first seen.
    holder: Option<(Attempt, u64)>,
}

pub(super) struct Transaction<'a> {
    link: &'a Link,
    /// In ascending order of key.
    steps: Vec<Step>,
    id: Option<CallerId>,
    route: Route,
    attempt: Attempt,
    commit: Commit,
    /// The replies of the first steps, whose keys are locked.
    replies: Vec<Bytes>,
    /// The number of steps whose keys may be locked or reserved.
    touched: usize,
    blocked: Option<Blocked>,
}

impl<'a> Transaction<'a> {
    pub(super) fn new(
        link: &'a Link,
        mut steps: Vec<Step>,
        id: Option<RequestId>,
        class: Class,
    ) -> Self {
        let id = id.map(|id| CallerId::new(id, &steps));
        steps.sort_by(|a, b| a.key.cmp(&b.key));
        let attempt = link.shared().new_attempt();
        Self {
            link,
            steps,
            id,
            route: Route { class, is_logged: true },
            attempt,
            commit: Commit::No,
            replies: Vec::new(),
            touched: 0,
            blocked: None,
        }
    }

    /// Returns the replies in the order of the keys. [`Transaction::clean_up`] must follow.
    pub(super) async fn run(&mut self) -> Result<Vec<Bytes>, Error<Bytes>> {
        let result = self.decide().await;
        self.stop_waiting();
        match result {
            Ok(verdict) => verdict.map_err(Error::from),
            Err(Failure::Uncertain) if self.commit != Commit::Unknown => {
                Err(Failure::Unavailable("a range did not reply".to_owned()).into())
            }
            Err(failure) => Err(failure.into()),
        }
    }

    async fn decide(&mut self) -> Result<Verdict, Failure> {
        let Some(first) = self.steps.first() else { return Ok(Ok(Vec::new())) };
        self.id.map_or(Ok(()), |id| check_time(self.link, id.request))?;
        if first.kind == StepKind::Query {
            let run = self.next_run();
            if run.last_key.is_none() {
                let route = Route { is_logged: false, ..self.route };
                if let Response::Finished(verdict) =
                    self.link.call(route, Request::Run(run)).await?
                {
                    return Ok(verdict);
                }
            }
        }
        loop {
            self.await_later_ranges().await?;
            match self.send_next_steps().await? {
                Response::Finished(Ok(replies)) => {
                    self.note_commit(Commit::Yes);
                    return Ok(Ok(self.replies.iter().cloned().chain(replies).collect()));
                }
                Response::Finished(Err(error)) => return self.reject(error).await,
                Response::Locked { replies, conflict } => {
                    if !replies.is_empty() {
                        self.stop_waiting();
                    }
                    self.replies.extend(replies);
                    self.touched = self.replies.len() + usize::from(conflict.is_some());
                    if let Some(conflict) = conflict {
                        // Boxed, to keep the futures of uncontended requests small.
                        Box::pin(self.wait(conflict)).await?;
                    }
                }
                Response::Aborted { horizon_ms } => self.restart(horizon_ms).await?,
                response => return recorded(response),
            }
        }
    }

    /// Queries have no commit record, and release their locks as after an abort.
    fn note_commit(&mut self, commit: Commit) {
        if self.steps.iter().any(Step::is_command) {
            self.commit = commit;
        }
    }

    /// Before the first lock, waits for the ranges that are known to be down. Their outage would
    /// otherwise spread to the locked keys.
    async fn await_later_ranges(&self) -> Result<(), Failure> {
        if !self.replies.is_empty() || self.blocked.is_some() {
            return Ok(());
        }
        for Step { key, .. } in &self.steps[1..] {
            if self.link.shared().table.is_down(key) {
                let range = KeyRange::new(key.clone(), Some(key.clone()));
                let probe = Request::Scan { range, query: Bytes::new(), limit: 0 };
                self.link.call(Route { is_logged: false, ..Route::INTERNAL }, probe).await?;
            }
        }
        Ok(())
    }

    /// Frees the memory that the client no longer counts once it has the reply.
    fn drop_payloads(&mut self) {
        self.steps.iter_mut().for_each(|step| step.input = Bytes::new());
        self.replies.fill(Bytes::new());
    }

    fn last_key(&self) -> Bytes {
        self.steps.last().map(|step| step.key.clone()).unwrap_or_default()
    }

    /// Returns the steps in the range of the first key that is not locked yet.
    fn next_run(&self) -> Run {
        let (rest, shared) = (&self.steps[self.replies.len()..], self.link.shared());
        let end = shared.table.end_after(&rest[0].key);
        let (steps, later) = rest.split_at(rest.partition_point(|it| is_before(&it.key, end)));
        Run {
            attempt: self.attempt,
            steps: steps.to_vec(),
            last_key: later.last().map(|step| step.key.clone()),
            holds_locks: !self.replies.is_empty(),
            receipt: self.id.filter(|_| later.is_empty()).map(|id| (id, self.replies.clone())),
        }
    }

    async fn send_next_steps(&mut self) -> Result<Response, Failure> {
        let run = self.next_run();
        let (sent, may_commit) = (self.replies.len() + run.steps.len(), run.last_key.is_none());
        let (holds_locks, position) = (run.holds_locks, run.steps[0].position);
        let gives_up = |error: &_| holds_locks && is_outage(error);
        let is_futile = holds_locks && self.link.shared().table.is_down(&run.steps[0].key);
        let result = match is_futile {
            true => Ok(None),
            false => self.link.call_until(self.route, Request::Run(run), gives_up).await,
        };
        match result {
            Ok(response) => {
                self.touched = self.replies.len();
                // If the range is down, the attempt releases its locks and starts again.
                Ok(response.unwrap_or(Response::Aborted { horizon_ms: 0 }))
            }
            Err(Failure::TooLarge(cause)) => {
                Ok(Response::Finished(Err(StepError { position, fault: Fault::TooLarge(cause) })))
            }
            Err(failure) if failure.may_have_been_applied() => {
                // A single step locks nothing.
                if self.steps.len() > 1 {
                    self.touched = sent;
                }
                if may_commit {
                    self.note_commit(Commit::Unknown);
                }
                Err(failure)
            }
            Err(failure) => Err(failure),
        }
    }

    /// A repeated request may fail because its first run has succeeded, so its receipt decides.
    async fn reject(&self, error: StepError) -> Result<Verdict, Failure> {
        let Some(id) = self.id else { return Ok(Err(error)) };
        let request = Request::Reject { key: self.last_key(), id, error };
        recorded(self.link.call(Route::INTERNAL, request).await?)
    }

    async fn restart(&mut self, horizon_ms: u64) -> Result<(), Failure> {
        self.stop_waiting();
        self.clean_up().await?;
        self.replies.clear();
        self.attempt.aborts += 1;
        if self.attempt.started_ms < horizon_ms {
            self.attempt.started_ms = horizon_ms.max(self.link.shared().unix_ms);
        }
        Ok(())
    }

    /// Returns when it is time to ask for the next key again.
    async fn wait(&mut self, conflict: Conflict) -> Result<(), Failure> {
        self.link.shared().counters.add(Count::LockWaits);
        let rest = &self.steps[self.replies.len()..];
        let (key, must_lock) = (rest[0].key.clone(), rest[0].key != self.last_key());
        let blocked = self.blocked.get_or_insert(Blocked { key, polls: 0, holder: None });
        if must_lock && self.link.await_turn(&blocked.key, self.attempt).await? {
            blocked.polls = 0;
            return Ok(());
        }
        if let Some(holder) = conflict.holder.filter(|it| blocked.is_overdue(it, self.link)) {
            return release_overdue(self.link, blocked.key.clone(), holder).await;
        }
        blocked.polls += 1;
        let prompt_polls = if conflict.is_next { PROMPT_POLLS } else { 1 };
        let pause_ms = blocked.polls.saturating_sub(prompt_polls).min(PAUSE_MS_MAX);
        let bytes: usize = rest.iter().map(|step| step.key.len() + step.input.len()).sum();
        self.link.sleep(pause_ms + (bytes / POLL_BYTES_PER_MS) as u64, LOCKED).await
    }

    fn stop_waiting(&mut self) {
        if let Some(blocked) = self.blocked.take() {
            self.link.leave_line(&blocked.key, self.attempt);
        }
    }

    /// Releases the locks and the reservation of the attempt, and then deletes its commit record.
    pub(super) async fn clean_up(&mut self) -> Result<(), Failure> {
        if self.touched == 0 {
            return Ok(());
        }
        let (link, attempt, key) = (self.link, self.attempt, self.last_key());
        let has_committed = match self.commit {
            Commit::Unknown if !self.replies.is_empty() => resolution(
                link.call(Route::INTERNAL, Request::Resolve { key: key.clone(), attempt }).await?,
            )?,
            commit => commit == Commit::Yes,
        };
        let mut keys = Vec::from_iter(self.steps[..self.touched].iter().map(|it| it.key.clone()));
        keys.dedup();
        unlock(link, &keys, attempt, has_committed).await?;
        self.touched = 0;
        if has_committed {
            link.call(Route::INTERNAL, Request::Forget { key, attempt }).await?;
        }
        Ok(())
    }

    fn in_callers_order(&self, replies: Vec<Bytes>) -> Vec<Bytes> {
        if self.steps.is_sorted_by_key(|step| step.position) {
            return replies;
        }
        let mut replies = Vec::from_iter(self.steps.iter().map(|it| it.position).zip(replies));
        replies.sort_unstable();
        replies.into_iter().map(|(_, reply)| reply).collect()
    }
}

impl Blocked {
    /// Notes the current holder. Returns whether its lock has timed out, by either clock.
    fn is_overdue(&mut self, holder: &Holder, link: &Link) -> bool {
        let shared = link.shared();
        let known = self.holder.filter(|(attempt, _)| *attempt == holder.attempt);
        let (_, seen_ms) = *self.holder.insert(known.unwrap_or((holder.attempt, shared.now_ms)));
        let age_ms = shared.unix_ms.saturating_sub(holder.locked_ms).max(shared.now_ms - seen_ms);
        age_ms > LOCK_TIMEOUT_MS << holder.attempt.aborts.min(DOUBLINGS_MAX)
    }
}

/// Aborts a holder unless it has committed, and ends its locks in the range of `key`.
pub(super) async fn release_overdue(
    link: &Link,
    key: Bytes,
    holder: Holder,
) -> Result<(), Failure> {
    let Holder { attempt, last_key, .. } = holder;
    let mut has_committed = false;
    if !Plant::StaleLockDropped.is_enabled() {
        let resolve = Request::Resolve { key: last_key, attempt };
        match link.call_until(Route::INTERNAL, resolve, is_outage).await? {
            Some(response) => has_committed = resolution(response)?,
            // The holder may have met this outage too, and released the lock.
            None => return link.sleep(PAUSE_MS_MAX, LOCKED).await,
        }
    }
    link.shared().counters.add(Count::ResolvedLocks);
    link.call(Route::INTERNAL, Request::UnlockAll { key, attempt, has_committed }).await.map(drop)
}

/// Returns whether a resolved attempt has committed. If not, it never will.
fn resolution(response: Response) -> Result<bool, Failure> {
    match response {
        Response::Resolved { has_committed } => Ok(has_committed),
        _ => Err(Failure::unexpected_reply()),
    }
}

async fn unlock(
    link: &Link,
    mut rest: &[Bytes],
    attempt: Attempt,
    has_committed: bool,
) -> Result<(), Failure> {
    while let Some(first) = rest.first() {
        let end = link.shared().table.end_after(first).cloned();
        let keys = rest[..rest.partition_point(|key| is_before(key, end.as_ref()))].to_vec();
        match link.call(Route::INTERNAL, Request::Unlock { keys, attempt, has_committed }).await? {
            Response::Cleaned(count) => rest = &rest[count..],
            _ => return Err(Failure::unexpected_reply()),
        }
    }
    Ok(())
}

/// A range would accept an old ID until its first receipt expires, so tests would miss the mistake.
fn check_time(link: &Link, id: RequestId) -> Result<(), Failure> {
    let shared = link.shared();
    if id.unix_ms() > shared.unix_ms + CLOCK_SKEW_MS_MAX {
        let cause = "its time is over a minute ahead of the nodes' clocks";
        return Err(Failure::InvalidId(cause.to_owned()));
    }
    let age_ms = shared.unix_ms.saturating_sub(id.unix_ms() + CLOCK_SKEW_MS_MAX);
    if age_ms > shared.expiry_age_ms() { Err(Failure::Expired) } else { Ok(()) }
}

/// Returns the outcome of a caller's ID.
fn recorded(response: Response) -> Result<Verdict, Failure> {
    match response {
        Response::Recorded(verdict) => Ok(verdict),
        Response::Expired => Err(Failure::Expired),
        Response::IdReused => Err(Failure::InvalidId("it was first used with other keys".into())),
        _ => Err(Failure::unexpected_reply()),
    }
}

impl From<StepError> for Error<Bytes> {
    fn from(StepError { position, fault }: StepError) -> Self {
        // A receipt keeps no text.
        let or = |text: String, general: &str| if text.is_empty() { general.into() } else { text };
        Self::Failed(match fault {
            Fault::Rejected(error) => return Self::Rejected { position, error },
            Fault::Malformed(text) => Failure::Malformed(or(text, "a value does not fit its type")),
            Fault::Panicked(text) => Failure::Panicked(or(text, "see the nodes' log output")),
            Fault::TooLarge(text) => Failure::TooLarge(or(text, "a row or reply is too large")),
        })
    }
}
