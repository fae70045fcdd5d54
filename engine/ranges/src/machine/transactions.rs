//! A range's part in transactions. A request on one key is a transaction that needs no lock.
//!
//! # Invariants
//! - An attempt commits or is aborted in one entry, at the owner of its last key.
//! - A lock holds its key's changes, and ends only with that outcome, or by its router's abort.
//! - An attempt waits for one key, and has locked only lower ones, so there is no deadlock.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::apply::Applier;
use super::execute::{Executed, Executor};
use super::receipts::{Receipt, ReceiptName};
use super::take_stored;
use crate::bounds::KeyRange;
use crate::changes::Changes;
use crate::keys::{Space, first_path};
use crate::plant::Plant;
use crate::spans::Span;
use crate::storage::Change;
use crate::wire::{
    self, Attempt, CallerId, Conflict, Holder, Request, Response, Run, ServedWriter, Single, Step,
    StepError, Verdict,
};

/// A reservation ends if its waiter does not ask again for this long.
const RESERVATION_MS: u64 = 1000;
/// Reservations are written with every commit, so their number is limited.
const RESERVATIONS_MAX: usize = 256;

/// If its command has cleared rows, the spans of their paths follow it.
#[derive(Serialize, Deserialize)]
struct Lock {
    holder: Holder,
    /// The rows to write after a commit, by path.
    changes: Vec<(Bytes, Option<Bytes>)>,
}

/// The oldest waiter of each contended key, and when it asked last. No younger attempt may lock
/// that key, so no request starves. Safety does not depend on reservations.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Reservations(BTreeMap<Bytes, (Attempt, u64)>);

impl Reservations {
    pub(super) fn expire(&mut self, unix_ms: u64) {
        self.0.retain(|_, (_, asked_ms)| unix_ms.abs_diff(*asked_ms) < RESERVATION_MS);
    }

    fn has_older(&self, key: &Bytes, attempt: Attempt) -> bool {
        self.0.get(key).is_some_and(|(waiter, _)| *waiter < attempt)
    }

    /// Returns whether `attempt` has got the reservation.
    fn reserve(&mut self, key: &Bytes, attempt: Attempt, unix_ms: u64) -> bool {
        let has_room = self.0.len() < RESERVATIONS_MAX || self.0.contains_key(key);
        let is_next = has_room && !self.has_older(key, attempt);
        if is_next {
            self.0.insert(key.clone(), (attempt, unix_ms));
        }
        is_next
    }

    fn cancel(&mut self, key: &Bytes, attempt: Attempt) {
        if self.0.get(key).is_some_and(|(waiter, _)| *waiter == attempt) {
            self.0.remove(key);
        }
    }
}

