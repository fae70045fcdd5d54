//! The states of ranges that this node keeps for the snapshots of clients.
//!
//! They belong to the node, so they outlast a merge or a move of their replica, but not a restart.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;

use crate::bounds::Bounds;
use crate::changes::Changes;
use crate::keys::Layout;
use crate::storage::Snapshot;
use crate::sync::lock;
use crate::wire::Attempt;

/// Each can keep memtables and files of the database. A further snapshot gets no pins here.
pub(crate) const SNAPSHOTS_MAX: usize = 128;
/// The client counts a snapshot's life from an earlier instant, by a clock that may differ.
const MARGIN_MS: u64 = 10_000;
/// The pins of a snapshot go unless its router renews them within this time. That router may have
/// died, or have released them before this node applied their entries.
pub(crate) const PIN_LEASE_MS: u64 = 30_000;

/// The state of a range at the instant of a snapshot.
pub(crate) struct PinnedRange {
    pub(crate) snapshot: Arc<dyn Snapshot>,
    pub(crate) layout: Arc<Layout>,
    /// The changes that `snapshot` lacks.
    pub(crate) staged: Changes,
    pub(crate) bounds: Bounds,
    /// The log's time.
    pub(crate) time_ms: u64,
    /// The keys whose locks hold changes.
    pub(crate) locked: Vec<(Bytes, Attempt)>,
    /// `staged` with the changes of the committed locks, once a read has needed them.
    pub(crate) resolved: OnceLock<Changes>,
}

/// The pins of one snapshot.
struct Entry {
    /// By the number of the group. `None` once the client has released the snapshot.
    ranges: Option<BTreeMap<u64, Arc<PinnedRange>>>,
    /// The end of its lease by the monotonic clock, and that of its life by the agreed time.
    expires_ms: u64,
    expires_unix_ms: u64,
}

#[derive(Default)]
struct State {
    snapshots: BTreeMap<Attempt, Entry>,
    /// The monotonic time at the last call of [`Pins::expire`].
    now_ms: u64,
}

#[derive(Default)]
pub(crate) struct Pins(Mutex<State>);

impl Pins {
    /// Keeps a range for `life_ms`. Its entry had the time `unix_ms`.
    pub(crate) fn add(
        &self,
        id: Attempt,
        range: u64,
        pinned: PinnedRange,
        (unix_ms, life_ms): (u64, u64),
    ) {
        let State { snapshots, now_ms } = &mut *lock(&self.0);
        if !snapshots.contains_key(&id) && count_live(snapshots) >= SNAPSHOTS_MAX {
            return;
        }
        let life_ms = life_ms.saturating_add(MARGIN_MS);
        let entry = snapshots.entry(id).or_insert_with(|| Entry {
            ranges: Some(BTreeMap::new()),
            expires_ms: *now_ms + PIN_LEASE_MS,
            expires_unix_ms: unix_ms.saturating_add(life_ms),
        });
        if let Some(ranges) = &mut entry.ranges {
            ranges.insert(range, Arc::new(pinned));
        }
    }

    pub(crate) fn get(&self, id: Attempt, range: u64) -> Option<Arc<PinnedRange>> {
        lock(&self.0).snapshots.get(&id)?.ranges.as_ref()?.get(&range).cloned()
    }

    pub(crate) fn renew(&self, id: Attempt) {
        let State { snapshots, now_ms } = &mut *lock(&self.0);
        snapshots.entry(id).and_modify(|entry| entry.expires_ms = *now_ms + PIN_LEASE_MS);
    }

    /// Returns the number of snapshots that have pins.
    pub(crate) fn count(&self) -> usize {
        count_live(&lock(&self.0).snapshots)
    }

    /// Drops the pins of a snapshot, including those that a lagging replica adds soon.
    pub(crate) fn release(&self, id: Attempt) {
        let mut state = lock(&self.0);
        let expires_ms = state.now_ms + MARGIN_MS;
        let released = Entry { ranges: None, expires_ms, expires_unix_ms: u64::MAX };
        let pins = state.snapshots.insert(id, released);
        // This may delete files.
        drop((state, pins));
    }

    /// Drops the pins of the ranges with these numbers.
    pub(crate) fn discard(&self, is_discarded: impl Fn(u64) -> bool) {
        for ranges in lock(&self.0).snapshots.values_mut().filter_map(|it| it.ranges.as_mut()) {
            ranges.retain(|range, _| !is_discarded(*range));
        }
    }

    /// Drops the snapshots whose life has ended. `agreed_ms` is the agreed time, if there is one.
    pub(crate) fn expire(&self, now_ms: u64, agreed_ms: Option<u64>) {
        let state = &mut *lock(&self.0);
        state.now_ms = now_ms;
        let is_live = |it: &Entry| now_ms < it.expires_ms && agreed_ms < Some(it.expires_unix_ms);
        state.snapshots.retain(|_, entry| is_live(entry));
    }
}

fn count_live(snapshots: &BTreeMap<Attempt, Entry>) -> usize {
    snapshots.values().filter(|entry| entry.ranges.is_some()).count()
}

impl fmt::Debug for Pins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pins").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{MemoryStorage, Storage};

    #[test]
    fn pins_outlast_their_lease_only_if_they_are_renewed() {
        let pins = Pins::default();
        let ids = [1, 2].map(|serial| Attempt { started_ms: 0, router: 0, serial, aborts: 0 });
        for id in ids {
            let snapshot = MemoryStorage::default().snapshot().unwrap().into();
            let (layout, staged, bounds, time_ms, locked, resolved) = Default::default();
            let pin = PinnedRange { snapshot, layout, staged, bounds, time_ms, locked, resolved };
            pins.add(id, 2, pin, (0, 3_600_000));
        }
        pins.expire(PIN_LEASE_MS - 1, Some(0));
        pins.renew(ids[0]);
        pins.expire(PIN_LEASE_MS, Some(0));
        assert_eq!(ids.map(|id| pins.get(id, 2).is_some()), [true, false]);
    }
}
