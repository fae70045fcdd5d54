//! The watches registered on this member.
//!
//! A watch is a cursor into the store's history, not a queue. A matching change wakes its stream,
//! which fetches events at its own pace. After a failure, a client can resume from a revision on
//! any member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;

use crate::api::Event;
use crate::store::{Store, is_within};

/// Changes examined per watch in one step.
const SCAN_MAX: usize = 1000;
/// Approximate maximum events per stream in one step.
const TAKE_MAX: usize = 1000;
/// Cursor of a watch whose start revision was already compacted.
const COMPACTED: i64 = -1;

/// Stream ID and watch ID within that stream.
type WatchId = (u64, i64);
type ByKey = BTreeMap<Bytes, BTreeSet<WatchId>>;

#[derive(Debug)]
struct Watch {
    key: Bytes,
    end: Bytes,
    /// The first revision that may have undelivered events.
    due: Option<i64>,
}

/// The watches of one gRPC stream.
#[derive(Debug)]
struct Stream {
    wake: Arc<Notify>,
    /// Watches that may have undelivered events.
    due: BTreeSet<i64>,
    /// The permissions have changed since all its watches were last checked.
    is_unchecked: bool,
}

/// The next delivery for a watch.
#[derive(Debug, PartialEq)]
pub(crate) enum WatchUpdate {
    /// Matching events, in revision order.
    Events(Vec<Event>),
    /// The watch was cancelled because history is compacted up to this revision.
    Compacted(i64),
}

/// Whether a range holds the keys that begin with `key`, and no others.
fn is_prefix(key: &[u8], end: &[u8]) -> bool {
    let last = key.iter().rposition(|byte| *byte < u8::MAX);
    last.is_some_and(|last| {
        let (start, next) = (&key[..last], key[last] + 1);
        end.split_last() == Some((&next, start))
    })
}

fn forget(all: &mut ByKey, key: &Bytes, id: WatchId) {
    if let Some(others) = all.get_mut(key) {
        others.remove(&id);
        if others.is_empty() {
            all.remove(key);
        }
    }
}

/// All watches of a member.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    streams: BTreeMap<u64, Stream>,
    last_stream: u64,
    watches: BTreeMap<WatchId, Watch>,
    /// Single-key watches.
    single: ByKey,
    /// Prefix watches by prefix length, so that matching cost is independent of their number.
    prefixes: BTreeMap<usize, ByKey>,
    /// Other range watches, each compared with every change.
    ranges: BTreeSet<WatchId>,
    /// The revision up to which streams have been notified.
    notified: i64,
}

impl Watches {
    /// Registers a stream and returns its ID. `wake` is notified when it has events.
    pub(crate) fn open(&mut self, wake: Arc<Notify>) -> u64 {
        self.last_stream += 1;
        self.streams
            .insert(self.last_stream, Stream { wake, due: BTreeSet::new(), is_unchecked: false });
        self.last_stream
    }

    /// Removes a stream and its watches.
    pub(crate) fn close(&mut self, stream: u64) {
        self.streams.remove(&stream);
        self.ids_of(stream).into_iter().for_each(|id| self.remove((stream, id)));
    }

    /// Adds a watch starting at revision `from`, which may be in the future.
    pub(crate) fn add(&mut self, store: &Store, id: WatchId, key: Bytes, end: Bytes, from: i64) {
        if end.is_empty() {
            self.single.entry(key.clone()).or_default().insert(id);
        } else if is_prefix(&key, &end) {
            let as_long = self.prefixes.entry(key.len()).or_default();
            as_long.entry(key.clone()).or_default().insert(id);
        } else {
            self.ranges.insert(id);
        }
        let due = Some(if from < store.compacted() { COMPACTED } else { from });
        self.watches.insert(id, Watch { key, end, due });
        if from <= self.notified {
            self.wake(id);
        }
    }

