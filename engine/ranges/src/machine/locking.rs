//! Takes and releases locks.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::apply::Applier;
use super::execute::Executed;
use super::locks::LockName;
use crate::bounds::KeyRange;
use crate::keys::{Space, first_path};
use crate::outbox::Effects;
use crate::plant::Plant;
use crate::rows::Written;
use crate::spans::Span;
use crate::storage::Change;
use crate::wire::{self, Attempt, Claim, Conflict, Holder, Mode, Response, take_stored};

/// An exclusive lock. If its command has cleared rows, the spans of their paths follow it. If it
/// has effects on the outbox, an empty span ends that list, and the effects follow.
#[derive(Serialize, Deserialize)]
struct Lock {
    holder: Holder,
    /// The rows to write after a commit, by path.
    changes: Vec<(Bytes, Option<Bytes>)>,
}

/// What an exclusive lock does after a commit, in this order.
pub(super) struct LockChanges {
    pub(super) cleared: Vec<Span>,
    pub(super) rows: Vec<Change>,
    effects: Option<Effects>,
}

pub(super) fn changes_of_lock(mut stored: &[u8]) -> io::Result<LockChanges> {
    let Lock { changes, .. } = take_stored(&mut stored)?;
    let rows = changes.into_iter().map(|(path, value)| (path.into(), value.map(Vec::from)));
    let spans = std::iter::from_fn(|| wire::take::<Span>(&mut stored));
    let cleared = spans.take_while(|span| *span != Span::default()).collect();
    let effects = (!stored.is_empty()).then(|| take_stored(&mut stored)).transpose()?;
    Ok(LockChanges { cleared, rows: rows.collect(), effects })
}

