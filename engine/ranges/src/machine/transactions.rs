//! A range's part in transactions. A request on one key is a transaction that needs no lock.
//!
//! # Invariants
//! - An attempt commits or is aborted in one entry, at the owner of its commit key.
//! - A lock holds its key's changes, and ends only with that outcome, or by its router's abort.
//! - The rows of a key change only while no other attempt has a lock that covers it.
//! - A caller's ID has its verdict under one key. Its highest key has that, or names the other.

use std::io;

use bytes::Bytes;

use super::apply::Applier;
use super::execute::{Executed, Executor};
use super::receipts::{self, Receipt, ReceiptName};
use crate::bounds::KeyRange;
use crate::changes::Changes;
use crate::keys::{Space, first_path, parse_path, path};
use crate::plant::Plant;
use crate::rows::Written;
use crate::spans::Span;
use crate::storage::Change;
use crate::wire::request::{
    Bind, Challenge, Clear, Compared, Deliver, Discard, Fire, Forget, Heartbeat, Pause, Pin,
    Reject, Resolve, Rewrite, Settle, Take, Unlock, UnlockAll, UnlockSpans,
};
use crate::wire::{
    self, Attempt, CallerId, Claim, Commit, Holder, Mode, Part, Request, Response, Run,
    ServedWriter, Single, Step, StepError, Verdict,
};

/// An older heartbeat keeps no attempt alive. It lies above the difference of agreeing clocks.
const HEARTBEAT_AGE_MS_MAX: u64 = 10_000;