    pub(crate) fn remove(&mut self, id: WatchId) {
        let Some(watch) = self.watches.remove(&id) else { return };
        if watch.end.is_empty() {
            forget(&mut self.single, &watch.key, id);
        } else if is_prefix(&watch.key, &watch.end) {
            let length = watch.key.len();
            if let Some(as_long) = self.prefixes.get_mut(&length) {
                forget(as_long, &watch.key, id);
                if as_long.is_empty() {
                    self.prefixes.remove(&length);
                }
            }
        } else {
            self.ranges.remove(&id);
        }
    }

    /// Returns a watch's key and range end.
    pub(crate) fn range(&self, id: WatchId) -> Option<(&Bytes, &Bytes)> {
        self.watches.get(&id).map(|watch| (&watch.key, &watch.end))
    }

    /// Wakes all streams, so that their permissions are checked again.
    pub(crate) fn mark_unchecked(&mut self) {
        for stream in self.streams.values_mut() {
            stream.is_unchecked = true;
            stream.wake.notify_one();
        }
    }

    /// Returns the IDs of a stream's watches, once after each [`Watches::mark_unchecked`].
    pub(crate) fn take_unchecked(&mut self, stream: u64) -> Vec<i64> {
        if !self.streams.get_mut(&stream).is_some_and(|it| std::mem::take(&mut it.is_unchecked)) {
            return Vec::new();
        }
        self.ids_of(stream)
    }

    fn ids_of(&self, stream: u64) -> Vec<i64> {
        self.watches.range((stream, i64::MIN)..=(stream, i64::MAX)).map(|(id, _)| id.1).collect()
    }

