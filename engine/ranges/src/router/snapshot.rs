//! Takes the snapshots of clients, and reads them.
//!
//! All ranges *pause* their commits, and then each *pins* its state and resumes. A pinned lock
//! applies its changes if the pin of its commit key has the commit record.
//!
//! # Invariants
//! - No range is pinned before the paused ones have all keys.
//! - A snapshot is used only if each range was still paused at its pin.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use engine::GroupId;

use super::call::{IfDown, RangeDown};
use super::link::{Link, RETRY_MS, Route};
use crate::bounds::{Bounds, HOME, is_before};
use crate::error::Failure;
use crate::registry::{PIN_LEASE_MS, PinLimit};
use crate::wire::reply::{OrLocked, Paused, Pinned, ReadResult, Reply, Resolution};
use crate::wire::{
    self, Attempt, BatchReply, Claim, Class, Mode, PinnedBatch, Query, Request, SnapshotId, Typed,
    request,
};

/// After a snapshot, a router leaves writes alone for this many times as long as its pause.
const GAP_RATIO: u64 = 3;
const GAP_MS_MIN: u64 = 20;
/// A router looks this often whether a snapshot was dropped.
const RELEASE_POLL_MS: u64 = 100;
const RENEWAL_MS: u64 = PIN_LEASE_MS / 6;
const RELEASE_TIMEOUT_MS: u64 = 10_000;
/// A state that no node has for this long is lost. Followers pin after their leader.
const LOST_MS: u64 = 3000;
const BUSY: &str = "other snapshots kept the ranges busy";

/// The ranges of a snapshot, in the order of their keys. That of a remote client has none, and
/// only identifies the snapshot to its dispatcher.
#[derive(Debug, Default)]
pub(crate) struct Cut {
    id: Attempt,
    life_ms: u64,
    time_ms: u64,
    /// By the node's monotonic clock.
    expires_ms: u64,
    ranges: Vec<CutRange>,
}

#[derive(Debug)]
struct CutRange {
    group: u64,
    bounds: Bounds,
    /// The holders of its pinned locks that had committed.
    committed: Vec<Attempt>,
}

/// A router's latest snapshot.
#[derive(Debug, Default)]
pub(super) struct Latest {
    cut: Weak<Cut>,
    next_pause_ms: u64,
}

/// Callers that wait together share a snapshot.
pub(super) async fn take(link: &Link, life_ms: u64) -> Result<Arc<Cut>, Failure> {
    let caller = link.shared().new_attempt();
    let take = async {
        link.await_turn(None, caller).await.map_err(|_| Failure::Unavailable(BUSY.to_owned()))?;
        let latest = link.shared().latest_snapshot.cut.upgrade();
        match latest.filter(|cut| cut.id.serial > caller.serial && cut.life_ms == life_ms) {
            Some(cut) => Ok(cut),
            None => create(link, life_ms).await,
        }
    };
    let result = take.await;
    link.leave_line(None, caller);
    result.map_err(|failure| match failure {
        Failure::Uncertain => Failure::Unavailable("a range did not reply".to_owned()),
        failure => failure,
    })
}

async fn create(link: &Link, life_ms: u64) -> Result<Arc<Cut>, Failure> {
    for aborts in 0.. {
        let next_pause_ms = link.shared().latest_snapshot.next_pause_ms;
        link.sleep(next_pause_ms.saturating_sub(link.now_ms()), BUSY).await?;
        probe(link).await?;
        let id = Attempt { aborts, ..link.shared().new_attempt() };
        let mut paused = Vec::new();
        let result = try_create(link, id, life_ms, &mut paused).await;
        let cut = match result {
            Ok(Some(cut)) => Arc::new(cut),
            Ok(None) | Err(_) => {
                abandon(link, id, paused);
                result?;
                continue;
            }
        };
        link.shared().latest_snapshot.cut = Arc::downgrade(&cut);
        let timeout_ms = life_ms.saturating_add(RELEASE_TIMEOUT_MS);
        link.spawn(timeout_ms, release_when_unused(link.clone(), id, Arc::downgrade(&cut)));
        return Ok(cut);
    }
    Err(Failure::Unavailable(BUSY.to_owned()))
}

/// Waits until all ranges reply, and learns their bounds. Neither must prolong the pause.
async fn probe(link: &Link) -> Result<(), Failure> {
    loop {
        let starts = link.shared().table.starts_within(&Bytes::new(), None);
        let ends = starts.iter().skip(1).cloned().map(Some).chain([None]);
        let read = |(start, end): (&Bytes, _)| request::Read {
            claims: vec![Claim::new(start.clone(), Mode::Span(end))],
            since: None,
        };
        let replies = link.call_all(Route::UNLOGGED, starts.iter().zip(ends).map(read).collect());
        let replies: Vec<_> = replies.await.into_iter().collect::<Result<_, _>>()?;
        if !replies.iter().any(|reply| matches!(reply, OrLocked::Served(ReadResult::Straddles))) {
            return Ok(());
        }
    }
}

