//! A range's part in the snapshots of clients: it *pauses*, and then *pins* its state.
//!
//! A paused range changes no row, keeps its commit records, and gives up no key. So if all ranges
//! are paused at one instant, their pins have exactly the transactions that had committed by then.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::apply::Applier;
use super::locking::{LockChanges, changes_of_lock};
use super::locks::LockName;
use crate::bounds::Bounds;
use crate::changes::Changes;
use crate::keys::{Space, first_path};
use crate::plant::Plant;
use crate::registry::PinnedRange;
use crate::view::View;
use crate::wire::request::{Deliver, Pause, Unlock, UnlockAll};
use crate::wire::{self, Attempt, Holder, Request, Response, Version};

/// Has each replica keep its state below `end` for a snapshot, from `unix_ms` on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PinOrder {
    id: Attempt,
    end: Option<Bytes>,
    unix_ms: u64,
    life_ms: u64,
}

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

    /// Ends the attempt's pause, and has the replicas keep the current state for `life_ms`.
    ///
    /// The pin leaves out the keys from `end` on. A merge has brought them from a range that had
    /// already resumed, so they may have later commits.
    pub(super) fn pin(
        &mut self,
        id: Attempt,
        end: Option<Bytes>,
        (unix_ms, life_ms): (u64, u64),
    ) -> io::Result<Response> {
        if !self.end_pause(id)? || self.machine.descriptor.bounds.is_none() {
            return Ok(Response::pause_ended());
        }
        let order = PinOrder { id, end, unix_ms, life_ms };
        let bounds = self.pinned_bounds(&order);
        let locks = self.write_locks(&bounds);
        let mut holders = Vec::from_iter(locks.map(|(_, it)| (it.attempt, it.commit_key.clone())));
        holders.sort_unstable();
        holders.dedup();
        match self.machine.items.is_draft() {
            true => self.pin_order = Some(order),
            false => self.keep_pin(&order),
        }
        Ok(Response::Pinned(holders))
    }

    /// Has this node keep the current state, unless that is a draft.
    pub(super) fn keep_pin(&self, order: &PinOrder) {
        let (machine, registry) = (&*self.machine, self.machine.store.registry());
        let is_intact = registry.incidents().damage_of(machine.group).is_none();
        let Some(snapshot) = self.pinned.filter(|_| is_intact) else { return };
        let bounds = self.pinned_bounds(order);
        let pinned = PinnedRange {
            snapshot: Arc::clone(snapshot),
            layout: Arc::clone(machine.items.layout()),
            staged: machine.items.staged().clone(),
            locked: self.write_locks(&bounds).map(|(key, it)| (key.clone(), it.attempt)).collect(),
            bounds,
            time_ms: machine.progress.time_ms,
            resolved: Default::default(),
        };
        let PinOrder { id, unix_ms, life_ms, .. } = *order;
        registry.pins().add(id, machine.group.number(), pinned, (unix_ms, life_ms));
    }

    fn pinned_bounds(&self, order: &PinOrder) -> Bounds {
        let mut bounds = self.machine.descriptor.bounds.clone().unwrap_or_default();
        if let Some(end) = order.end.clone().filter(|end| bounds.can_split_at(end)) {
            bounds.split_off(end, self.machine.group);
        }
        bounds
    }

    /// Returns the locks within `bounds` that hold changes.
    fn write_locks(&self, bounds: &Bounds) -> impl Iterator<Item = (&Bytes, &Holder)> {
        let locks = self.machine.items.locks().exclusive().iter();
        locks.filter(|(key, holder)| holder.writes && bounds.contains(key))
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
