//! What the leader of a range knows of the timers and messages that come next.
//!
//! The stored items are ordered by key, and may be millions. An agenda has a bounded number of
//! *hints* in memory. A hint may be stale, because the range checks each request.
//!
//! # Invariants
//! - After a load, each timer before `complete_ms` has a hint, or a request for its key
//!   is in flight.
//! - A channel without a hint is found by the next search.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;

use crate::outbox::Timer;
use crate::sync::lock;

/// A load starts this long before the hints run out.
const LOAD_LEAD_MS: u64 = 5000;

#[derive(Debug, Default)]
pub(crate) struct Agenda {
    /// The most hints of each kind.
    capacity: usize,
    /// Each with whether its command frees space.
    timers: BTreeMap<Timer, bool>,
    complete_ms: u64,
    /// A load has begun. Until then, only new timers have hints.
    has_loaded: bool,
    is_loading: bool,
    /// The earliest timer that has failed during the load, which must still read the later ones.
    failed_ms: Option<u64>,
    /// The number of requests in flight for each due time.
    firing: BTreeMap<u64, usize>,
    /// The keys whose requests wait for a lock, the number of those requests, and that of the hints
    /// that are postponed.
    locked: BTreeMap<Bytes, LockedKey>,
    lock_waits: usize,
    postponed_count: usize,
    /// By target: the senders, each with the size of its messages.
    channels: BTreeMap<Bytes, BTreeMap<Bytes, u64>>,
    channel_count: usize,
    /// The targets of `channels` that the courier has not taken, in the order of their turns.
    ready: VecDeque<Bytes>,
    taken: BTreeSet<Bytes>,
    /// The taken targets that get no hints.
    stalled: BTreeSet<Bytes>,
    has_dropped_channel: bool,
    /// When the oldest message that the last search has found was sent.
    oldest_message_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct LockedKey {
    waits: usize,
    /// Its hints that have become due since the first wait, and the earliest that has not fitted.
    postponed: BTreeMap<Timer, bool>,
    dropped_ms: Option<u64>,
}

/// A reference to an agenda, which ends when its node no longer leads the range.
#[derive(Clone, Debug, Default)]
pub(crate) struct AgendaHandle(Weak<Mutex<Agenda>>);

impl AgendaHandle {
    pub(crate) fn new(agenda: &Arc<Mutex<Agenda>>) -> Self {
        Self(Arc::downgrade(agenda))
    }