/// Returns `None` if a range is down or has ended its pause. `paused` gets a key of each range
/// that may be paused.
async fn try_create(
    link: &Link,
    id: Attempt,
    life_ms: u64,
    paused: &mut Vec<Bytes>,
) -> Result<Option<Cut>, Failure> {
    let Some((ranges, paused_ms)) = pause_all(link, id, paused).await? else { return Ok(None) };
    let expires_ms = link.now_ms().saturating_add(life_ms);
    let time_ms = link.shared().time_ms;
    let time_ms = time_ms.unwrap_or_else(|| link.shared().unix_ms);
    let mut cut = Cut { id, life_ms, time_ms, expires_ms: u64::MAX, ranges };
    let pin = |CutRange { bounds, .. }: &CutRange| {
        let (key, end) = (bounds.start().clone(), bounds.end().cloned());
        request::Pin { key, end, attempt: id, life_ms }
    };
    let replies = call_unless_down(link, cut.ranges.iter().map(pin).collect()).await?;
    let now_ms = link.now_ms();
    link.shared().latest_snapshot.next_pause_ms =
        now_ms + GAP_MS_MIN.max(GAP_RATIO * (now_ms - paused_ms).min(1000));
    let mut holders = Vec::new();
    for reply in replies {
        let Ok(Pinned::Holders(found)) = reply else { return Ok(None) };
        holders.push(found);
    }
    paused.clear();
    let commit_keys = BTreeMap::from_iter(holders.iter().flatten().cloned());
    // A node may have refused its pin, so each range is also asked about the snapshot's own ID.
    let probes = cut.ranges.iter().map(|range| (&id, range.bounds.start()));
    let resolve = |(attempt, key): (&Attempt, &Bytes)| {
        let (link, attempt) = (link.clone(), *attempt);
        let query =
            cut.query(Class::INTERNAL, request::Resolve { key: key.clone(), attempt }.into());
        async move { Ok((attempt, read_pin::<Resolution>(&link, query).await?.has_committed)) }
    };
    let outcomes =
        link.join(commit_keys.iter().chain(probes).map(resolve).collect()).await.into_iter();
    let outcomes = match outcomes.collect::<Result<BTreeMap<_, _>, Failure>>() {
        Ok(outcomes) => outcomes,
        // A node has restarted.
        Err(Failure::SnapshotExpired(_)) => return Ok(None),
        Err(failure) => return Err(failure),
    };
    for (range, holders) in cut.ranges.iter_mut().zip(holders) {
        range.committed.extend(holders.iter().map(|(it, _)| *it).filter(|it| outcomes[it]));
    }
    Ok(Some(Cut { expires_ms, ..cut }))
}

/// Returns the paused ranges, and when the first had paused. That one is paused alone, so that two
/// snapshots cannot wait for each other.
async fn pause_all(
    link: &Link,
    attempt: Attempt,
    paused: &mut Vec<Bytes>,
) -> Result<Option<(Vec<CutRange>, u64)>, Failure> {
    let (mut latest, mut keys, mut paused_ms) = (BTreeMap::new(), vec![Bytes::new()], None);
    loop {
        paused.extend(keys.iter().cloned());
        let requests = keys.into_iter().map(|key| request::Pause { key, attempt }).collect();
        for reply in call_unless_down(link, requests).await? {
            let Ok(Paused(version, bounds)) = reply else { return Ok(None) };
            // A paused range can still absorb a page of a merge.
            if latest.get(&version.range).is_none_or(|(index, _)| *index <= version.index) {
                latest.insert(version.range, (version.index, bounds));
            }
        }
        let paused_ms = *paused_ms.get_or_insert(link.now_ms());
        let range = |(group, (_, bounds)): (&u64, &(u64, Bounds))| CutRange {
            group: *group,
            bounds: bounds.clone(),
            committed: Vec::new(),
        };
        let mut ranges = Vec::from_iter(latest.iter().map(range));
        ranges.sort_by(|a, b| a.bounds.start().cmp(b.bounds.start()));
        let Some(missing) = keys_between(link, &ranges) else { return Ok(None) };
        if missing.is_empty() {
            return Ok(Some((ranges, paused_ms)));
        }
        keys = missing;
    }
}

/// Returns a key of each range that `ranges` lack. Returns `None` if two overlap, which shows that
/// a pause has ended.
fn keys_between(link: &Link, ranges: &[CutRange]) -> Option<Vec<Bytes>> {
    let (table, mut keys, mut next) = (&link.shared().table, Vec::new(), Some(Bytes::new()));
    for CutRange { bounds, .. } in ranges {
        let gap = next.filter(|next| next <= bounds.start())?;
        if gap < bounds.start() {
            keys.extend(table.starts_within(&gap, Some(bounds.start())));
        }
        next = bounds.end().cloned();
    }
    keys.extend(next.iter().flat_map(|gap| table.starts_within(gap, None)));
    Some(keys)
}

