//! Tells the jobs of a router that their keys have changed.
//!
//! A job *listens* to a key. The router has one *feed* for each range with listeners: a
//! subscription at its leader, which sends the hashes of the keys that it writes. Notices can get
//! lost, so each renewal of the subscription also fetches the missed ones.
//!
//! # Invariants
//! - Each write after a feed's `start` and up to its `position` has alerted its listeners.
//! - A feed that cannot keep this promise ends, and alerts all its listeners.

use std::collections::{BTreeMap, BTreeSet};

use engine::{GroupId, NodeId, Op};

use super::link::{Event, Link, Shared, WaitId};
use crate::error::Failure;
use crate::plant::Plant;
use crate::registry::key_hash;
use crate::wire::{self, ChangedKeys, Query, Subscriber, Version};

/// Well below the life of a subscription. After a failover, only a renewal finds the new leader.
const RENEWAL_MS: u64 = 1000;
/// The pause before the listeners of a range that has failed ask again.
const FAILURE_PAUSE_MS: u64 = 100;
/// More listeners of one notice read in batches, and not each from its sender.
const DIRECT_READS_MAX: usize = 32;

/// The hash of a listener's key, and its number.
type ListenerId = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Feeds {
    by_range: BTreeMap<u64, Feed>,
    listeners: BTreeMap<ListenerId, State>,
    last_number: u64,
}

#[derive(Debug)]
struct Feed {
    number: u64,
    start: u64,
    position: u64,
    listeners: BTreeSet<ListenerId>,
}

#[derive(Debug, Default)]
struct State {
    /// The range of the feed to which it is attached.
    range: Option<u64>,
    alert: Option<Alert>,
    wait: Option<WaitId>,
}

/// The key of a listener may have changed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Alert {
    /// A node whose replica has reported the change, and a version that has it.
    pub(super) source: Option<(NodeId, Version)>,
    /// A version that has a write of the key, unless the feed has only ended.
    pub(super) written: Option<Version>,
}

/// Alerts the listeners of the notices that have arrived.
pub(super) fn receive(shared: &mut Shared) {
    if !shared.feeds.by_range.is_empty() {
        for notice in shared.registry.mail().take_notices(shared.router) {
            advance(shared, notice.range, notice.keys, Some(NodeId(notice.node)));
        }
    }
}

fn advance(shared: &mut Shared, range: u64, keys: ChangedKeys, node: Option<NodeId>) {
    let Feeds { by_range, listeners, .. } = &mut shared.feeds;
    let Some(feed) = by_range.get_mut(&range).filter(|it| it.position < keys.until) else { return };
    let ignored = || Plant::FeedOutlastsGap.is_enabled().then(Vec::new);
    let Some(hashes) = keys.hashes.or_else(ignored) else { return end(shared, range) };
    if keys.since <= feed.position || Plant::LostNoticeIgnored.is_enabled() {
        feed.position = keys.until;
    }
    let of_key = |hash| listeners.range((hash, 0)..=(hash, u64::MAX)).map(|(id, _)| *id);
    let alerted = Vec::from_iter(hashes.into_iter().flat_map(of_key));
    let version = Some(Version { range, index: keys.until });
    let source = node.filter(|_| alerted.len() <= DIRECT_READS_MAX).zip(version);
    alerted.into_iter().for_each(|id| alert(shared, id, Alert { source, written: version }));
}

fn end(shared: &mut Shared, range: u64) {
    for id in shared.feeds.by_range.remove(&range).into_iter().flat_map(|feed| feed.listeners) {
        shared.feeds.listeners.entry(id).and_modify(|state| state.range = None);
        alert(shared, id, Alert { source: None, written: None });
    }
}

fn alert(shared: &mut Shared, id: ListenerId, new: Alert) {
    let Some(state) = shared.feeds.listeners.get_mut(&id) else { return };
    let has_earlier_change = |(_, new): &(NodeId, Version)| {
        let is_older = |(_, old): (_, Version)| old.range == new.range && old.index <= new.index;
        state.alert.is_none_or(|earlier| earlier.source.is_some_and(is_older))
    };
    state.alert = Some(Alert { source: new.source.filter(has_earlier_change), ..new });
    shared.woken.extend(state.wait.take().map(|wait| (wait, Event::Ready)));
}

