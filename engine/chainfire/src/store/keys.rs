//! Multi-version key index. Every change has a revision, which stays readable until compacted.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;

use super::error::StoreError;
use crate::api::{Event, EventKind, KeyValue};

/// The approximate size of a change in bytes, excluding its key and value.
const CHANGE_OVERHEAD: usize = 128;

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) revision: i64,
    pub(super) created: i64,
    pub(super) version: i64,
    pub(super) lease: i64,
    /// None if the key was deleted.
    pub(super) value: Option<Bytes>,
}

/// All keys.
#[derive(Debug)]
pub(super) struct Keys {
    /// The changes of each key, in order; never empty.
    pub(super) changes: BTreeMap<Bytes, Vec<Change>>,
    /// Which key changed at which revision, since the last compaction.
    pub(super) log: VecDeque<(i64, Bytes)>,
    /// The newest revision.
    pub(super) revision: i64,
    /// Revisions before this one can no longer be read.
    pub(super) compacted: i64,
    /// Changes before this revision that are no longer visible have been dropped, or are about to
    /// be. Never greater than `compacted`.
    pub(super) swept: i64,
    /// The approximate size of all changes, in bytes.
    pub(super) bytes: usize,
}

impl Default for Keys {
    fn default() -> Self {
        let (changes, log) = (BTreeMap::new(), VecDeque::new());
        Self { changes, log, revision: 1, compacted: 0, swept: 0, bytes: 0 }
    }
}

/// The lower and upper bounds of a key range.
type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Returns the key range of a request: `key` alone if `end` is empty, all keys from `key` on if
/// `end` is a zero byte, and otherwise from `key` up to `end`. `None` if the range is empty.
pub(super) fn bounds<'a>(key: &'a [u8], end: &'a [u8]) -> Option<Bounds<'a>> {
    let from = Bound::Included(key);
    match end {
        [] => Some((from, Bound::Included(key))),
        [0] => Some((from, Bound::Unbounded)),
        end => (key < end).then_some((from, Bound::Excluded(end))),
    }
}

/// Whether `candidate` is in the key range of a request.
pub(crate) fn is_within(candidate: &[u8], key: &[u8], end: &[u8]) -> bool {
    match end {
        [] => candidate == key,
        [0] => candidate >= key,
        end => candidate >= key && candidate < end,
    }
}

impl Keys {
    /// Returns the current version of the key, if it exists.
    pub(super) fn get(&self, key: &[u8]) -> Option<KeyValue> {
        let (key, changes) = self.changes.get_key_value(key)?;
        seen(key, changes.last()?)
    }

    /// Calls `visit` with each key that existed at `revision`, until it returns false.
    pub(super) fn visit(
        &self,
        key: &[u8],
        end: &[u8],
        revision: i64,
        mut visit: impl FnMut(&Bytes, &Change) -> bool,
    ) {
        self.visit_all(key, end, revision, |key, change| change.is_none_or(|c| visit(key, c)));
    }

    /// Like `visit`, but includes indexed keys that did not exist at `revision`, because visiting
    /// them also takes time.
    pub(super) fn visit_all(
        &self,
        key: &[u8],
        end: &[u8],
        revision: i64,
        mut visit: impl FnMut(&Bytes, Option<&Change>) -> bool,
    ) {
        let Some(bounds) = bounds(key, end) else { return };
        for (key, changes) in self.changes.range::<[u8], _>(bounds) {
            let change = match changes.last() {
                Some(last) if last.revision <= revision => Some(last),
                _ => {
                    let after = changes.partition_point(|change| change.revision <= revision);
                    after.checked_sub(1).map(|place| &changes[place])
                }
            };
            if !visit(key, change.filter(|change| change.value.is_some())) {
                return;
            }
        }
    }