impl Applier<'_> {
    /// Applies a request whose first key belongs to this range.
    pub(super) fn serve(&mut self, request: Request, unix_ms: u64) -> io::Result<Response> {
        match request {
            Request::Run(run) => self.run(run, unix_ms),
            Request::Resolve { key, attempt } => {
                let name = ReceiptName::Attempt(attempt);
                let has_committed = matches!(self.receipt(&key, name)?, Some(Receipt::Committed));
                if !has_committed {
                    self.store_receipt(&key, name, Some(attempt.started_ms), &Receipt::Aborted)?;
                }
                Ok(Response::Resolved { has_committed })
            }
            Request::Unlock { keys, attempt, has_committed } => {
                let owned = keys.iter().take_while(|key| self.machine.descriptor.owns(key)).count();
                keys[..owned]
                    .iter()
                    .try_for_each(|key| self.unlock(key, attempt, has_committed))?;
                Ok(Response::Cleaned(owned))
            }
            Request::UnlockAll { attempt, has_committed, .. } => {
                let held =
                    self.machine.items.locks().iter().filter(|(_, it)| it.attempt == attempt);
                let keys = held.map(|(key, _)| key.clone()).collect();
                self.serve(Request::Unlock { keys, attempt, has_committed }, unix_ms)
            }
            Request::Forget { key, attempt } => {
                self.delete_receipt(&key, ReceiptName::Attempt(attempt))?;
                Ok(Response::Cleaned(1))
            }
            Request::Reject { key, id, error } => {
                if let Some(response) = self.earlier_outcome(&key, id)? {
                    return Ok(response);
                }
                self.record_outcome(&key, id, Err(error.clone()))?;
                Ok(Response::Recorded(Err(error)))
            }
            Request::Clear { range } => self.clear_keys(&range),
            Request::Scan { .. } | Request::Stream { .. } => Ok(Response::Moved),
        }
    }

    /// Deletes keys, up to the end of this range or its first locked key.
    fn clear_keys(&mut self, range: &KeyRange) -> io::Result<Response> {
        let locked = self.machine.items.locks().range::<Bytes, _>(range.start()..).next();
        let locked = locked.map(|(key, _)| key);
        let own_end = self.machine.descriptor.bounds.as_ref().and_then(|own| own.end());
        let next = [range.end(), own_end, locked].into_iter().flatten().min().cloned();
        let is_locked = locked.is_some() && locked == next.as_ref();
        let (start, end) = (first_path(range.start()), next.as_ref().map(first_path));
        self.machine.items.clear_rows(self.snapshot, &start, end.as_deref())?;
        Ok(Response::Scanned { items: Vec::new(), next, is_locked })
    }

    fn write_rows(
        &mut self,
        cleared: impl IntoIterator<Item = Span>,
        changes: impl IntoIterator<Item = Change>,
    ) -> io::Result<()> {
        for (start, end) in cleared {
            self.machine.items.clear_rows(self.snapshot, &start, Some(&end))?;
        }
        changes.into_iter().try_for_each(|(path, value)| self.set(Space::Rows, path, value))
    }

    #[inline]
    fn write_changes(&mut self, changes: Changes) -> io::Result<()> {
        if let Changes::One((path, value)) = changes {
            return self.set(Space::Rows, path, value);
        }
        let (cleared, rows) = changes.into_parts();
        self.write_rows(cleared, rows)
    }

    /// Returns whether a key belongs to this range, and no attempt holds it or waits for it.
    #[inline]
    pub(super) fn is_uncontended(&self, key: &[u8]) -> bool {
        self.machine.descriptor.owns(key)
            && !self.machine.items.locks().contains_key(key)
            && !self.machine.progress.reservations.0.contains_key(key)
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
                self.write_changes(changes).map(|()| None)
            }
            Err(error) => Ok(Some(error)),
        }
    }

    fn run(&mut self, run: Run, unix_ms: u64) -> io::Result<Response> {
        let (Some(first), Some(last)) = (run.steps.first(), run.steps.last()) else {
            return Ok(Response::Moved);
        };
        self.machine.progress.reservations.cancel(&first.key, run.attempt);
        let owned = run.steps.iter().take_while(|it| self.machine.descriptor.owns(&it.key)).count();
        if run.last_key.is_none() && owned == run.steps.len() {
            if let Some(response) = self.refusal_to_commit(&run, &last.key)? {
                return Ok(response);
            }
            if !run.steps.iter().any(|step| self.machine.items.locks().contains_key(&step.key)) {
                return self.commit(&run, &last.key).map(Response::Finished);
            }
        }
        let last_key = run.last_key.as_ref().unwrap_or(&last.key).clone();
        let holder = Holder { attempt: run.attempt, last_key, locked_ms: unix_ms, writes: false };
        self.lock(&run.steps[..owned], &holder)
    }

    fn refusal_to_commit(&self, run: &Run, last_key: &[u8]) -> io::Result<Option<Response>> {
        if run.holds_locks && !Plant::CommitAfterAbort.is_enabled() {
            let expiry = &self.machine.progress.expiry;
            let name = ReceiptName::Attempt(run.attempt);
            if expiry.may_have_expired(name, run.attempt.started_ms)
                || self.receipt(last_key, name)?.is_some()
            {
                return Ok(Some(Response::Aborted { horizon_ms: expiry.horizons().attempts_ms }));
            }
        }
        run.receipt.as_ref().map_or(Ok(None), |(id, _)| self.earlier_outcome(last_key, *id))
    }

    /// Returns the response for a caller's ID that has an outcome, or may have had one.
    fn earlier_outcome(&self, key: &[u8], id: CallerId) -> io::Result<Option<Response>> {
        let name = ReceiptName::Request(id.request);
        if let Some(Receipt::Request { keys, verdict }) = self.receipt(key, name)? {
            return Ok(Some(if keys == id.keys {
                Response::Recorded(verdict)
            } else {
                Response::IdReused
            }));
        }
        let expiry = &self.machine.progress.expiry;
        Ok(expiry.may_have_expired(name, id.request.unix_ms()).then_some(Response::Expired))
    }

    fn record_outcome(&mut self, key: &[u8], id: CallerId, verdict: Verdict) -> io::Result<()> {
        let receipt = Receipt::Request { keys: id.keys, verdict };
        self.store_receipt(
            key,
            ReceiptName::Request(id.request),
            Some(id.request.unix_ms()),
            &receipt,
        )
    }

    #[inline]
    fn executor(&self) -> Executor<'_> {
        let (service, view) = (self.machine.store.service(), self.view());
        Executor { service, view, depth_max: self.depth_max, running: self.running }
    }

    fn execute<'s>(&mut self, steps: &'s [Step]) -> io::Result<Result<Executed<'s>, StepError>> {
        let executed = self.executor().run_steps(steps)?;
        Ok(executed.inspect(|executed| self.written_bytes += executed.written_bytes))
    }

    fn commit(&mut self, run: &Run, last_key: &[u8]) -> io::Result<Verdict> {
        let Executed { replies, changes, .. } = match self.execute(&run.steps)? {
            Ok(executed) => executed,
            Err(error) => return Ok(Err(error)),
        };
        changes.into_iter().try_for_each(|(_, rows)| self.write_changes(rows))?;
        if run.holds_locks && run.steps.iter().any(Step::is_command) {
            // It must outlast every lock, so it does not expire.
            let name = ReceiptName::Attempt(run.attempt);
            self.store_receipt(last_key, name, None, &Receipt::Committed)?;
        }
        if let Some((id, earlier)) = &run.receipt {
            self.record_outcome(last_key, *id, Ok([&earlier[..], &replies].concat()))?;
        }
        Ok(Ok(replies))
    }

    /// Runs steps and locks their keys, up to the first key that is taken.
    fn lock(&mut self, steps: &[Step], holder: &Holder) -> io::Result<Response> {
        let is_taken = |step: &Step| {
            self.machine.items.locks().contains_key(&step.key)
                || self.machine.progress.reservations.has_older(&step.key, holder.attempt)
        };
        let (free, rest) = steps.split_at(steps.iter().position(is_taken).unwrap_or(steps.len()));
        let Executed { replies, changes, .. } = match self.execute(free)? {
            Ok(executed) => executed,
            Err(error) => return Ok(Response::Finished(Err(error))),
        };
        for (key, rows) in changes {
            let holder = Holder { writes: !rows.is_empty(), ..holder.clone() };
            let (cleared, mut rows) = rows.into_parts();
            // The lock is replicated state, so its bytes must not depend on the release.
            rows.sort_unstable();
            let rows = rows.into_iter().map(|(path, value)| (path.into(), value.map(Bytes::from)));
            let mut lock = wire::encode(&Lock { holder, changes: rows.collect() });
            cleared.iter().for_each(|span| wire::append(&mut lock, span));
            // The key is free, so it has no lock.
            self.machine.items.replace(Space::Locks, &first_path(key), None, Some(lock))?;
        }
        let reservations = &mut self.machine.progress.reservations;
        let conflict = rest.first().map(|Step { key, .. }| Conflict {
            holder: self.machine.items.locks().get(key).cloned(),
            is_next: reservations.reserve(key, holder.attempt, holder.locked_ms),
        });
        Ok(Response::Locked { replies, conflict })
    }

    fn unlock(&mut self, key: &Bytes, attempt: Attempt, has_committed: bool) -> io::Result<()> {
        self.machine.progress.reservations.cancel(key, attempt);
        if self.machine.items.locks().get(key).is_none_or(|holder| holder.attempt != attempt) {
            return Ok(());
        }
        let path = first_path(key);
        let stored = self.view().get(Space::Locks, path.clone())?.unwrap_or_default();
        if has_committed {
            self.written_bytes += stored.len();
            let mut rest = &stored[..];
            let Lock { changes, .. } = take_stored(&mut rest)?;
            let cleared = std::iter::from_fn(|| wire::take::<Span>(&mut rest));
            self.write_rows(
                cleared,
                changes.into_iter().map(|(path, it)| (path.into(), it.map(Vec::from))),
            )?;
        }
        self.machine.items.replace(Space::Locks, &path, Some(&stored), None)
    }
}
