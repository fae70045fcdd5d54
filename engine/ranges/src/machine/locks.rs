//! The locks of a range, in memory. Each is also an item, so it moves with its key.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bounds::{KeyRange, is_before};
use crate::keys::{parse_path, path};
use crate::plant::Plant;
use crate::wire::{self, Attempt, Claim, Holder, Mode, decode_stored};

/// The name of a lock under its key. An exclusive lock has an empty name instead.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum LockName {
    Shared(Attempt),
    /// Under the first key of the span. Its end follows the holder.
    Span(Attempt),
    /// Under the first key of the range.
    Pause,
}

impl LockName {
    pub(super) fn path(self, key: &[u8]) -> Vec<u8> {
        path(key, &wire::encode(&self))
    }

    /// Returns whether this is the path of a span lock that starts at `start`.
    pub(super) fn is_span_from(path: &[u8], start: &[u8]) -> bool {
        let (key, name) = parse_path(path);
        key == start && matches!(wire::decode(name), Some(Self::Span(_)))
    }
}

/// The disjoint spans of one attempt: the holder and the end of each, by its start.
type Spans = BTreeMap<Bytes, (Holder, Option<Bytes>)>;

#[derive(Clone, Debug, Default)]
pub(super) struct Locks {
    exclusive: BTreeMap<Bytes, Holder>,
    shared: BTreeMap<Bytes, BTreeMap<Attempt, Holder>>,
    spans: BTreeMap<Attempt, Spans>,
    /// The first key of the range, and the snapshot that keeps all its transactions from
    /// committing.
    pause: Option<(Bytes, Holder)>,
}

impl Locks {
    /// Follows the change of an item.
    pub(super) fn update(&mut self, path: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        let (key, name) = parse_path(path);
        if name.is_empty() {
            set(&mut self.exclusive, key, value.map(decode_stored).transpose()?);
            return Ok(());
        }
        match decode_stored(name)? {
            LockName::Shared(attempt) => {
                set_nested(&mut self.shared, key, attempt, value.map(decode_stored).transpose()?);
            }
            LockName::Span(attempt) => {
                set_nested(&mut self.spans, attempt, key, value.map(decode_stored).transpose()?);
            }
            LockName::Pause => {
                self.pause = value.map(decode_stored).transpose()?.map(|holder| (key, holder));
            }
        }
        Ok(())
    }

    /// Forgets the locks that are stored under `end` or a later key.
    pub(super) fn truncate(&mut self, end: &[u8]) {
        self.exclusive.retain(|key, _| key[..] < *end);
        self.shared.retain(|key, _| key[..] < *end);
        self.spans.values_mut().for_each(|spans| spans.retain(|start, _| start[..] < *end));
        self.spans.retain(|_, spans| !spans.is_empty());
    }

