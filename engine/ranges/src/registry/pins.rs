//! The states of ranges that this node keeps for the snapshots of clients.
//!
//! They belong to the node, so they outlast a merge or a move of their replica, but not a restart.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bounds::Bounds;
use crate::changes::Changes;
use crate::error::Failure;
use crate::keys::Layout;
use crate::storage::{Retained, Snapshot};
use crate::sync::lock;
use crate::wire::{self, Attempt, BatchReply};

/// A further snapshot gets no pins here.
const SNAPSHOTS_MAX: usize = 128;
/// The flushed memtables that all snapshots together may keep.
const MEMORY_BYTES_MAX: u64 = 64 << 20;
/// They may keep replaced files of the database's own size, plus this.
const EXTRA_FILE_BYTES_MAX: u64 = 256 << 20;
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

/// The limit for which a node keeps no pins of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PinLimit {
    Count,
    Memory,
    Files,
}

impl PinLimit {
    fn exceeded_by(sum: &Retained) -> Option<Self> {
        if sum.memory_bytes > MEMORY_BYTES_MAX {
            return Some(Self::Memory);
        }
        (sum.file_bytes > sum.database_bytes + EXTRA_FILE_BYTES_MAX).then_some(Self::Files)
    }

    /// Writes the reply to a read. A router that does not know it asks the next node.
    pub(crate) fn append_to(self, reply: &mut Vec<u8>) {
        wire::append(reply, &(BatchReply::<()>::Moved(None), self));
    }

    pub(crate) fn of_reply(reply: &[u8]) -> Option<Self> {
        let (BatchReply::<()>::Moved(None), limit) = wire::decode(reply)? else { return None };
        Some(limit)
    }

    pub(crate) fn failure(self) -> Failure {
        let kept = match self {
            Self::Count => {
                return Failure::TooLarge(format!(
                    "a node already keeps {SNAPSHOTS_MAX} snapshots; drop one, or share it"
                ));
            }
            Self::Memory => format!("{} MiB of memory", MEMORY_BYTES_MAX >> 20),
            Self::Files => {
                format!("the database's size plus {} MiB on disk", EXTRA_FILE_BYTES_MAX >> 20)
            }
        };
        Failure::SnapshotExpired(format!("it was the oldest when snapshots kept over {kept}"))
    }
}

/// The pins of one snapshot.
struct Entry {
    /// By the number of the group. `None` once the snapshot is released or has met a limit.
    ranges: Option<BTreeMap<u64, Arc<PinnedRange>>>,
    limit: Option<PinLimit>,
    /// Its place in the order of arrival.
    serial: u64,
    /// The end of its lease by the monotonic clock, and that of its life by the agreed time.
    expires_ms: u64,
    expires_unix_ms: u64,
}

#[derive(Default)]
struct State {
    snapshots: BTreeMap<Attempt, Entry>,
    /// The monotonic time at the last call of [`Pins::expire`].
    now_ms: u64,
    last_serial: u64,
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
        let State { snapshots, now_ms, last_serial } = &mut *lock(&self.0);
        let is_full = count_live(snapshots) >= SNAPSHOTS_MAX;
        *last_serial += 1;
        let life_ms = life_ms.saturating_add(MARGIN_MS);
        let entry = snapshots.entry(id).or_insert_with(|| Entry {
            ranges: (!is_full).then(BTreeMap::new),
            limit: is_full.then_some(PinLimit::Count),
            serial: *last_serial,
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

    /// Returns the limit that has cost a snapshot its pins.
    pub(crate) fn limit_of(&self, id: Attempt) -> Option<PinLimit> {
        lock(&self.0).snapshots.get(&id)?.limit
    }

    pub(crate) fn renew(&self, id: Attempt) {
        let State { snapshots, now_ms, .. } = &mut *lock(&self.0);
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
        let released =
            Entry { ranges: None, limit: None, serial: 0, expires_ms, expires_unix_ms: u64::MAX };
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

    /// Drops the snapshots whose life has ended, and the oldest ones beyond a limit on bytes.
    /// `agreed_ms` is the agreed time, if there is one.
    pub(crate) fn expire(&self, now_ms: u64, agreed_ms: Option<u64>) {
        let mut state = lock(&self.0);
        state.now_ms = now_ms;
        let is_live = |it: &Entry| now_ms < it.expires_ms && agreed_ms < Some(it.expires_unix_ms);
        state.snapshots.retain(|_, entry| is_live(entry));
        drop(state);
        self.enforce_byte_limits();
    }

    /// The newest snapshot always stays. Counting and deleting files are slow, so take no lock.
    fn enforce_byte_limits(&self) {
        let pins_of = |(id, entry): (&Attempt, &Entry)| {
            Some((entry.serial, *id, Vec::from_iter(entry.ranges.as_ref()?.values().cloned())))
        };
        let mut live = Vec::from_iter(lock(&self.0).snapshots.iter().filter_map(pins_of));
        if live.len() < 2 {
            return;
        }
        live.sort_unstable_by_key(|(serial, ..)| Reverse(*serial));
        let mut sum = Retained::default();
        for (place, (_, id, pins)) in live.iter().enumerate() {
            pins.iter().for_each(|pin| pin.snapshot.count_retained(&mut sum));
            if let Some(limit) = PinLimit::exceeded_by(&sum).filter(|_| place > 0)
                && let Some(entry) = lock(&self.0).snapshots.get_mut(id)
            {
                (entry.ranges, entry.limit) = (None, Some(limit));
            }
        }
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

    fn add(pins: &Pins, serial: u64, storage: &impl Storage) -> Attempt {
        let id = Attempt { started_ms: 0, router: 0, serial, aborts: 0 };
        let snapshot = storage.snapshot().unwrap().into();
        let (layout, staged, bounds, time_ms, locked, resolved) = Default::default();
        let pin = PinnedRange { snapshot, layout, staged, bounds, time_ms, locked, resolved };
        pins.add(id, 2, pin, (0, 3_600_000));
        id
    }

    #[test]
    fn the_reply_that_names_a_limit_is_stable_and_no_batch_reply() {
        let limits = [PinLimit::Count, PinLimit::Memory, PinLimit::Files];
        for (limit, fixture) in limits.into_iter().zip([[1, 0, 0], [1, 0, 1], [1, 0, 2]]) {
            let mut reply = Vec::new();
            limit.append_to(&mut reply);
            assert_eq!((&reply[..], PinLimit::of_reply(&reply)), (&fixture[..], Some(limit)));
            assert!(wire::decode::<BatchReply>(&reply).is_none());
        }
    }

    #[test]
    fn pins_outlast_their_lease_only_if_they_are_renewed() {
        let pins = Pins::default();
        let ids = [1, 2].map(|serial| add(&pins, serial, &MemoryStorage::default()));
        pins.expire(PIN_LEASE_MS - 1, Some(0));
        pins.renew(ids[0]);
        pins.expire(PIN_LEASE_MS, Some(0));
        assert_eq!(ids.map(|id| pins.get(id, 2).is_some()), [true, false]);
    }
}