    pub(crate) fn with<T>(&self, access: impl FnOnce(&mut Agenda) -> T) -> Option<T> {
        self.0.upgrade().map(|agenda| access(&mut lock(&agenda)))
    }
}

impl Agenda {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity, complete_ms: u64::MAX, ..Self::default() }
    }

    pub(crate) fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity;
    }

    /// Returns the number of items that one page of a load or a search may examine.
    pub(crate) fn page_items(&self) -> usize {
        self.capacity / 4
    }

    /// Returns whether a timer needs a hint.
    pub(crate) fn covers(&self, timer: &Timer) -> bool {
        timer.due_ms < self.complete_ms
    }

    pub(crate) fn add_timer(&mut self, timer: Timer, frees_space: bool) {
        if self.covers(&timer) {
            self.timers.insert(timer, frees_space);
        }
        while self.timers.len() > self.capacity {
            let dropped = self.timers.pop_last().map(|(timer, _)| timer.due_ms);
            self.complete_ms = self.complete_ms.min(dropped.unwrap_or(0));
        }
    }

    pub(crate) fn remove_timer(&mut self, timer: &Timer) {
        self.timers.remove(timer);
    }

    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.timers.keys().next().map(|timer| timer.due_ms)
    }

    /// Takes a hint that is due. [`Agenda::finish_timer`] must follow.
    pub(crate) fn take_timer(&mut self, time_ms: u64) -> Option<(Timer, bool)> {
        loop {
            let first = self.timers.first_entry().filter(|it| it.key().due_ms <= time_ms)?;
            let (timer, frees_space) = first.remove_entry();
            match self.locked.get_mut(&timer.key) {
                None => {
                    *self.firing.entry(timer.due_ms).or_default() += 1;
                    return Some((timer, frees_space));
                }
                Some(key) if self.postponed_count < self.capacity => {
                    let is_new = key.postponed.insert(timer, frees_space).is_none();
                    self.postponed_count += usize::from(is_new);
                }
                Some(key) => {
                    key.dropped_ms = key.dropped_ms.into_iter().chain([timer.due_ms]).min()
                }
            }
        }
    }

    /// Notes that the request for a timer waits for a lock, and postpones the key's other timers.
    /// [`Agenda::end_lock_wait`] must follow.
    pub(crate) fn begin_lock_wait(&mut self, key: Bytes) {
        self.locked.entry(key).or_default().waits += 1;
        self.lock_waits += 1;
    }

    pub(crate) fn end_lock_wait(&mut self, key: Bytes) {
        let Entry::Occupied(mut locked) = self.locked.entry(key) else {
            unreachable!("the wait has begun");
        };
        locked.get_mut().waits -= 1;
        self.lock_waits -= 1;
        if locked.get().waits == 0 {
            let LockedKey { postponed, dropped_ms, .. } = locked.remove();
            self.postponed_count -= postponed.len();
            postponed.into_iter().for_each(|(timer, frees)| self.add_timer(timer, frees));
            dropped_ms.into_iter().for_each(|due_ms| self.reload_from(due_ms));
        }
    }

    /// Returns the number of requests for timers that wait for a lock.
    pub(crate) fn lock_waits(&self) -> usize {
        self.lock_waits
    }

    pub(crate) fn finish_timer(&mut self, due_ms: u64, has_succeeded: bool) {
        self.firing.entry(due_ms).and_modify(|count| *count -= 1);
        if self.firing.get(&due_ms) == Some(&0) {
            self.firing.remove(&due_ms);
        }
        if !has_succeeded {
            self.reload_from(due_ms);
        }
    }

    /// Has a later load find the timers from this time on.
    fn reload_from(&mut self, due_ms: u64) {
        match self.is_loading {
            true => self.failed_ms = self.failed_ms.into_iter().chain([due_ms]).min(),
            false => self.complete_ms = self.complete_ms.min(due_ms),
        }
    }

    /// Returns whether the caller must now read all timers, and then call [`Agenda::finish_load`].
    pub(crate) fn begin_load(&mut self, time_ms: u64) -> bool {
        let is_exhausted = self.timers.len() < self.capacity / 2
            || self.next_due_ms().is_some_and(|due_ms| due_ms > self.complete_ms);
        let is_needed = is_exhausted && self.complete_ms <= time_ms.saturating_add(LOAD_LEAD_MS);
        let is_due = !self.has_loaded || !self.is_loading && is_needed;
        if is_due {
            (self.has_loaded, self.is_loading, self.complete_ms) = (true, true, u64::MAX);
        }
        is_due
    }

    /// Returns the time from which on the load can omit timers, or `None` while it must wait for
    /// the due ones to fire.
    pub(crate) fn load_limit_ms(&self, time_ms: u64) -> Option<u64> {
        let middle = self.timers.keys().nth(self.capacity / 2);
        middle.is_none_or(|timer| timer.due_ms > time_ms).then_some(self.complete_ms)
    }

    pub(crate) fn finish_load(&mut self, has_succeeded: bool) {
        self.is_loading = false;
        let failed_ms = self.failed_ms.take().unwrap_or(u64::MAX);
        self.complete_ms = if has_succeeded { self.complete_ms.min(failed_ms) } else { 0 };
    }

    /// Drops the hints of a range that seems to have no timer. One that is not committed yet is
    /// found by a new load.
    pub(crate) fn drop_timers(&mut self) {
        if !self.timers.is_empty() && !self.is_loading {
            (self.timers, self.has_loaded) = Default::default();
        }
    }

    /// One slow target gets only a part of the capacity.
    pub(crate) fn add_channel(&mut self, sender: Bytes, target: Bytes, bytes: u64) {
        if self.stalled.contains(&target) {
            return;
        }
        let queued = self.channels.get(&target).map_or(0, BTreeMap::len);
        if self.channel_count >= self.capacity || queued >= self.capacity / 2 {
            self.has_dropped_channel = true;
            return;
        }
        if queued == 0 && !self.taken.contains(&target) {
            self.ready.push_back(target.clone());
        }
        let senders = self.channels.entry(target).or_default();
        self.channel_count += usize::from(senders.insert(sender, bytes).is_none());
    }

    /// Returns whether a page of a search fits.
    pub(crate) fn has_room_for_channels(&self) -> bool {
        self.channel_count + self.page_items() <= self.capacity
    }

    /// Takes the next target that has hints. [`Agenda::finish_target`] must follow.
    pub(crate) fn take_target(&mut self) -> Option<Bytes> {
        self.ready.pop_front().inspect(|target| _ = self.taken.insert(target.clone()))
    }

    /// Removes the hints of a taken target, and returns them.
    pub(crate) fn take_channels(&mut self, target: &Bytes) -> BTreeMap<Bytes, u64> {
        let senders = self.channels.remove(target).unwrap_or_default();
        self.channel_count -= senders.len();
        senders
    }

    /// Drops the hints of a taken target, and its later ones until it is finished.
    pub(crate) fn stall_target(&mut self, target: &Bytes) {
        self.take_channels(target);
        self.stalled.insert(target.clone());
    }

    /// Returns whether the target was stalled.
    pub(crate) fn finish_target(&mut self, target: Bytes) -> bool {
        self.taken.remove(&target);
        let was_stalled = self.stalled.remove(&target);
        if self.channels.contains_key(&target) {
            self.ready.push_back(target);
        }
        was_stalled
    }

    /// Notes that the running search may have passed a channel that has no hint.
    pub(crate) fn note_overflow(&mut self) {
        self.has_dropped_channel = true;
    }

    /// Returns whether a channel has found no room since the last call.
    pub(crate) fn take_overflow(&mut self) -> bool {
        std::mem::take(&mut self.has_dropped_channel)
    }

    pub(crate) fn set_oldest_message(&mut self, sent_ms: Option<u64>) {
        self.oldest_message_ms = sent_ms;
    }

    /// Returns when the oldest known timer or message has become due, or will.
    pub(crate) fn oldest_ms(&self) -> Option<u64> {
        let firing = self.firing.keys().next().copied();
        [self.next_due_ms(), firing, self.oldest_message_ms].into_iter().flatten().min()
    }

    pub(crate) fn is_firing(&self) -> bool {
        !self.firing.is_empty()
    }

    /// Returns whether all timers up to this time are known to have fired.
    pub(crate) fn has_fired_all(&self, time_ms: u64) -> bool {
        let is_complete = self.has_loaded && !self.is_loading && self.complete_ms > time_ms;
        is_complete && !self.is_firing() && self.next_due_ms().is_none_or(|it| it > time_ms)
    }
}
