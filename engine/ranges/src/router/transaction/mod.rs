//! Runs the claims of one request atomically. `docs/internals/protocols/RANGES.md` has an example.
//!
//! One *round* locks the claims in all ranges at once. The range of the *commit key* is left out:
//! the next round commits there without locks. So a request within one range takes one log entry.
//!
//! # Invariants
//! - An attempt waits without limit only for a key above all that it holds, so a deadlock ends.
//! - It commits only after every other claim is locked, and its caller's ID is bound.
//! - Its commit record is deleted only after all its locks.

mod release;
mod round;

use bytes::Bytes;

use self::round::Event;
use super::claims::{Claims, LockSet, State};
use super::heartbeats::Heartbeat;
use super::link::{CLOCK_STEP_MS, Link, Route};
use super::receipt::{Receipt, Stored, is_verdict};
use super::waiting::Waiter;
use super::{Completion, Output, read};
use crate::bounds::KeyRange;
use crate::counters::Count;
use crate::error::{Error, Failure};
use crate::plant::Plant;
use crate::request_id::RequestId;
use crate::wire::reply::OrLocked;
use crate::wire::{Attempt, Class, Conflict, Fault, Mode, Step, StepError, request};

/// After this many rounds with a conflict, an attempt locks one range after another.
const PARALLEL_ROUNDS_MAX: u8 = 3;
/// After it has waited out of order this often in vain, it locks the keys of its commit too.
const DEFERRALS_MAX: u8 = 3;

/// The job of a request on one or more keys. A lazy job has `begun` its attempt at a monotonic
/// time.
pub(super) async fn run(
    link: Link,
    steps: Vec<Step>,
    id: Option<RequestId>,
    class: Class,
    begun: Option<(Attempt, u64)>,
) {
    if steps.is_empty() {
        return link.complete(Completion::new(Ok(Output::Replies(Vec::new()))));
    }
    let mut transaction = Transaction::of_steps(&link, steps, id, class);
    if let Some(begun) = begun {
        (transaction.attempt, transaction.began_ms) = begun;
    }
    let result = transaction.replies().await.map(|replies| transaction.in_callers_order(replies));
    link.complete(Completion::new(result.map(Output::Replies)));
    // After a failure, the next waiter for each key releases its lock.
    let _ = transaction.clean_up().await;
}

/// The result of a transaction that has not failed.
pub(super) enum Ending {
    /// With the replies in the order of the keys.
    Committed(Vec<Bytes>),
    /// An earlier request with the same ID had these replies.
    Recorded(Vec<Bytes>),
    /// A check of the claim with this key has failed.
    Stale(Bytes),
    /// It was only to lock its claims, whose queries have these replies.
    Locked(Vec<Bytes>),
}

/// The state of the record that makes an attempt's locks apply their changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Commit {
    /// It cannot commit without another call.
    No,
    Unknown,
    Yes,
}

/// The locks under which a closure runs.
#[derive(Debug)]
pub(super) struct Held {
    attempt: Attempt,
    locks: LockSet,
    /// The keys of the locks, as disjoint spans in ascending order.
    keys: Vec<KeyRange>,
}

impl Held {
    pub(super) fn attempt(&self) -> Attempt {
        self.attempt
    }
}

pub(super) struct Transaction<'a> {
    link: &'a Link,
    claims: Claims,
    class: Class,
    receipt: Option<Receipt>,
    /// It has one key, which is its commit key. Its requests are [`Run`](crate::wire::Run)s.
    has_one_key: bool,
    is_only_locking: bool,
    /// An error of the service becomes the verdict of the caller's ID.
    records_rejection: bool,
    /// An earlier request has given that ID its verdict.
    was_decided: bool,
    /// The error of a command, which is returned once the checks have held.
    rejection: Option<StepError>,
    /// The monotonic time from which its age counts, and the lowest start of an attempt.
    began_ms: u64,
    horizon_ms: u64,
    parallel_rounds: u8,
    deferrals: u8,

    attempt: Attempt,
    commit_key: Bytes,
    commit: Commit,
    /// The keys that may be reserved for the attempt.
    reserved: Vec<Bytes>,
    /// The locks that the attempt had before these claims.
    held: LockSet,
    waiter: Option<Waiter>,
    heartbeat: Option<Heartbeat>,
}