async fn call_unless_down<R: Reply + 'static>(
    link: &Link,
    all: Vec<impl Into<Typed<R>> + 'static>,
) -> Result<Vec<Result<R, RangeDown>>, Failure> {
    let call = |request| {
        let link = link.clone();
        async move { link.try_call(Route::INTERNAL, request, IfDown::GiveUp).await }
    };
    link.join(all.into_iter().map(call).collect()).await.into_iter().collect()
}

/// Ends the pauses and drops the pins of a failed attempt, in the background.
fn abandon(link: &Link, attempt: Attempt, paused: Vec<Bytes>) {
    for key in paused {
        let (own, request) =
            (link.clone(), request::UnlockAll { key, attempt, has_committed: false });
        // After a failure, the next writer ends the pause.
        link.spawn(
            RELEASE_TIMEOUT_MS,
            async move { drop(own.call(Route::INTERNAL, request).await) },
        );
    }
    link.spawn(RELEASE_TIMEOUT_MS, release_when_unused(link.clone(), attempt, Weak::new()));
}

/// Renews the pins while the snapshot is in use, and then has all nodes drop them.
async fn release_when_unused(link: Link, id: Attempt, cut: Weak<Cut>) {
    let mut renewal_ms = link.now_ms() + RENEWAL_MS;
    while cut.upgrade().is_some_and(|cut| link.now_ms() < cut.expires_ms) {
        if link.now_ms() >= renewal_ms {
            renewal_ms = link.now_ms() + RENEWAL_MS;
            link.spawn(PIN_LEASE_MS, tell_all_nodes(link.clone(), Query::KeepPins(SnapshotId(id))));
        }
        if link.sleep(RELEASE_POLL_MS, BUSY).await.is_err() {
            return;
        }
    }
    tell_all_nodes(link, Query::Unpin(SnapshotId(id))).await;
}

async fn tell_all_nodes(link: Link, query: Query) {
    let (query, mut choice) = (query.encode(), 0);
    while let Ok(Some(_)) = link.read_on_any(HOME, choice, query.clone()).await {
        choice += 1;
    }
}

impl Cut {
    /// Returns the index of the range that has `key`.
    pub(super) fn index_of(&self, key: &[u8]) -> usize {
        self.ranges.partition_point(|range| range.bounds.start()[..] <= *key) - 1
    }

    /// Returns the start of the range that has the last keys below an optional `end`.
    pub(super) fn last_start_before(&self, end: Option<&Bytes>) -> Bytes {
        let below = self.ranges.partition_point(|range| is_before(range.bounds.start(), end));
        self.ranges[below.saturating_sub(1)].bounds.start().clone()
    }

    /// Serves an unlogged request on the pinned state of its first key.
    pub(super) async fn call<R: Reply>(
        &self,
        link: &Link,
        class: Class,
        request: Typed<R>,
    ) -> Result<R, Failure> {
        if link.now_ms() >= self.expires_ms {
            let cause = format!("its life of {} ms has ended", self.life_ms);
            return Err(Failure::SnapshotExpired(cause));
        }
        read_pin(link, self.query(class, request.into())).await
    }

    /// Returns the group that was pinned, and the query for its pin.
    fn query(&self, class: Class, request: Request) -> (GroupId, Bytes) {
        let key = request.key().cloned().unwrap_or_default();
        let CutRange { group, committed, .. } = &self.ranges[self.index_of(&key)];
        let (snapshot, committed) = (SnapshotId(self.id), committed.clone());
        let batch = Query::Pinned(PinnedBatch {
            snapshot,
            range: *group,
            committed,
            time_ms: self.time_ms,
        });
        (GroupId(*group), class.frame(&(batch, request)).into())
    }
}

/// Asks one node after another, until one has the pin.
async fn read_pin<R: Reply>(link: &Link, (group, query): (GroupId, Bytes)) -> Result<R, Failure> {
    let (mut choice, mut missed_ms, mut limit) = (0, None, None::<PinLimit>);
    loop {
        let Some(outcome) = link.read_on_any(group, choice, query.clone()).await? else {
            if let Some(limit) = limit {
                return Err(limit.failure());
            }
            if link.now_ms() - *missed_ms.get_or_insert(link.now_ms()) > LOST_MS {
                return Err(Failure::SnapshotExpired(format!(
                    "no reachable node has the state of range {}; they may have restarted",
                    group.number()
                )));
            }
            choice = 0;
            link.sleep(5 * RETRY_MS, "no node has replied with the state of the snapshot").await?;
            continue;
        };
        let reply = outcome.unwrap_or_default();
        limit = limit.or_else(|| PinLimit::of_reply(&reply));
        match wire::decode::<BatchReply>(&reply) {
            Some(BatchReply::Served { mut responses, .. }) => {
                return R::decode(responses.pop().ok_or_else(Failure::unexpected_reply)?);
            }
            Some(BatchReply::TooNew) => {
                return Err(Failure::TooNew(
                    "a node lacks this query; upgrade all nodes".to_owned(),
                ));
            }
            _ => choice += 1,
        }
    }
}