impl Applier<'_> {
    /// Applies a request whose first key belongs to this range.
    pub(super) fn serve(&mut self, request: Request) -> io::Result<Response> {
        if let Some(holder) = self.pause_for(&request) {
            return Ok(Response::Paused(holder.clone()));
        }
        let unix_ms = self.unix_ms;
        match request {
            Request::Compared(Compared { fingerprint, request }) => {
                self.fingerprint = Some(fingerprint);
                let response = self.serve(*request);
                self.fingerprint = None;
                response
            }
            Request::Rewrite(Rewrite { space, key, name }) => {
                self.rewrite(space, &path(&key, &name))
            }
            Request::Run(run) => self.run(run, unix_ms),
            Request::Part(part) if !self.machine.descriptor.owns_all(&part.claims) => {
                Ok(Response::Straddles)
            }
            Request::Part(part) => self.serve_part(part, unix_ms),
            Request::Resolve(Resolve { key, attempt }) => self.resolve(&key, attempt),
            Request::Challenge(Challenge { key, attempt, seen_ms }) => {
                let is_new = |ms| ms > seen_ms && ms + HEARTBEAT_AGE_MS_MAX > unix_ms;
                match self.receipt(&key, ReceiptName::Attempt(attempt))? {
                    Some(Receipt::Alive(ms)) if is_new(ms) => Ok(Response::Alive(ms)),
                    _ => self.resolve(&key, attempt),
                }
            }
            Request::Heartbeat(Heartbeat { key, attempt }) => {
                self.note_heartbeat(&key, attempt, unix_ms)
            }
            Request::Unlock(Unlock { keys, attempt, has_committed }) => {
                let owned = keys.iter().take_while(|key| self.machine.descriptor.owns(key)).count();
                keys[..owned]
                    .iter()
                    .try_for_each(|key| self.unlock(key, attempt, has_committed))?;
                Ok(Response::Cleaned(owned))
            }
            Request::UnlockSpans(UnlockSpans { range, attempt }) => {
                let count = self.unlock_spans(&range, attempt)?.len();
                let end = self.machine.descriptor.end().filter(|end| range.contains(end));
                Ok(end.cloned().map_or(Response::Cleaned(count), Response::EndsAt))
            }
            Request::UnlockAll(UnlockAll { attempt, has_committed, .. }) => {
                self.unlock_all(attempt, has_committed)
            }
            Request::Forget(Forget { key, attempt }) => {
                self.delete_receipt(&key, ReceiptName::Attempt(attempt))?;
                Ok(Response::Cleaned(1))
            }
            Request::Reject(Reject { key, id, error }) => {
                if let Some(response) = self.earlier_outcome(&key, id)? {
                    return Ok(response);
                }
                self.record_outcome(&key, id, Err(error.clone()))?;
                Ok(Response::Recorded(Err(error)))
            }
            Request::Bind(Bind { key, id, commit_key }) => {
                if let Some(response) = self.earlier_outcome(&key, id)? {
                    return Ok(response);
                }
                let receipt = Receipt::Bound { keys: id.keys, commit_key: commit_key.clone() };
                self.store_for_caller(&key, id.request, &receipt)?;
                Ok(Response::CommitsAt(commit_key))
            }
            Request::Clear(Clear { range }) => self.clear_keys(&range),
            Request::Pause(Pause { attempt, .. }) => self.pause(attempt, unix_ms),
            Request::Pin(Pin { end, attempt, life_ms, .. }) => {
                self.pin(attempt, end, (unix_ms, life_ms))
            }
            Request::Tick(_) if self.time_ms.is_none() => Ok(Response::needing_time()),
            Request::Tick(_) => Ok(Response::done()),
            Request::Fire(Fire { key, attempt }) => self.fire(&key, attempt, unix_ms),
            Request::Take(Take { senders, shipment, bytes }) => {
                self.take(&senders, &shipment, bytes)
            }
            Request::Deliver(Deliver { shipment, messages }) => {
                self.deliver(&shipment, messages, unix_ms)
            }
            Request::Settle(Settle { senders, shipment, delivered }) => {
                self.settle(&senders, &shipment, delivered)
            }
            Request::Discard(Discard { key, name }) => {
                self.set(Space::Failures, path(&key, &name), None).map(|()| Response::Cleaned(1))
            }
            Request::Scan(_)
            | Request::Failures(_)
            | Request::Watch(_)
            | Request::Stream(_)
            | Request::Read(_)
            | Request::IsHeld(_)
            | Request::Unlocked(_) => Ok(Response::Moved),
        }
    }

    /// Aborts an attempt unless it has committed.
    fn resolve(&mut self, key: &[u8], attempt: Attempt) -> io::Result<Response> {
        let name = ReceiptName::Attempt(attempt);
        let has_committed = matches!(self.receipt(key, name)?, Some(Receipt::Committed));
        if !has_committed {
            self.store_receipt(key, name, Some(attempt.started_ms), &Receipt::Aborted)?;
        }
        Ok(Response::Resolved { has_committed })
    }

    /// The stored time rises with each heartbeat, also if the clock falls.
    fn note_heartbeat(&mut self, key: &[u8], attempt: Attempt, ms: u64) -> io::Result<Response> {
        let name = ReceiptName::Attempt(attempt);
        let ms = match self.receipt(key, name)? {
            None => ms.max(1),
            Some(Receipt::Alive(earlier_ms)) => ms.max(earlier_ms + 1),
            Some(_) => return Ok(Response::done()),
        };
        self.store_receipt(key, name, Some(attempt.started_ms), &Receipt::Alive(ms))?;
        Ok(Response::Alive(ms))
    }

    /// Deletes keys with their timers, up to the end of this range or its first locked key.
    fn clear_keys(&mut self, range: &KeyRange) -> io::Result<Response> {
        let locked = self.first_key_to_await(range)?;
        let locked = locked.as_ref();
        let ends = [range.end(), self.machine.descriptor.end(), locked];
        let next = ends.into_iter().flatten().min().cloned();
        let is_locked = locked.is_some() && locked == next.as_ref();
        let (start, end) = (first_path(range.start()), next.as_ref().map(first_path));
        self.machine.recent.add_all_keys(self.machine.progress.applied);
        for space in [Space::Rows, Space::Timers] {
            self.machine.items.clear(self.snapshot, space, &start, end.as_deref())?;
        }
        Ok(Response::Scanned { items: Vec::new(), next, is_locked })
    }

    /// Returns the first key of `range` that cannot be deleted now. A shared lock on a key without
    /// rows is no obstacle, and a span has endless such keys.
    fn first_key_to_await(&self, range: &KeyRange) -> io::Result<Option<Bytes>> {
        let (locks, mut from) = (self.machine.items.locks(), range.start().clone());
        while let Some(locked) = locks.first_locked(&from).filter(|key| range.contains(key)) {
            let row =
                self.view().range(Space::Rows, &first_path(locked), None).next().transpose()?;
            let exclusive = locks.exclusive().range::<Bytes, _>(locked..).next();
            let keys = [row.map(|(path, _)| parse_path(&path).0), exclusive.map(|it| it.0.clone())];
            match keys.into_iter().flatten().min() {
                Some(next) if next > locked => from = next,
                next => return Ok(next),
            }
        }
        Ok(None)
    }

    #[inline]
    pub(super) fn write_rows(
        &mut self,
        key: &[u8],
        cleared: impl IntoIterator<Item = Span>,
        changes: impl IntoIterator<Item = Change>,
    ) -> io::Result<()> {
        self.machine.recent.add(self.machine.progress.applied, key);
        for (start, end) in cleared {
            self.machine.items.clear(self.snapshot, Space::Rows, &start, Some(&end))?;
        }
        changes.into_iter().try_for_each(|(path, value)| self.set(Space::Rows, path, value))
    }

    #[inline(always)]
    pub(super) fn write(
        &mut self,
        key: &[u8],
        Written { rows: changes, effects }: Written,
    ) -> io::Result<()> {
        if let Some(effects) = effects {
            self.apply_effects(key, &effects)?;
        }
        match changes {
            Changes::None => Ok(()),
            Changes::One(change) => self.write_rows(key, [], [change]),
            Changes::Many(_) => {
                let (cleared, rows) = changes.into_parts();
                self.write_rows(key, cleared, rows)
            }
        }
    }

    /// Returns whether a key belongs to this range, and no attempt holds it or waits for it.
    #[inline]
    pub(super) fn is_uncontended(&self, key: &[u8]) -> bool {
        let locks = self.machine.items.locks();
        self.machine.descriptor.owns(key)
            && (locks.is_empty() || locks.pause().is_none() && locks.holders(key).next().is_none())
            && !self.machine.progress.reservations.contains(key)
    }

    /// Does what [`Applier::serve`] does for a single step on an uncontended key. Adds its reply to
    /// `responses`, or returns its error.
    #[inline]
    pub(super) fn commit_single(
        &mut self,
        single: Single<'_>,
        responses: &mut ServedWriter<'_>,
    ) -> io::Result<Option<StepError>> {
        match self.executor().run_single(single, responses)? {
            Ok((changes, written_bytes)) => {
                self.written_bytes += written_bytes;
                self.write(single.key, changes).map(|()| None)
            }
            Err(error) => Ok(Some(error)),
        }
    }

    /// Serves the steps that this range owns as a part with exclusive claims.
    fn run(&mut self, run: Run, unix_ms: u64) -> io::Result<Response> {
        let Run { attempt, mut steps, last_key, holds_locks, receipt } = run;
        let Some(last) = steps.last() else { return Ok(Response::Moved) };
        let owned = steps.iter().take_while(|it| self.machine.descriptor.owns(&it.key)).count();
        let draft = |earlier: Vec<Bytes>| {
            Ok(earlier.into_iter().map(Some).chain(steps.iter().map(|_| None)).collect())
        };
        let commit = (last_key.is_none() && owned == steps.len()).then(|| Commit {
            holds_locks,
            is_recorded: holds_locks && steps.iter().any(Step::is_command),
            receipt: receipt.map(|(id, earlier)| (id, Some(draft(earlier)))),
        });
        let commit_key = last_key.unwrap_or_else(|| last.key.clone());
        steps.truncate(owned);
        let claims = Claim::of_steps(steps, &Mode::Exclusive);
        Ok(match self.serve_part(Part { attempt, commit_key, claims, commit }, unix_ms)? {
            Response::Claimed { replies, conflict, .. } => {
                Response::Locked { replies, conflict: conflict.map(|(_, conflict)| conflict) }
            }
            response => response,
        })
    }

    /// The range must own all claims.
    fn serve_part(&mut self, part: Part, unix_ms: u64) -> io::Result<Response> {
        let Part { attempt, commit_key, claims, commit } = part;
        claims.iter().for_each(|it| self.machine.progress.reservations.cancel(&it.key, attempt));
        if let Some(commit) = commit {
            if let Some(response) = self.refusal_to_commit(attempt, &commit_key, &commit)? {
                return Ok(response);
            }
            let locks = self.machine.items.locks();
            if claims.iter().all(|claim| locks.blocker(claim, attempt).is_none()) {
                return self.commit(attempt, &commit_key, &claims, commit);
            }
        }
        self.lock(&claims, &Holder { attempt, commit_key, locked_ms: unix_ms, writes: false })
    }

    fn refusal_to_commit(
        &self,
        attempt: Attempt,
        commit_key: &[u8],
        commit: &Commit,
    ) -> io::Result<Option<Response>> {
        if commit.holds_locks && !Plant::CommitAfterAbort.is_enabled() {
            let (expiry, name) = (&self.machine.progress.expiry, ReceiptName::Attempt(attempt));
            if expiry.may_have_expired(name, attempt.started_ms)
                || !matches!(self.receipt(commit_key, name)?, None | Some(Receipt::Alive(_)))
            {
                return Ok(Some(Response::Aborted { horizon_ms: expiry.horizons().attempts_ms }));
            }
        }
        commit.receipt.as_ref().map_or(Ok(None), |(id, _)| self.earlier_outcome(commit_key, *id))
    }

    /// Returns the response for a caller's ID that has a receipt, or may have had one.
    fn earlier_outcome(&self, key: &[u8], id: CallerId) -> io::Result<Option<Response>> {
        let (name, expiry) = (ReceiptName::Request(id.request), &self.machine.progress.expiry);
        let Some((receipt, fingerprint)) = receipts::read_of_caller(self.view(), key, id.request)?
        else {
            let is_old = |unix_ms| expiry.may_have_expired(name, unix_ms);
            return Ok(id.request.unix_ms().is_some_and(is_old).then_some(Response::Expired));
        };
        let has_other_commands = fingerprint.zip(self.fingerprint).is_some_and(|(a, b)| a != b);
        Ok(match receipt {
            Receipt::Request { keys, .. } | Receipt::Bound { keys, .. }
                if keys != id.keys || has_other_commands =>
            {
                Some(Response::IdReused)
            }
            Receipt::Request { verdict, .. } => Some(Response::Recorded(verdict)),
            Receipt::Bound { commit_key, .. } => Some(Response::CommitsAt(commit_key)),
            _ => None,
        })
    }

    fn record_outcome(&mut self, key: &[u8], id: CallerId, verdict: Verdict) -> io::Result<()> {
        self.store_for_caller(key, id.request, &Receipt::Request { keys: id.keys, verdict })
    }

    #[inline]
    pub(super) fn executor(&self) -> Executor<'_> {
        let (service, view) = (self.machine.store.service(), self.view());
        let facts = self.machine.facts(self.time_ms);
        Executor { service, view, facts, depth_max: self.depth_max, running: self.running }
    }

    pub(super) fn execute(&mut self, claims: &[Claim]) -> io::Result<Result<Executed, Response>> {
        let executed = self.executor().run_claims(claims)?;
        Ok(executed.inspect(|executed| self.written_bytes += executed.written_bytes))
    }

    fn commit(
        &mut self,
        attempt: Attempt,
        commit_key: &[u8],
        claims: &[Claim],
        commit: Commit,
    ) -> io::Result<Response> {
        let Executed { replies, changes, .. } = match self.execute(claims)? {
            Ok(executed) => executed,
            Err(refusal) => return Ok(refusal),
        };
        for (claim, changes) in claims.iter().zip(changes) {
            self.write(&claim.key, changes)?;
            // A closure may have run under this lock. The next waiter gets it a round earlier.
            self.unlock(&claim.key, attempt, false)?;
        }
        if commit.is_recorded {
            // It must outlast every lock, so it does not expire.
            let name = ReceiptName::Attempt(attempt);
            self.store_receipt(commit_key, name, None, &Receipt::Committed)?;
        }
        if let Some((id, Some(draft))) = commit.receipt {
            self.record_outcome(commit_key, id, wire::fill(draft, &replies))?;
        }
        Ok(Response::Finished(Ok(replies)))
    }
}