impl<'a> Transaction<'a> {
    /// There must be a step.
    pub(super) fn of_steps(
        link: &'a Link,
        steps: Vec<Step>,
        id: Option<RequestId>,
        class: Class,
    ) -> Self {
        let receipt = id.map(|id| Receipt::of_steps(id, &steps));
        let claims = Claims::of_steps(steps);
        let has_one_key = claims.len() == 1;
        let last = claims.last().filter(|_| has_one_key).map(|entry| entry.key().clone());
        Self { has_one_key, ..Self::of_closure(link, claims, receipt, class, last) }
    }

    /// Without a `commit_key`, it chooses one.
    pub(super) fn of_closure(
        link: &'a Link,
        claims: Claims,
        receipt: Option<Receipt>,
        class: Class,
        commit_key: Option<Bytes>,
    ) -> Self {
        let shared = &mut *link.shared();
        let commit_key = commit_key.or_else(|| shared.contention.choose(&claims, &shared.table));
        let commit_key = commit_key.or_else(|| Some(receipt.as_ref()?.key.clone()));
        Self {
            link,
            claims,
            class,
            receipt,
            has_one_key: false,
            is_only_locking: false,
            records_rejection: true,
            was_decided: false,
            rejection: None,
            began_ms: shared.now_ms,
            horizon_ms: 0,
            parallel_rounds: PARALLEL_ROUNDS_MAX,
            deferrals: DEFERRALS_MAX,
            attempt: shared.new_attempt(),
            commit_key: commit_key.unwrap_or_default(),
            commit: Commit::No,
            reserved: Vec::new(),
            held: LockSet::default(),
            waiter: None,
            heartbeat: None,
        }
    }

    /// Makes it lock all its claims, and end with [`Ending::Locked`].
    pub(super) fn only_locking(self) -> Self {
        Self { is_only_locking: true, ..self }
    }

    /// Leaves its caller's ID without a verdict if the service rejects it.
    pub(super) fn without_recording_rejection(self) -> Self {
        Self { records_rejection: false, ..self }
    }

    /// Gives it the age of an earlier run of its closure, and the locks that were taken for it.
    pub(super) fn continue_from(&mut self, began_ms: u64, held: Option<Held>) {
        self.began_ms = began_ms;
        self.attempt.started_ms = self.start_by_current_clock();
        if let Some(Held { attempt, locks, keys }) = held {
            self.claims.mark_held(&keys);
            (self.attempt, self.held) = (attempt, locks);
        }
    }

    pub(super) fn was_decided(&self) -> bool {
        self.was_decided
    }

    pub(super) fn commit_key(&self) -> &Bytes {
        &self.commit_key
    }

    pub(super) fn held(&self) -> Held {
        Held { attempt: self.attempt, locks: self.locks_from(0), keys: self.claims.keys() }
    }

    /// Like [`Transaction::run`] for steps. Returns their replies in the order of the keys.
    pub(super) async fn replies(&mut self) -> Result<Vec<Bytes>, Error<Bytes>> {
        match self.run().await? {
            Ending::Committed(replies) | Ending::Recorded(replies) => Ok(replies),
            Ending::Stale(_) | Ending::Locked(_) => Err(Failure::unexpected_reply().into()),
        }
    }

    /// [`Transaction::clean_up`] must follow.
    pub(super) async fn run(&mut self) -> Result<Ending, Error<Bytes>> {
        let result = self.decide().await;
        self.waiter = None;
        match result {
            Err(Error::Failed(Failure::Uncertain)) if self.commit != Commit::Unknown => {
                Err(Failure::Unavailable("a range did not reply".to_owned()).into())
            }
            result => result,
        }
    }