/// The job of a feed. It ends with the feed, or once that has no listener.
async fn renew(link: Link, range: u64, number: u64) {
    let position = || {
        let shared = link.shared();
        let feed = shared.feeds.by_range.get(&range).filter(|feed| feed.number == number)?;
        Some((!feed.listeners.is_empty()).then_some(feed.position))
    };
    while let Some(Some(since)) = position() {
        let Shared { node, router, .. } = *link.shared();
        let query = Query::Subscribe(Subscriber { node, router }, since).encode();
        let reply = link.request(GroupId(range), Op::Read(query)).await.ok().and_then(Result::ok);
        let Some(missed) = reply.and_then(|reply| wire::decode(&reply)) else {
            let _ = link.sleep(FAILURE_PAUSE_MS, "").await;
            break;
        };
        advance(&mut link.shared(), range, missed, None);
        let _ = link.sleep(RENEWAL_MS, "").await;
    }
    if position().is_some() {
        end(&mut link.shared(), range);
    }
}

/// Is alerted by the changes of a key that the router hears of, from its creation on.
pub(super) struct Listener {
    link: Link,
    id: ListenerId,
}

impl Listener {
    pub(super) fn new(link: &Link, key: &[u8]) -> Self {
        let feeds = &mut link.shared().feeds;
        feeds.last_number += 1;
        let id = (key_hash(key), feeds.last_number);
        feeds.listeners.insert(id, State::default());
        Self { link: link.clone(), id }
    }

    /// Call it before each look at the key.
    pub(super) fn take_alert(&self) -> Option<Alert> {
        self.link.shared().feeds.listeners.get_mut(&self.id)?.alert.take()
    }

    /// Returns whether a feed covers the key.
    pub(super) fn is_attached(&self) -> bool {
        self.link.shared().feeds.listeners[&self.id].range.is_some()
    }

    /// Joins the feed of the range that had the key in this version. Returns whether the feed
    /// covers all later changes. If not, it covers those after the next look at the key.
    pub(super) fn attach(&self, Version { range, index }: Version) -> bool {
        self.detach();
        let mut shared = self.link.shared();
        let Feeds { by_range, listeners, last_number } = &mut shared.feeds;
        *last_number += 1;
        let (number, listening) = (*last_number, BTreeSet::new());
        let new = Feed { number, start: index, position: index, listeners: listening };
        let feed = by_range.entry(range).or_insert(new);
        feed.listeners.insert(self.id);
        listeners.entry(self.id).and_modify(|state| state.range = Some(range));
        let (is_new, covers) = (feed.number == number, feed.start <= index);
        drop(shared);
        if is_new {
            self.link.spawn(u64::MAX, renew(self.link.clone(), range, number));
        }
        covers
    }

    fn detach(&self) {
        let Feeds { by_range, listeners, .. } = &mut self.link.shared().feeds;
        let range = listeners.get_mut(&self.id).and_then(|state| state.range.take());
        if let Some(feed) = range.and_then(|range| by_range.get_mut(&range)) {
            feed.listeners.remove(&self.id);
        }
    }

    /// Waits for an alert, for at most `ms`. Returns whether there is one.
    pub(super) async fn wait(&self, ms: u64) -> Result<bool, Failure> {
        let is_alerted = || self.link.shared().feeds.listeners[&self.id].alert.is_some();
        if !is_alerted() {
            {
                let shared = &mut *self.link.shared();
                let wait = (ms > 0).then_some(shared.wait_id);
                shared.feeds.listeners.entry(self.id).and_modify(|state| state.wait = wait);
            }
            self.link.sleep(ms, "the key has not changed").await?;
        }
        Ok(is_alerted())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.detach();
        self.link.shared().feeds.listeners.remove(&self.id);
    }
}
