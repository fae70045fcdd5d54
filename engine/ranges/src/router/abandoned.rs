//! Ends the locks that a dead router has left on keys that no request uses.
//!
//! The lock of a committed attempt holds rows, timers and messages that are already due, so it ends
//! at once. Asking for that commit logs nothing, and aborts no attempt. Any other lock only takes
//! memory, and can wait.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use engine::{GroupId, Op};

use super::link::{LOCKED, Link, Route};
use super::waiting::{release_all, release_unless_alive};
use crate::error::Failure;
use crate::plant::Plant;
use crate::wire::{self, Attempt, Class, HOLDERS_MAX, Holder, Query, request};

/// The interval between two lists of the holders. Most locks end too soon to be in both.
const POLL_MS: u64 = 250;
/// Longer than any waiter would allow a holder without heartbeats.
const ABANDONED_MS: u64 = 20_000;
const STEP_TIMEOUT_MS: u64 = 10_000;

/// A holder that was in the last list.
struct Seen {
    challenge_ms: u64,
    /// It lives as long as the job that asks about this holder.
    job: Weak<()>,
}

/// Runs until the range has no lock. Each holder gets a job of its own, because its commit key may
/// be down.
pub(super) async fn release(link: &Link, group: GroupId) -> Result<(), Failure> {
    let mut current = BTreeMap::<Attempt, Seen>::new();
    loop {
        let (holders, now_ms) = (holders(link, group).await?, link.now_ms());
        if holders.is_empty() {
            return Ok(());
        }
        let mut earlier = std::mem::take(&mut current);
        for (attempt, (key, holder)) in holders {
            let seen = match earlier.remove(&attempt) {
                None => Seen { challenge_ms: now_ms + ABANDONED_MS, job: Weak::new() },
                Some(seen) if seen.job.strong_count() > 0 => seen,
                Some(seen) => start_job(link, key, holder, seen.challenge_ms),
            };
            current.insert(attempt, seen);
        }
        link.sleep(POLL_MS, LOCKED).await?;
    }
}

fn start_job(link: &Link, key: Bytes, holder: Holder, challenge_ms: u64) -> Seen {
    let (own, running, now_ms) = (link.clone(), Rc::new(()), link.now_ms());
    let (job, is_abandoned) = (Rc::downgrade(&running), now_ms >= challenge_ms);
    link.spawn(STEP_TIMEOUT_MS, async move {
        // After a failure, a later list still has the holder.
        let _ = match is_abandoned {
            true => release_unless_alive(&own, key, &holder, 0).await.map(drop),
            false => release_if_committed(&own, key, holder).await,
        };
        drop(running);
    });
    Seen { challenge_ms: if is_abandoned { now_ms + ABANDONED_MS } else { challenge_ms }, job }
}

async fn release_if_committed(link: &Link, key: Bytes, holder: Holder) -> Result<(), Failure> {
    if Plant::CommittedLocksStay.is_enabled() {
        return Ok(());
    }
    let question = request::Resolve { key: holder.commit_key, attempt: holder.attempt };
    if link.call(Route::UNLOGGED, question).await?.has_committed {
        release_all(link, key, holder.attempt, true).await?;
    }
    Ok(())
}

/// Returns each holder with one of its keys.
async fn holders(
    link: &Link,
    group: GroupId,
) -> Result<BTreeMap<Attempt, (Bytes, Holder)>, Failure> {
    let mut all = BTreeMap::new();
    loop {
        link.set_timeout(STEP_TIMEOUT_MS);
        let query = Class::INTERNAL.frame(&(Query::Holders, all.keys().next_back()));
        let outcome = link.request(group, Op::Read(query.into())).await?;
        let reply = outcome.map_err(|error| Failure::Unavailable(error.to_string()))?;
        let page: Vec<(Bytes, Holder)> =
            wire::decode(&reply).ok_or_else(Failure::unexpected_reply)?;
        let known = all.len();
        all.extend(page.into_iter().map(|lock| (lock.1.attempt, lock)));
        if all.len() < known + HOLDERS_MAX {
            return Ok(all);
        }
    }
}
