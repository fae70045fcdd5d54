//! Ends the locks that a dead router has left on keys that no request uses. They would otherwise
//! stay in memory, and the rows that they delete on disk.

use bytes::Bytes;
use engine::{GroupId, Op};

use super::link::{LOCKED, Link};
use super::waiting::release_unless_alive;
use crate::error::Failure;
use crate::wire::{self, Holder, Query};

/// Longer than any waiter would allow a holder without heartbeats.
const ABANDONED_MS: u64 = 20_000;

pub(super) async fn release(link: &Link, group: GroupId) -> Result<(), Failure> {
    let earlier = holders(link, group).await?;
    link.sleep(ABANDONED_MS, LOCKED).await?;
    if earlier.is_empty() {
        return Ok(());
    }
    for (key, holder) in holders(link, group).await? {
        if earlier.iter().any(|(_, seen)| seen.attempt == holder.attempt) {
            release_unless_alive(link, key, &holder, 0).await?;
        }
    }
    Ok(())
}

/// Returns none if the range does not reply.
async fn holders(link: &Link, group: GroupId) -> Result<Vec<(Bytes, Holder)>, Failure> {
    let outcome = link.request(group, Op::Read(Query::Holders.encode())).await?;
    Ok(outcome.ok().and_then(|reply| wire::decode(&reply)).unwrap_or_default())
}
