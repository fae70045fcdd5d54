//! Reads that take no locks and log nothing.

use std::sync::Arc;

use bytes::Bytes;

use super::claims::Claims;
use super::link::{LOCKED, Link, Route};
use super::session::Session;
use super::snapshot::Cut;
use super::transaction::Ending;
use crate::error::{Error, Failure};
use crate::plant::Plant;
use crate::wire::reply::{OrLocked, ReadResult, Reply, Scanned};
use crate::wire::{Class, Step, Typed, Verdict, request};

/// After this many rounds that find a key locked or changed, the request takes locks.
const ROUNDS_MAX: usize = 4;
/// A closure's read waits this often for a lock, each time for half a commit.
const LOCK_WAITS_MAX: usize = 3;

/// Runs claims without commands at one instant. Returns `None` if their keys stay busy.
///
/// Each range tells whether its keys are unlocked, and unchanged since a version that this router
/// had seen before the round. If all are, the replies held together when the round began.
pub(super) async fn at_one_instant(
    link: &Link,
    claims: &mut Claims,
    class: Class,
) -> Result<Option<Ending>, Error<Bytes>> {
    let mut rounds = 0;
    while rounds < ROUNDS_MAX {
        let (route, requests) = (Route { class, is_logged: false }, requests(link, claims));
        let is_one_range = requests.len() == 1 || Plant::ReadNotRepeated.is_enabled();
        let (mut all, mut is_valid, mut is_locked, mut has_moved) =
            (Vec::new(), true, false, false);
        for reply in link.call_all(route, requests).await {
            let OrLocked::Served(result) = reply? else {
                is_locked = true;
                continue;
            };
            match result {
                ReadResult::Replies { replies, version, is_unchanged } => {
                    link.shared().table.note_version(version);
                    all.extend(replies);
                    is_valid &= is_unchanged || is_one_range;
                }
                ReadResult::Straddles => has_moved = true,
                ReadResult::Stale(key) => return Ok(Some(Ending::Stale(key))),
                ReadResult::Failed(error) => return Err(error.into()),
            }
        }
        if is_valid && !is_locked && !has_moved {
            return Ok(Some(Ending::Committed(all)));
        }
        rounds += usize::from(!has_moved);
        if is_locked && rounds < ROUNDS_MAX {
            link.sleep(link.commit_ms() / 2 + 1, LOCKED).await?;
        }
    }
    Ok(None)
}

fn requests(link: &Link, claims: &mut Claims) -> Vec<request::Read> {
    let table = &link.shared().table;
    claims.cut_at_ranges(table);
    let request = |group: Vec<usize>| request::Read {
        since: table.version_at(claims[group[0]].key()),
        claims: group.into_iter().map(|index| claims[index].to_claim()).collect(),
    };
    claims.by_range(&Vec::from_iter(0..claims.len()), table).into_iter().map(request).collect()
}

/// The reply to queries in one range, or to a scan.
pub(super) trait Reading: Reply {
    /// Returns whether a lock has kept it from reading anything.
    fn is_blocked(&self) -> bool;
}

impl Reading for OrLocked<Verdict> {
    fn is_blocked(&self) -> bool {
        matches!(self, Self::Locked(_))
    }
}

impl Reading for Scanned {
    fn is_blocked(&self) -> bool {
        matches!(self, Self::BeforeLock(items, _) if items.is_empty())
    }
}

/// The state that a read or a scan sees.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Current,
    /// The current state for a closure. Its reads are checked later, so they may pass a lock.
    Closure(Arc<Session>),
    Snapshot(Arc<Cut>),
}

impl Source {
    pub(super) async fn call<R: Reading>(
        &self,
        link: &Link,
        class: Class,
        request: impl Fn() -> Typed<R>,
    ) -> Result<R, Failure> {
        let route = Route { class, is_logged: false };
        match self {
            Self::Current => link.call(route, request()).await,
            Self::Closure(session) => {
                session.note_time(link.now_ms());
                let reply = Box::pin(call_for_closure(link, session, route, request)).await;
                session.note_time(link.now_ms());
                reply
            }
            Self::Snapshot(cut) => Box::pin(cut.call(link, class, request())).await,
        }
    }

    /// Returns the start of the range that seems to have the last keys below `end`.
    pub(super) fn last_start_before(&self, link: &Link, end: Option<&Bytes>) -> Bytes {
        match self {
            Self::Snapshot(cut) => cut.last_start_before(end),
            Self::Current | Self::Closure(_) => link.shared().table.last_start_before(end),
        }
    }
}

/// A lock often belongs to a transaction that has committed, so it is worth a short wait. But a
/// closure that runs under locks does not wait, because the holder may be waiting for those.
async fn call_for_closure<R: Reading>(
    link: &Link,
    session: &Session,
    route: Route,
    request: impl Fn() -> Typed<R>,
) -> Result<R, Failure> {
    for _ in (0..LOCK_WAITS_MAX).filter(|_| !session.holds_locks()) {
        let reply = link.call(route, request()).await?;
        if !reply.is_blocked() {
            return Ok(reply);
        }
        link.sleep(link.commit_ms() / 2, LOCKED).await?;
    }
    link.call(route, request().ignoring_locks()).await
}

/// Runs steps on a snapshot, or those of one key for a closure. The replies have their order.
pub(super) async fn run(
    link: &Link,
    source: Source,
    mut steps: Vec<Step>,
    class: Class,
) -> Result<Vec<Bytes>, Error<Bytes>> {
    let mut order = Vec::from_iter(0..steps.len());
    order.sort_by_key(|index| &steps[*index].key);
    steps.sort_by(|a, b| a.key.cmp(&b.key));
    let share_range = |a: &Step, b: &Step| match &source {
        Source::Snapshot(cut) => cut.index_of(&a.key) == cut.index_of(&b.key),
        Source::Current | Source::Closure(_) => true,
    };
    let attempt = link.shared().new_attempt();
    let read = |steps: &[Step]| {
        let (link, source, steps) = (link.clone(), source.clone(), steps.to_vec());
        let run = move || request::Queries { attempt, steps: steps.clone() }.into();
        async move { source.call(&link, class, run).await }
    };
    let mut replies = Vec::new();
    for reply in link.join(steps.chunk_by(share_range).map(read).collect()).await {
        let OrLocked::Served(verdict) = reply? else {
            return Err(Failure::unexpected_reply().into());
        };
        replies.extend(verdict?);
    }
    let mut replies = Vec::from_iter(order.into_iter().zip(replies));
    replies.sort_unstable_by_key(|(index, _)| *index);
    Ok(replies.into_iter().map(|(_, reply)| reply).collect())
}