impl Applier<'_> {
    /// Runs and locks claims up to the first key that is taken, and reserves that.
    pub(super) fn lock(&mut self, claims: &[Claim], holder: &Holder) -> io::Result<Response> {
        let attempt = holder.attempt;
        let taken = |(index, claim)| Some((index, self.first_taken(claim, attempt)?));
        let taken = claims.iter().enumerate().find_map(taken);
        let count = taken.as_ref().map_or(claims.len(), |(index, _)| *index);
        let Executed { replies, changes, .. } = match self.execute(&claims[..count])? {
            Ok(executed) => executed,
            Err(refusal) => return Ok(refusal),
        };
        for (claim, changes) in claims.iter().zip(changes) {
            match claim.mode {
                Mode::Exclusive => self.lock_exclusively(&claim.key, holder, changes)?,
                _ if Plant::ReadsNotLocked.is_enabled() => {}
                Mode::Shared => self.lock_shared(&claim.key, holder)?,
                Mode::Span(_) => self.lock_span(claim.keys(), holder)?,
            }
        }
        let reservations = &mut self.machine.progress.reservations;
        let conflict = taken.map(|(_, (key, blocker))| {
            let is_next = reservations.reserve(&key, attempt, holder.locked_ms);
            (key, Conflict { holder: blocker, is_next })
        });
        Ok(Response::Claimed { count, replies, conflict })
    }

    /// Returns the first key of a claim that is locked by another attempt, or reserved for an older
    /// one. That one may be waiting for a lock of `attempt`, which therefore stays usable.
    fn first_taken(&self, claim: &Claim, attempt: Attempt) -> Option<(Bytes, Option<Holder>)> {
        let locks = self.machine.items.locks();
        let locked = locks.blocker(claim, attempt).map(|(key, holder)| (key, Some(holder)));
        if claim.mode != Mode::Exclusive && Plant::ReadersStarveWriter.is_enabled() {
            return locked;
        }
        let mut reserved = self.machine.progress.reservations.of_older(claim, attempt);
        let reserved = reserved.find(|key| !locks.is_held_by(key, attempt));
        let reserved = reserved.map(|key| (key.clone(), None));
        locked.into_iter().chain(reserved).min_by(|a, b| a.0.cmp(&b.0))
    }

    fn lock_exclusively(
        &mut self,
        key: &Bytes,
        holder: &Holder,
        Written { rows, effects }: Written,
    ) -> io::Result<()> {
        let holder = Holder { writes: !rows.is_empty() || effects.is_some(), ..holder.clone() };
        let (cleared, mut rows) = rows.into_parts();
        // The lock is replicated state, so its bytes must not depend on the release.
        rows.sort_unstable();
        let rows = rows.into_iter().map(|(path, value)| (path.into(), value.map(Bytes::from)));
        let mut lock = wire::encode(&Lock { holder, changes: rows.collect() });
        cleared.iter().for_each(|span| wire::append(&mut lock, span));
        effects.iter().for_each(|effects| wire::append(&mut lock, &(Span::default(), effects)));
        match self.machine.items.locks().exclusive().contains_key(key) {
            true => self.set(Space::Locks, first_path(key), Some(lock)),
            false => self.machine.items.replace(Space::Locks, &first_path(key), None, Some(lock)),
        }
    }

    fn lock_shared(&mut self, key: &Bytes, holder: &Holder) -> io::Result<()> {
        if self.machine.items.locks().has_shared(key, holder.attempt) {
            return Ok(());
        }
        let path = LockName::Shared(holder.attempt).path(key);
        self.machine.items.replace(Space::Locks, &path, None, Some(wire::encode(holder)))
    }

    /// Joins the span with those of the same attempt that it overlaps.
    fn lock_span(&mut self, keys: KeyRange, holder: &Holder) -> io::Result<()> {
        let overlapped = self.unlock_spans(&keys, holder.attempt)?;
        let start = overlapped.first().map_or(keys.start(), |it| it.start().min(keys.start()));
        let last_end = overlapped.last().map_or(keys.end(), KeyRange::end);
        let end = keys.end().zip(last_end).map(|(a, b)| a.max(b));
        self.store_span(start, end, holder)
    }

    fn store_span(&mut self, start: &[u8], end: Option<&Bytes>, holder: &Holder) -> io::Result<()> {
        let path = LockName::Span(holder.attempt).path(start);
        self.set(Space::Locks, path, Some(wire::encode(&(holder, end))))
    }

    /// Divides the spans at `key`, before the keys on one side of it leave the range.
    pub(super) fn cut_spans(&mut self, key: &Bytes) -> io::Result<()> {
        for (span, holder) in self.machine.items.locks().spans_across(key) {
            self.store_span(span.start(), Some(key), &holder)?;
            if !Plant::SpanLockStaysBehind.is_enabled() {
                self.store_span(key, span.end(), &holder)?;
            }
        }
        Ok(())
    }

    /// Ends the attempt's spans that have one of `keys`, and returns them.
    pub(super) fn unlock_spans(
        &mut self,
        keys: &KeyRange,
        attempt: Attempt,
    ) -> io::Result<Vec<KeyRange>> {
        let spans = self.machine.items.locks().spans_of(attempt, keys);
        for span in &spans {
            self.set(Space::Locks, LockName::Span(attempt).path(span.start()), None)?;
        }
        Ok(spans)
    }

    /// Ends all locks of an attempt in this range.
    pub(super) fn unlock_all(&mut self, attempt: Attempt, committed: bool) -> io::Result<Response> {
        let held = self.machine.items.locks().iter().filter(|(_, it)| it.attempt == attempt);
        let keys = Vec::from_iter(held.map(|(key, _)| key.clone()));
        keys.iter().try_for_each(|key| self.unlock(key, attempt, committed))?;
        self.unlock_spans(&KeyRange::all(), attempt)?;
        self.end_pause(attempt)?;
        Ok(Response::Cleaned(keys.len()))
    }

    /// Ends the attempt's reservation of a key, and its shared or exclusive lock.
    pub(super) fn unlock(
        &mut self,
        key: &Bytes,
        attempt: Attempt,
        has_committed: bool,
    ) -> io::Result<()> {
        self.machine.progress.reservations.cancel(key, attempt);
        if self.machine.items.locks().has_shared(key, attempt) {
            self.set(Space::Locks, LockName::Shared(attempt).path(key), None)?;
        }
        let holder = self.machine.items.locks().exclusive().get(key);
        let Some(&Holder { writes, .. }) = holder.filter(|it| it.attempt == attempt) else {
            return Ok(());
        };
        let path = first_path(key);
        let stored = self.view().get(Space::Locks, path.clone())?.unwrap_or_default();
        if has_committed {
            self.written_bytes += stored.len();
            let LockChanges { cleared, rows, effects } = changes_of_lock(&stored)?;
            if writes {
                self.write_rows(key, cleared, rows)?;
            }
            effects.iter().try_for_each(|effects| self.apply_effects(key, effects))?;
        }
        self.machine.items.replace(Space::Locks, &path, Some(&stored), None)
    }
}