    async fn decide(&mut self) -> Result<Ending, Error<Bytes>> {
        if let Some(receipt) = &self.receipt {
            receipt.check_time(self.link).await?;
        }
        if !self.has_effects()
            && !self.is_only_locking
            && self.held.is_empty()
            && let Some(ending) = self.read_without_log().await?
        {
            return Ok(ending);
        }
        loop {
            self.await_ranges().await?;
            // The rare steps are boxed, to keep the futures of uncontended requests small.
            match self.run_round().await? {
                Event::Progress => {}
                Event::Ended(Ending::Committed(replies)) => {
                    let rejection = self.rejection.take();
                    return rejection.map_or(Ok(Ending::Committed(replies)), |it| Err(it.into()));
                }
                Event::Ended(ending) => return Ok(ending),
                Event::Recorded(verdict) => {
                    self.was_decided = true;
                    return Ok(Ending::Recorded(verdict?));
                }
                Event::Rejected(error) if self.rejection.is_none() && self.claims.has_checks() => {
                    self.check_rejection(error);
                }
                Event::Rejected(error) => {
                    let is_final =
                        self.records_rejection || !matches!(error.fault, Fault::Rejected(_));
                    let receipt = self.receipt.as_ref().filter(|_| is_final);
                    let Some(receipt) = receipt else { return Err(error.into()) };
                    let verdict = Box::pin(receipt.reject(self.link, error)).await?;
                    return Ok(Ending::Recorded(verdict?));
                }
                Event::CommitsAt(key) => {
                    Box::pin(self.restart(0)).await?;
                    (self.commit_key, self.has_one_key) = (key, false);
                }
                Event::RangeDown => Box::pin(self.restart(0)).await?,
                Event::Aborted { horizon_ms } => Box::pin(self.restart(horizon_ms)).await?,
                Event::Conflict { key, conflict, is_commit } => {
                    Box::pin(self.wait(key, conflict, is_commit)).await?;
                }
            }
        }
    }

    /// Returns `None` if the claims need locks.
    async fn read_without_log(&mut self) -> Result<Option<Ending>, Error<Bytes>> {
        if !self.has_one_key {
            return Box::pin(read::at_one_instant(self.link, &mut self.claims, self.class)).await;
        }
        let steps = self.claims.iter().flat_map(|entry| entry.claim.steps()).collect();
        let route = Route { class: self.class, is_logged: false };
        match self.link.call(route, request::Queries { attempt: self.attempt, steps }).await? {
            OrLocked::Served(verdict) => Ok(Some(Ending::Committed(verdict?))),
            OrLocked::Locked(_) => Ok(None),
        }
    }

    /// A command that comes from stale reads may fail, so its error waits for their checks.
    fn check_rejection(&mut self, error: StepError) {
        self.claims.keep_only_checks(&error);
        if let Some(receipt) = &mut self.receipt {
            receipt.stored = Stored::Fixed(is_verdict(&error).then(|| Err(error.clone())));
        }
        (self.rejection, self.waiter) = (Some(error), None);
    }

    fn has_effects(&self) -> bool {
        self.claims.has_commands() || self.receipt.is_some()
    }

    fn holds_locks(&self) -> bool {
        self.claims.has_locks() || !self.held.is_empty()
    }

    /// Before the first lock, waits for the ranges that are known to be down. Their outage would
    /// otherwise spread to the locked keys.
    async fn await_ranges(&self) -> Result<(), Failure> {
        if self.has_one_key || self.holds_locks() || self.waiter.is_some() {
            return Ok(());
        }
        let others = [Some(&self.commit_key), self.receipt.as_ref().map(|receipt| &receipt.key)];
        for key in self.claims.iter().map(|entry| entry.key()).chain(others.into_iter().flatten()) {
            if self.link.shared().table.is_down(key) {
                Box::pin(self.link.call(Route::UNLOGGED, request::Ping(key.clone()))).await?;
            }
        }
        Ok(())
    }