    fn wake(&mut self, (stream, watch): WatchId) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.due.insert(watch);
            stream.wake.notify_one();
        }
    }

    /// Wakes the streams affected by changes since the last call.
    pub(crate) fn notify(&mut self, store: &Store) {
        let from = self.notified + 1;
        self.notified = store.revision();
        if self.watches.is_empty() || from > self.notified {
            return;
        }
        if from < store.swept() {
            // A snapshot skipped these changes, so any watch may be affected.
            let all: Vec<_> = self.watches.keys().copied().collect();
            all.into_iter().for_each(|id| self.mark_due(id, from));
            return;
        }
        for (revision, key) in store.changed(from) {
            let within = |id: &&WatchId| {
                self.watches.get(id).is_some_and(|watch| is_within(key, &watch.key, &watch.end))
            };
            let ranges = self.ranges.iter().filter(within);
            let as_long = self.prefixes.range(..=key.len());
            let prefixes = as_long.filter_map(|(length, all)| all.get(&key[..*length])).flatten();
            let single = self.single.get(key).into_iter().flatten();
            let ids = ranges.chain(prefixes).chain(single);
            for id in ids.copied().collect::<Vec<_>>() {
                self.mark_due(id, revision);
            }
        }
    }

    fn mark_due(&mut self, id: WatchId, revision: i64) {
        let is_awake = self.streams.get(&id.0).is_some_and(|stream| stream.due.contains(&id.1));
        if let Some(watch) = self.watches.get_mut(&id).filter(|_| !is_awake) {
            // No earlier change matched, so skip history that may have been compacted.
            watch.due = watch.due.max(Some(revision));
            self.wake(id);
        }
    }

    /// Returns a stream's pending updates by watch ID, and whether more may remain.
    pub(crate) fn take(&mut self, store: &Store, stream: u64) -> (Vec<(i64, WatchUpdate)>, bool) {
        let (mut all, mut events, mut late) = (Vec::new(), 0, false);
        while events < TAKE_MAX && !late {
            let due = |watches: &mut Self| watches.streams.get_mut(&stream)?.due.pop_first();
            let Some(id) = due(self) else { return (all, false) };
            let taken = self.take_one(store, (stream, id));
            events += match &taken {
                Some(WatchUpdate::Events(events)) => events.len(),
                _ => 1,
            };
            all.extend(taken.map(|taken| (id, taken)));
            // Yield after a watch that is catching up on a long history.
            late = self.watches.get(&(stream, id)).is_some_and(|watch| watch.due.is_some());
        }
        (all, true)
    }

    fn take_one(&mut self, store: &Store, id: WatchId) -> Option<WatchUpdate> {
        let watch = self.watches.get_mut(&id)?;
        let due = watch.due.filter(|due| *due <= store.revision())?;
        if due < store.swept().max(0) {
            self.remove(id);
            return Some(WatchUpdate::Compacted(store.compacted()));
        }
        let (events, rest) = store.events((&watch.key, &watch.end), due, SCAN_MAX);
        watch.due = rest;
        if rest.is_some() {
            self.wake(id);
        }
        Some(WatchUpdate::Events(events))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use raft_core::Index;

    use super::*;
    use crate::api::{CompactionRequest, PutRequest};
    use crate::store::Command;
    use crate::store::command::What;

    fn apply(store: &mut Store, what: What) {
        store.apply(Index(0), &Command { what: Some(what) }.encode_to_vec().into()).unwrap();
    }

    fn put(store: &mut Store, key: &str) {
        let key = Bytes::copy_from_slice(key.as_bytes());
        apply(store, What::Put(PutRequest { key, ..PutRequest::default() }));
    }

    fn compact(store: &mut Store, revision: i64) {
        apply(store, What::Compact(CompactionRequest { revision, physical: false }));
    }

    /// The revisions of the events that each watch of a stream receives.
    fn taken(watches: &mut Watches, store: &Store, stream: u64) -> BTreeMap<i64, Vec<i64>> {
        let (mut all, mut more) = (BTreeMap::<i64, Vec<i64>>::new(), true);
        while more {
            let taken = watches.take(store, stream);
            more = taken.1;
            for (id, taken) in taken.0 {
                let WatchUpdate::Events(events) = taken else { panic!("{taken:?}") };
                let revisions = events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision);
                all.entry(id).or_default().extend(revisions);
            }
        }
        all
    }

    #[test]
    fn a_watch_sees_every_change_of_its_keys_once_and_in_order() {
        let (mut store, mut watches) = (Store::default(), Watches::default());
        (0..7500).for_each(|n| put(&mut store, ["a", "b", "c"][n % 3]));
        watches.notify(&store);
        let stream = watches.open(Arc::default());
        watches.add(&store, (stream, 1), "a".into(), Bytes::new(), 2);
        watches.add(&store, (stream, 2), "a".into(), "b".into(), 2);
        let next = store.revision() + 1;
        watches.add(&store, (stream, 3), "b".into(), vec![0].into(), next);
        let due: Vec<i64> = (2..7502).filter(|revision| (revision - 2) % 3 == 0).collect();
        let all = BTreeMap::from([(1, due.clone()), (2, due)]);
        assert_eq!(taken(&mut watches, &store, stream), all);
        assert_eq!(watches.take(&store, stream), (Vec::new(), false));
        ["a", "c", "a"].into_iter().for_each(|key| put(&mut store, key));
        watches.notify(&store);
        let all = BTreeMap::from([(1, vec![7502, 7504]), (2, vec![7502, 7504]), (3, vec![7503])]);
        assert_eq!(taken(&mut watches, &store, stream), all);
        watches.close(stream);
        let none = watches.single.is_empty() && watches.ranges.is_empty();
        assert!(none && watches.prefixes.is_empty());
        assert!(watches.watches.is_empty() && watches.streams.is_empty());
    }

    #[test]
    fn each_change_wakes_whom_it_concerns_and_nobody_else() {
        let keys = ["a", "ab", "abc", "b", "ba", "c"];
        let ends = ["", "\0", "b", "ac", "abd", "bb", "c", "d"];
        let (mut store, mut watches) = (Store::default(), Watches::default());
        let stream = watches.open(Arc::default());
        let all = keys.iter().flat_map(|key| ends.iter().map(move |end| (*key, *end)));
        let all: Vec<_> = (0..).zip(all).collect();
        for (id, (key, end)) in &all {
            watches.add(&store, (stream, *id), (*key).into(), (*end).into(), 2);
        }
        assert!(watches.prefixes.len() == 3 && !watches.ranges.is_empty());
        for changed in ["a", "abc", "abcd", "b", "bab", "bb", "zoo"] {
            put(&mut store, changed);
            watches.notify(&store);
            let woken: Vec<i64> = taken(&mut watches, &store, stream).into_keys().collect();
            let within = |(_, (key, end)): &&(i64, (&str, &str))| {
                is_within(changed.as_bytes(), key.as_bytes(), end.as_bytes())
            };
            let due: Vec<i64> = all.iter().filter(within).map(|(id, _)| *id).collect();
            assert_eq!(woken, due, "{changed}");
        }
    }

    #[test]
    fn a_watch_that_nothing_concerned_for_long_has_missed_nothing() {
        let (mut store, mut watches) = (Store::default(), Watches::default());
        let stream = watches.open(Arc::default());
        let next = store.revision() + 1;
        watches.add(&store, (stream, 1), "a".into(), Bytes::new(), next);
        watches.add(&store, (stream, 2), "a".into(), Bytes::new(), 9);
        let bury = |store: &mut Store, watches: &mut Watches, revision| {
            compact(store, revision);
            store.sweep(revision, 100);
            watches.notify(store);
        };
        (0..5).for_each(|_| put(&mut store, "b"));
        watches.notify(&store);
        bury(&mut store, &mut watches, 6);
        put(&mut store, "a");
        watches.notify(&store);
        assert_eq!(taken(&mut watches, &store, stream), BTreeMap::from([(1, vec![7])]));
        (0..4).for_each(|_| put(&mut store, "b"));
        watches.notify(&store);
        bury(&mut store, &mut watches, 11);
        put(&mut store, "a");
        watches.notify(&store);
        let both = BTreeMap::from([(1, vec![12]), (2, vec![12])]);
        assert_eq!(taken(&mut watches, &store, stream), both);
    }

    #[test]
    fn a_watch_of_what_was_forgotten_is_told_so() {
        let (mut store, mut watches) = (Store::default(), Watches::default());
        let stream = watches.open(Arc::default());
        watches.add(&store, (stream, 1), "a".into(), Bytes::new(), 2);
        (0..9).for_each(|_| put(&mut store, "a"));
        compact(&mut store, 6);
        watches.notify(&store);
        watches.add(&store, (stream, 2), "a".into(), Bytes::new(), 5);
        watches.add(&store, (stream, 3), "a".into(), Bytes::new(), 6);
        // Existing watches have time to receive events that were compacted immediately.
        let (all, _) = watches.take(&store, stream);
        let counts = all.iter().map(|(id, taken)| match taken {
            WatchUpdate::Events(events) => (*id, events.len()),
            WatchUpdate::Compacted(revision) => (*id, *revision as usize * 100),
        });
        assert_eq!(counts.collect::<Vec<_>>(), [(1, 9), (2, 600), (3, 5)]);

        // That time is limited, and a snapshot may cover events that this member never saw.
        put(&mut store, "b");
        compact(&mut store, 11);
        put(&mut store, "a");
        store.sweep(11, 100);
        watches.notify(&store);
        assert_eq!(
            taken(&mut watches, &store, stream),
            BTreeMap::from([(1, vec![12]), (3, vec![12])])
        );
        (0..5).for_each(|_| put(&mut store, "b"));
        compact(&mut store, 17);
        store.sweep(17, 100);
        watches.notify(&store);
        let both = vec![(1, WatchUpdate::Compacted(17)), (3, WatchUpdate::Compacted(17))];
        assert_eq!(watches.take(&store, stream), (both, false));
    }
}
