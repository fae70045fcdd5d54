//! Key access and replies that the sorted-set commands share.

use std::ops::Range;

use super::removal::remove_range;
use super::storage::{self, SortedSet};
use crate::kv::partition::types::set::batch::Batch;
use crate::kv::partition::types::set::member::{Members, Scored};
use crate::kv::partition::types::{Args, Db, DbMut, Kind, Meter, PagesMut, Reply, Result};

pub(super) fn get<'a>(db: &Db<'a>, key: &[u8]) -> Result<Option<SortedSet<'a>>> {
    Ok(db.get(key, Kind::SortedSet)?.map(SortedSet::new))
}

/// Replaces the destination with distinct members in their order, and replies with their number.
pub(super) fn store(db: &mut DbMut<'_>, args: &Args<'_>, batch: &Batch, reply: &mut Reply<'_>) {
    store_at(db, args.at(1), batch, args.meter(), reply);
}

/// Like [`store`], for a destination that is not the first argument.
pub(super) fn store_at(
    db: &mut DbMut<'_>,
    key: &[u8],
    batch: &Batch,
    meter: &Meter,
    reply: &mut Reply<'_>,
) {
    if batch.len() == 0 {
        db.delete(key);
    } else {
        storage::fill(&mut db.replace(key, Kind::SortedSet), batch, meter);
    }
    reply.integer(batch.len() as i64);
}

/// Removes the members with these ranks, and the key if they are all of its members.
pub(super) fn remove_ranks(
    db: &mut DbMut<'_>,
    key: &[u8],
    ranks: Range<u64>,
    meter: &Meter,
) -> Result<()> {
    if ranks.is_empty() {
        return Ok(());
    }
    if let Some(mut pages) = db.open(key, Kind::SortedSet)?
        && ranks != (0..SortedSet::new(pages.view()).len())
    {
        return remove_range(&mut pages, ranks, meter);
    }
    db.delete(key);
    Ok(())
}

/// The layout of a list of members in a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    Members,
    /// Members and scores alternate.
    Flat,
    /// Each member and its score are an array.
    Pairs,
}

impl Layout {
    /// Returns the layout of a command with the WITHSCORES option.
    pub(super) fn new(with_scores: bool, reply: &Reply<'_>) -> Self {
        match (with_scores, reply.is_resp3()) {
            (false, _) => Self::Members,
            (true, false) => Self::Flat,
            (true, true) => Self::Pairs,
        }
    }

    /// Replies with an array of `count` members; see [`Reply::elements`].
    pub(super) fn reply<'a, I: IntoIterator<Item = Scored<'a>>>(
        self,
        count: u64,
        from: impl FnOnce(u64) -> I,
        reply: &mut Reply<'_>,
    ) -> Result<()> {
        self.put_header(count, reply);
        reply.elements(from, |reply, member| self.put(reply, member))
    }

    pub(super) fn put_header(self, count: u64, reply: &mut Reply<'_>) {
        reply.array(count as usize * if self == Self::Flat { 2 } else { 1 });
    }

    pub(super) fn put(self, reply: &mut Reply<'_>, (member, score): Scored<'_>) -> Result<()> {
        if self == Self::Pairs {
            reply.array(2);
        }
        reply.bulk(&member)?;
        if self != Self::Members {
            reply.double(score);
        }
        Ok(())
    }
}
