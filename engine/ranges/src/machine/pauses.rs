//! A range's part in the snapshots of clients: it *pauses*, and then *pins* its state.
//!
//! A paused range changes no row, keeps its commit records, and gives up no key. So if all ranges
//! are paused at one instant, their pins have exactly the transactions that had committed by then.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::apply::Applier;
use super::locking::{LockChanges, changes_of_lock};
use super::locks::LockName;
use crate::changes::Changes;
use crate::keys::{Space, first_path};
use crate::plant::Plant;
use crate::registry::PinnedRange;
use crate::view::View;
use crate::wire::request::{Deliver, Pause, Unlock, UnlockAll};
use crate::wire::{self, Attempt, Holder, Request, Response, Version};

impl Applier<'_> {
    pub(super) fn is_paused(&self) -> bool {
        self.machine.items.locks().pause().is_some()
    }

    /// Returns the holder of the pause, if the request must wait for its end.
    pub(super) fn pause_for(&self, request: &Request) -> Option<&Holder> {
        let (_, holder) = self.machine.items.locks().pause()?;
        let must_wait = match request {
            Request::Run(run) => run.last_key.is_none(),
            Request::Part(part) => part.commit.is_some(),
            Request::Unlock(Unlock { has_committed, .. })
            | Request::UnlockAll(UnlockAll { has_committed, .. }) => {
                *has_committed && !Plant::PauseAppliesLocks.is_enabled()
            }
            Request::Forget(_) => !Plant::PauseForgetsCommits.is_enabled(),
            Request::Clear(_) | Request::Fire(_) => true,
            Request::Deliver(Deliver { messages, .. }) => !messages.is_empty(),
            Request::Pause(Pause { attempt, .. }) => *attempt != holder.attempt,
            _ => false,
        };
        must_wait.then_some(holder)
    }

    pub(super) fn pause(&mut self, attempt: Attempt, unix_ms: u64) -> io::Result<Response> {
        let Some(bounds) = self.machine.descriptor.bounds.clone() else {
            return Ok(Response::Moved);
        };
        let commit_key = bounds.start().clone();
        let path = LockName::Pause.path(&commit_key);
        let holder = Holder { attempt, commit_key, locked_ms: unix_ms, writes: false };
        self.set(Space::Locks, path, Some(wire::encode(&holder)))?;
        let (range, index) = (self.machine.group.number(), self.machine.progress.applied);
        Ok(Response::HasPaused(Version { range, index }, bounds))
    }

    /// Returns whether the attempt had paused the range.
    pub(super) fn end_pause(&mut self, attempt: Attempt) -> io::Result<bool> {
        let pause = self.machine.items.locks().pause().filter(|(_, it)| it.attempt == attempt);
        let Some(path) = pause.map(|(key, _)| LockName::Pause.path(key)) else { return Ok(false) };
        self.set(Space::Locks, path, None).map(|()| true)
    }

    /// Ends the attempt's pause, and has this node keep the current state for `life_ms`.
    ///
    /// The pin leaves out the keys from `end` on. A merge has brought them from a range that had
    /// already resumed, so they may have later commits.
    pub(super) fn pin(
        &mut self,
        id: Attempt,
        end: Option<Bytes>,
        (unix_ms, life_ms): (u64, u64),
    ) -> io::Result<Response> {
        let was_paused = self.end_pause(id)?;
        let (machine, items) = (&*self.machine, &self.machine.items);
        let Some(mut bounds) = machine.descriptor.bounds.clone().filter(|_| was_paused) else {
            return Ok(Response::pause_ended());
        };
        if let Some(end) = end.filter(|end| bounds.can_split_at(end)) {
            bounds.split_off(end, machine.group);
        }
        let locks = items.locks().exclusive().iter();
        let locks = locks.filter(|(key, holder)| holder.writes && bounds.contains(key));
        let mut holders =
            Vec::from_iter(locks.clone().map(|(_, it)| (it.attempt, it.commit_key.clone())));
        holders.sort_unstable();
        holders.dedup();
        let pinned = PinnedRange {
            snapshot: Arc::clone(self.pinned),
            layout: Arc::clone(items.layout()),
            staged: items.staged().clone(),
            locked: locks.map(|(key, holder)| (key.clone(), holder.attempt)).collect(),
            bounds,
            time_ms: machine.progress.time_ms,
            resolved: Default::default(),
        };
        let registry = machine.store.registry();
        if registry.incidents().damage_of(machine.group).is_none() {
            registry.pins().add(id, machine.group.number(), pinned, (unix_ms, life_ms));
        }
        Ok(Response::Pinned(holders))
    }
}

/// Returns the staged changes of a pin, with those in the locks of the `committed` attempts. All
/// reads of a snapshot name the same attempts.
pub(super) fn resolved<'a>(pin: &'a PinnedRange, committed: &[Attempt]) -> io::Result<&'a Changes> {
    if committed.is_empty() || Plant::SnapshotIgnoresLocks.is_enabled() {
        return Ok(&pin.staged);
    }
    if let Some(changes) = pin.resolved.get() {
        return Ok(changes);
    }
    let view = View::new(&*pin.snapshot, &pin.layout).with_changes(&pin.staged);
    let mut changes = pin.staged.clone();
    for (key, _) in pin.locked.iter().filter(|(_, attempt)| committed.contains(attempt)) {
        let stored = view.get(Space::Locks, first_path(key))?.unwrap_or_default();
        let LockChanges { cleared, rows, .. } = changes_of_lock(&stored)?;
        for (start, end) in cleared {
            let spans = pin.layout.intervals(Space::Rows, &start, Some(&end));
            spans.into_iter().for_each(|span| changes.clear(span));
        }
        for (path, value) in rows {
            changes.set(pin.layout.to_database_key(Space::Rows, path), value);
        }
    }
    Ok(pin.resolved.get_or_init(|| changes))
}