    /// Puts a value; the revision is that of the transaction.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8], lease: i64, revision: i64) {
        let value = Some(Bytes::copy_from_slice(value));
        self.change(key, revision, |before| Change {
            revision,
            created: before.map_or(revision, |before| before.created),
            version: before.map_or(1, |before| before.version + 1),
            lease,
            value,
        });
    }

    /// Deletes a key that exists.
    pub(super) fn delete(&mut self, key: &[u8], revision: i64) {
        let gone = Change { revision, created: 0, version: 0, lease: 0, value: None };
        self.change(key, revision, |_| gone);
    }

    fn change(&mut self, key: &[u8], revision: i64, new: impl FnOnce(Option<&Change>) -> Change) {
        let key = match self.changes.get_key_value(key) {
            Some((known, _)) => known.clone(),
            // Copy the key, because it shares its receive buffer with many other commands.
            None => Bytes::copy_from_slice(key),
        };
        let changes = self.changes.entry(key.clone()).or_default();
        let change = new(changes.last().filter(|last| last.value.is_some()));
        self.bytes += weight(&key, &change);
        changes.push(change);
        self.log.push_back((revision, key));
    }

    /// Returns the events in a key range from `revision` on, ordered by revision and then by key.
    /// Examines about `changes_max` changes, and never splits a revision. If changes remain, also
    /// returns the revision at which to continue.
    pub(super) fn events(
        &self,
        (key, end): (&[u8], &[u8]),
        revision: i64,
        changes_max: usize,
    ) -> (Vec<Event>, Option<i64>) {
        if end.is_empty() {
            return self.events_of_one(key, revision, changes_max);
        }
        let from = self.log.partition_point(|(at, _)| *at < revision);
        let (mut changed, mut last, mut next) = (Vec::new(), 0, None);
        for (looked, change) in self.log.range(from..).enumerate() {
            if looked >= changes_max && change.0 != last {
                next = Some(change.0);
                break;
            }
            last = change.0;
            if is_within(&change.1, key, end) {
                changed.push(change);
            }
        }
        // This is the only order that can be reproduced after a restart from a snapshot.
        changed.sort_unstable();
        (changed.into_iter().filter_map(|(at, key)| self.event(key, *at)).collect(), next)
    }

    /// Like `events`, for a single key. Reads only that key's history, because other keys may have
    /// changed many times since `revision`.
    fn events_of_one(
        &self,
        key: &[u8],
        revision: i64,
        changes_max: usize,
    ) -> (Vec<Event>, Option<i64>) {
        let Some((key, changes)) = self.changes.get_key_value(key) else {
            return (Vec::new(), None);
        };
        let from = changes.partition_point(|change| change.revision < revision);
        let to = changes.len().min(from.saturating_add(changes_max));
        let events = (from..to).map(|place| event(key, changes, place));
        (events.collect(), changes.get(to).map(|change| change.revision))
    }

    fn event(&self, key: &Bytes, revision: i64) -> Option<Event> {
        let changes = self.changes.get(key)?;
        let place = changes.binary_search_by_key(&revision, |change| change.revision).ok()?;
        Some(event(key, changes, place))
    }

    /// Makes the revisions before `revision` unreadable.
    pub(super) fn compact(&mut self, revision: i64) -> Result<(), StoreError> {
        if revision <= self.compacted {
            return Err(StoreError::Compacted);
        }
        if revision > self.revision {
            return Err(StoreError::FutureRevision);
        }
        self.compacted = revision;
        Ok(())
    }

    /// Drops the changes before `revision` that are no longer visible, examining at most
    /// `changes_max` of them. Returns whether there are more to drop.
    pub(super) fn sweep(&mut self, revision: i64, changes_max: usize) -> bool {
        self.swept = self.swept.max(revision.min(self.compacted));
        let old = self.log.iter().take(changes_max).take_while(|(at, _)| *at < self.swept).count();
        let old: Vec<_> = self.log.drain(..old).collect();
        old.iter().for_each(|(_, key)| self.sweep_key(key));
        old.len() == changes_max
    }

    /// Drops a key's changes up to `swept`. The newest of them is kept, unless it is a deletion.
    fn sweep_key(&mut self, key: &Bytes) {
        let Some(changes) = self.changes.get_mut(key) else { return };
        let after = changes.partition_point(|change| change.revision <= self.swept);
        let Some(newest) = after.checked_sub(1) else { return };
        let is_gone = changes[newest].value.is_none() && changes[newest].revision < self.swept;
        let dead = if is_gone { after } else { newest };
        self.bytes -= changes.drain(..dead).map(|change| weight(key, &change)).sum::<usize>();
        if changes.is_empty() {
            self.changes.remove(key);
        }
    }

    /// Adds a key's changes from a snapshot. Returns false if they are out of order.
    pub(super) fn restore(&mut self, key: &Bytes, changes: Vec<Change>) -> bool {
        let known = self.changes.entry(key.clone()).or_default();
        for change in changes {
            if known.last().is_some_and(|last| last.revision >= change.revision) {
                return false;
            }
            self.bytes += weight(key, &change);
            known.push(change);
        }
        !known.is_empty()
    }

    /// Rebuilds the change log once all changes have been restored.
    pub(super) fn restored(&mut self, revision: i64, compacted: i64) {
        (self.revision, self.compacted, self.swept) = (revision, compacted, compacted);
        let changes = self.changes.iter();
        let all =
            changes.flat_map(|(key, all)| all.iter().map(move |change| (change.revision, key)));
        let mut log: Vec<_> = all.map(|(at, key)| (at, key.clone())).collect();
        log.sort_unstable();
        self.log = log.into();
    }
}

/// The approximate size of a change, in bytes.
pub(super) fn weight(key: &Bytes, change: &Change) -> usize {
    CHANGE_OVERHEAD + key.len() + change.value.as_ref().map_or(0, Bytes::len)
}

/// Returns the watch event for the key's change at index `place`.
fn event(key: &Bytes, changes: &[Change], place: usize) -> Event {
    let prev_kv = place.checked_sub(1).and_then(|before| seen(key, &changes[before]));
    let (kv, mod_revision) = (seen(key, &changes[place]), changes[place].revision);
    let kind = if kv.is_some() { EventKind::Put } else { EventKind::Delete };
    let gone = || KeyValue { key: key.clone(), mod_revision, ..KeyValue::default() };
    Event { kind: kind as i32, kv: Some(kv.unwrap_or_else(gone)), prev_kv }
}

/// The key as it was after a change, if that did not delete it.
pub(super) fn seen(key: &Bytes, change: &Change) -> Option<KeyValue> {
    Some(KeyValue {
        key: key.clone(),
        create_revision: change.created,
        mod_revision: change.revision,
        version: change.version,
        value: change.value.clone()?,
        lease: change.lease,
    })
}
