//! The keys that a replica has recently written, and the routers that want to hear of them. A read
//! of several ranges also needs them, because equal values do not show that a key has not changed.
//!
//! This state is not replicated. It may be ahead of a read, which only makes that more cautious.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use xxhash_rust::xxh3::xxh3_64;

use crate::sync::lock;
use crate::wire::{ChangedKeys, Claim, Mode, Subscriber};

/// A reader's two rounds, or two notices to a subscriber, may be this many writes apart.
const WRITES_MAX: usize = 4096;
/// A subscription that is not renewed ends after this many calls of [`History::expire`].
const SUBSCRIPTION_CHECKS: u8 = 24;

/// The index of an entry, and the hash of a key that it has written.
type Write = (u64, u64);

#[derive(Debug, Default)]
pub(crate) struct History(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    latest: VecDeque<Write>,
    /// Any key may have been written up to this index.
    floor: u64,
    subscriptions: BTreeMap<Subscriber, Subscription>,
}

#[derive(Debug)]
struct Subscription {
    /// It has been told of the writes up to this index.
    told: u64,
    checks_left: u8,
}

/// The writes of the running call of `apply`.
#[derive(Debug, Default)]
pub(crate) struct NewWrites {
    writes: Vec<Write>,
    floor: Option<u64>,
}

impl NewWrites {
    #[inline]
    pub(crate) fn add(&mut self, index: u64, key: &[u8]) {
        self.writes.push((index, key_hash(key)));
    }

    /// Also for a change of the range's bounds.
    pub(crate) fn add_all_keys(&mut self, index: u64) {
        self.floor = Some(index);
    }
}

#[inline]
pub(crate) fn key_hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

impl State {
    /// Drops up to `count` of the oldest writes.
    fn forget(&mut self, count: usize) {
        let last = self.latest.drain(..count.min(self.latest.len())).next_back();
        self.floor = last.map_or(self.floor, |(index, _)| index.max(self.floor));
    }

    fn hashes_since(&self, index: u64) -> Option<impl Iterator<Item = u64>> {
        let later = self.latest.iter().rev().take_while(move |(at, _)| *at > index);
        (self.floor <= index).then(|| later.map(|(_, hash)| *hash))
    }

    fn last_index(&self) -> u64 {
        self.latest.back().map_or(0, |(index, _)| *index).max(self.floor)
    }

    fn changes_since(&self, since: u64) -> ChangedKeys {
        let mut hashes = self.hashes_since(since).map(Vec::from_iter);
        if let Some(hashes) = &mut hashes {
            hashes.sort_unstable();
            hashes.dedup();
        }
        ChangedKeys { since, until: self.last_index().max(since), hashes }
    }
}

impl History {
    /// Call it before a read can see the writes. Returns whether a subscriber must be told.
    pub(crate) fn publish(&self, new: &mut NewWrites) -> bool {
        if new.writes.is_empty() && new.floor.is_none() {
            return false;
        }
        let state = &mut *lock(&self.0);
        state.floor = state.floor.max(new.floor.take().unwrap_or(0));
        state.forget((state.latest.len() + new.writes.len()).saturating_sub(WRITES_MAX));
        state.latest.extend(new.writes.drain(..));
        !state.subscriptions.is_empty()
    }

    /// Frees the memory, so that an idle range without subscribers keeps none.
    pub(crate) fn shrink(&self, new: &mut NewWrites) {
        let state = &mut *lock(&self.0);
        if state.subscriptions.is_empty() {
            state.forget(usize::MAX);
            state.latest = VecDeque::new();
            new.writes.shrink_to_fit();
        }
    }

    /// Returns true only if no entry after `index` has written a key of the claims.
    pub(crate) fn is_unchanged_since(&self, index: u64, claims: &[Claim]) -> bool {
        let mut hashes = Vec::from_iter(claims.iter().map(|claim| key_hash(&claim.key)));
        hashes.sort_unstable();
        let has_span = claims.iter().any(|claim| matches!(claim.mode, Mode::Span(_)));
        let is_claimed = |hash| has_span || hashes.binary_search(&hash).is_ok();
        lock(&self.0).hashes_since(index).is_some_and(|mut later| !later.any(is_claimed))
    }

    /// Begins or renews a subscription, and returns the writes that it has missed.
    pub(crate) fn subscribe(&self, subscriber: Subscriber, since: u64) -> ChangedKeys {
        let state = &mut *lock(&self.0);
        let missed = state.changes_since(since);
        let subscription = Subscription { told: missed.until, checks_left: SUBSCRIPTION_CHECKS };
        state.subscriptions.insert(subscriber, subscription);
        missed
    }

    /// Returns what each subscriber has yet to be told.
    pub(crate) fn take_news(&self) -> Vec<(Subscriber, ChangedKeys)> {
        let state = &mut *lock(&self.0);
        let (mut subscriptions, last) =
            (std::mem::take(&mut state.subscriptions), state.last_index());
        let behind = subscriptions.iter_mut().filter(|(_, it)| it.told < last);
        let tell = |(subscriber, it): (&Subscriber, &mut Subscription)| {
            (*subscriber, state.changes_since(std::mem::replace(&mut it.told, last)))
        };
        let news = behind.map(tell).collect();
        state.subscriptions = subscriptions;
        news
    }

    /// Call it four times a second.
    pub(crate) fn expire(&self) {
        lock(&self.0).subscriptions.retain(|_, subscription| {
            subscription.checks_left -= 1;
            subscription.checks_left > 0
        });
    }
}