    /// Returns when it is time for the next round. `key` is the lowest that was taken.
    async fn wait(
        &mut self,
        key: Bytes,
        conflict: Conflict,
        is_commit: bool,
    ) -> Result<(), Failure> {
        self.link.shared().counters.add(Count::LockWaits);
        if self.attempt.started_ms.abs_diff(self.start_by_current_clock()) > CLOCK_STEP_MS
            && !Plant::AgeKeepsClockError.is_enabled()
        {
            return self.restart(0).await;
        }
        if !self.held.is_empty() {
            // Those locks were taken in another order.
            return self.release(0).await;
        }
        let awaited = || conflict.holder.as_ref().map(|holder| holder.commit_key.clone());
        self.heartbeat.iter().for_each(|heartbeat| heartbeat.set_awaited(awaited()));
        let index = self.claims.isolate(&key);
        self.waiter.take_if(|waiter| *waiter.key() != key);
        let mut waiter =
            self.waiter.take().unwrap_or_else(|| Waiter::new(self.link, key, self.attempt));
        let has_higher_locks = !self.locks_from(index + 1).is_empty();
        if has_higher_locks && is_commit {
            return self.wait_out_of_order(waiter, index, conflict).await;
        }
        if has_higher_locks {
            self.parallel_rounds = self.parallel_rounds.saturating_sub(1);
            self.release(index + 1).await?;
        }
        // Commits and shared locks do not exclude each other for long, so they need no line.
        let joins_line = !is_commit && self.claims[index].claim.mode == Mode::Exclusive;
        let has_waited = joins_line && waiter.await_turn().await?;
        if !has_waited && !has_higher_locks {
            let actions = self.claims[index..].iter().flat_map(|entry| &entry.claim.actions);
            waiter.pause(conflict, actions.map(|action| action.input.len()).sum()).await?;
        }
        self.waiter = Some(waiter);
        Ok(())
    }

    /// Waits briefly for a key of the commit. The holder may need a higher key of this attempt.
    async fn wait_out_of_order(
        &mut self,
        mut waiter: Waiter,
        index: usize,
        Conflict { holder, .. }: Conflict,
    ) -> Result<(), Failure> {
        let is_needed = |key: &Bytes| {
            self.claims.iter().any(|entry| entry.state == State::Locked && entry.key() == key)
        };
        let is_deadlock = holder.as_ref().is_some_and(|holder| is_needed(&holder.commit_key));
        if !is_deadlock && waiter.pause_out_of_order(holder.as_ref()).await? {
            self.waiter = Some(waiter);
            return Ok(());
        }
        self.deferrals = self.deferrals.saturating_sub(1);
        self.release(index).await?;
        match holder.filter(|_| self.deferrals > 0) {
            Some(holder) => waiter.outlast(holder).await,
            None => Ok(()),
        }
    }

    /// Returns the time at which the request began, by the wall clock as it is now.
    fn start_by_current_clock(&self) -> u64 {
        let shared = self.link.shared();
        shared.unix_ms.saturating_sub(shared.now_ms - self.began_ms).max(self.horizon_ms)
    }

    async fn restart(&mut self, horizon_ms: u64) -> Result<(), Failure> {
        (self.waiter, self.heartbeat) = (None, None);
        self.release(0).await?;
        if self.attempt.started_ms < horizon_ms {
            (self.began_ms, self.horizon_ms) = (self.link.now_ms(), horizon_ms);
        }
        if !Plant::AgeKeepsClockError.is_enabled() || self.attempt.started_ms < horizon_ms {
            self.attempt.started_ms = self.start_by_current_clock();
        }
        self.attempt.aborts += 1;
        Ok(())
    }

    fn in_callers_order(&self, replies: Vec<Bytes>) -> Vec<Bytes> {
        let actions = self.claims.iter().flat_map(|entry| &entry.claim.actions);
        let positions = actions.map(|action| action.position);
        if positions.clone().is_sorted() {
            return replies;
        }
        let mut replies = Vec::from_iter(positions.zip(replies));
        replies.sort_unstable();
        replies.into_iter().map(|(_, reply)| reply).collect()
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
            Fault::TooLarge(text) => {
                Failure::TooLarge(or(text, "a key, name, value or reply is too large"))
            }
            Fault::Backlog(text) => Failure::Backlog(or(text, "too many messages are waiting")),
            Fault::TooNew(text) => Failure::TooNew(or(text, "a node lacks this command or query")),
            Fault::NoTime => Failure::unexpected_reply(),
        })
    }
}