    /// Returns each lock with the key under which it is stored.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Bytes, &Holder)> {
        let shared =
            self.shared.iter().flat_map(|(key, all)| all.values().map(move |it| (key, it)));
        let spans = self.spans.values().flatten().map(|(start, (holder, _))| (start, holder));
        self.exclusive.iter().chain(shared).chain(spans).chain(self.pause())
    }

    pub(super) fn len(&self) -> usize {
        let shared: usize = self.shared.values().map(BTreeMap::len).sum();
        let spans: usize = self.spans.values().map(BTreeMap::len).sum();
        self.exclusive.len() + shared + spans + usize::from(self.pause.is_some())
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.exclusive.is_empty()
            && self.shared.is_empty()
            && self.spans.is_empty()
            && self.pause.is_none()
    }

    pub(super) fn exclusive(&self) -> &BTreeMap<Bytes, Holder> {
        &self.exclusive
    }

    pub(super) fn pause(&self) -> Option<(&Bytes, &Holder)> {
        self.pause.as_ref().map(|(key, holder)| (key, holder))
    }

    /// Returns the holders of all locks that cover `key`.
    pub(super) fn holders<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Holder> {
        let shared = self.shared.get(key).into_iter().flat_map(BTreeMap::values);
        let spans = self.spans.values().filter_map(|spans| Some(covering(spans, key)?.1));
        self.exclusive.get(key).into_iter().chain(shared).chain(spans)
    }

    pub(super) fn is_held_by(&self, key: &[u8], attempt: Attempt) -> bool {
        self.holders(key).any(|holder| holder.attempt == attempt)
    }

    pub(super) fn has_shared(&self, key: &[u8], attempt: Attempt) -> bool {
        self.shared.get(key).is_some_and(|holders| holders.contains_key(&attempt))
    }

    /// The holder of such a lock may have committed, so the rows of its key are unknown.
    #[inline]
    pub(super) fn is_write_locked(&self, key: &[u8]) -> bool {
        self.exclusive.get(key).is_some_and(|holder| holder.writes)
            && !Plant::ReadIgnoresLocks.is_enabled()
    }

    /// Returns the exclusive locks on the keys of a claim, in ascending order.
    pub(super) fn exclusive_within(
        &self,
        claim: &Claim,
    ) -> impl Iterator<Item = (&Bytes, &Holder)> {
        within(&self.exclusive, claim)
    }

    /// Returns the first key of a claim that another attempt keeps it from locking.
    pub(super) fn blocker(&self, claim: &Claim, attempt: Attempt) -> Option<(Bytes, Holder)> {
        let is_other = |holder: &Holder| holder.attempt != attempt;
        let (key, holder) = match claim.mode {
            Mode::Exclusive => (&claim.key, self.holders(&claim.key).find(|it| is_other(it))?),
            _ if Plant::CheckOvertakesLock.is_enabled() => return None,
            _ => self.exclusive_within(claim).find(|(_, holder)| is_other(holder))?,
        };
        Some((key.clone(), holder.clone()))
    }

    /// Returns the first key from `start` on that any lock covers.
    pub(super) fn first_locked<'a>(&'a self, start: &'a Bytes) -> Option<&'a Bytes> {
        if self.holders(start).next().is_some() {
            return Some(start);
        }
        let spans = self.spans.values().map(|spans| first_from(spans, start));
        let keys = [first_from(&self.exclusive, start), first_from(&self.shared, start)];
        keys.into_iter().chain(spans).flatten().min()
    }

    /// Returns the spans of an attempt that have one of `keys`, in ascending order.
    pub(super) fn spans_of(&self, attempt: Attempt, keys: &KeyRange) -> Vec<KeyRange> {
        let Some(spans) = self.spans.get(&attempt) else { return Vec::new() };
        let first = covering(spans, keys.start()).map_or(keys.start(), |(start, _, _)| start);
        let found = spans.range::<Bytes, _>(first..).take_while(|it| is_before(it.0, keys.end()));
        found.map(|(start, (_, end))| KeyRange::new(start.clone(), end.clone())).collect()
    }

    /// Returns the spans that have both `key` and a lower one.
    pub(super) fn spans_across(&self, key: &[u8]) -> Vec<(KeyRange, Holder)> {
        let found = self.spans.values().filter_map(|spans| covering(spans, key));
        let owned = |(start, holder, end): (&Bytes, &Holder, Option<&Bytes>)| {
            (KeyRange::new(start.clone(), end.cloned()), holder.clone())
        };
        found.filter(|(start, _, _)| start[..] < *key).map(owned).collect()
    }
}

/// Returns the entries for the keys of a claim.
pub(super) fn within<'a, T>(
    by_key: &'a BTreeMap<Bytes, T>,
    claim: &Claim,
) -> impl Iterator<Item = (&'a Bytes, &'a T)> + use<'a, T> {
    let end = match &claim.mode {
        Mode::Shared | Mode::Exclusive => Included(&claim.key),
        Mode::Span(Some(end)) => Excluded(end.max(&claim.key)),
        Mode::Span(None) => Unbounded,
    };
    by_key.range::<Bytes, _>((Included(&claim.key), end))
}

/// Returns the start, the holder and the end of the span that has `key`.
fn covering<'a>(
    spans: &'a Spans,
    key: &[u8],
) -> Option<(&'a Bytes, &'a Holder, Option<&'a Bytes>)> {
    let (start, (holder, end)) = spans.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
    is_before(key, end.as_ref()).then_some((start, holder, end.as_ref()))
}

fn first_from<'a, T>(by_key: &'a BTreeMap<Bytes, T>, start: &Bytes) -> Option<&'a Bytes> {
    by_key.range::<Bytes, _>(start..).next().map(|(key, _)| key)
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

/// Keeps no empty inner map.
fn set_nested<A: Ord + Clone, B: Ord, V>(
    map: &mut BTreeMap<A, BTreeMap<B, V>>,
    outer: A,
    inner: B,
    value: Option<V>,
) {
    let entries = map.entry(outer.clone()).or_default();
    set(entries, inner, value);
    if entries.is_empty() {
        map.remove(&outer);
    }
}
