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

/// The state of a range at the instant of a snapshot.
pub(crate) struct PinnedRange {
    pub(crate) snapshot: Arc<dyn Snapshot>,
    pub(crate) layout: Arc<Layout>,
    /// The changes that `snapshot` lacks.
    pub(crate) staged: Changes,
    pub(crate) bounds: Bounds,
    /// The keys whose locks hold changes.
    pub(crate) locked: Vec<(Bytes, Attempt)>,
    /// `staged` with the changes of the committed locks, once a read has needed them.
    pub(crate) resolved: OnceLock<Changes>,
}

/// The pins of one snapshot.
struct Entry {
    /// By the number of the group. `None` once the client has released the snapshot.
    ranges: Option<BTreeMap<u64, Arc<PinnedRange>>>,
    /// Its end by the monotonic clock, and by the agreed time. A restart replays old pins.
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
            expires_ms: now_ms.saturating_add(life_ms),
            expires_unix_ms: unix_ms.saturating_add(life_ms),
        });
        if let Some(ranges) = &mut entry.ranges {
            ranges.insert(range, Arc::new(pinned));
        }
    }

    pub(crate) fn get(&self, id: Attempt, range: u64) -> Option<Arc<PinnedRange>> {
        lock(&self.0).snapshots.get(&id)?.ranges.as_ref()?.get(&range).cloned()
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
