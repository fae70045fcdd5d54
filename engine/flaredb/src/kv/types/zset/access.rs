//! Key access and replies that the sorted-set commands share.

use std::ops::Range;

use super::storage::{self, SortedSet};
use crate::kv::types::set::limits::Batch;
use crate::kv::types::set::member::{Members, Scored};
use crate::kv::types::{Db, DbMut, Kind, PagesMut, Reply, Result};

pub(super) fn get<'a>(db: &Db<'a>, key: &[u8]) -> Result<Option<SortedSet<'a>>> {
    Ok(db.get(key, Kind::SortedSet)?.map(SortedSet::new))
}

/// Replaces `key` with a sorted set of distinct members, and replies with their number.
pub(super) fn store(db: &mut DbMut<'_>, key: &[u8], batch: &Batch, reply: &mut Reply<'_>) {
    if batch.len() == 0 {
        db.delete(key);
    } else {
        let mut pages = db.replace(key, Kind::SortedSet);
        batch.iter().for_each(|(member, score)| storage::insert(&mut pages, member, score));
    }
    reply.integer(batch.len() as i64);
}

/// Removes the members with these ranks, and the key if they are all of its members.
pub(super) fn remove_ranks(db: &mut DbMut<'_>, key: &[u8], ranks: Range<u64>) -> Result<()> {
    if ranks.is_empty() {
        return Ok(());
    }
    if let Some(mut pages) = db.open(key, Kind::SortedSet)? {
        if ranks != (0..SortedSet::new(pages.view()).len()) {
            return storage::remove_range(&mut pages, ranks);
        }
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

    /// Replies with an array of `count` members.
    pub(super) fn reply<'a>(
        self,
        count: u64,
        members: impl IntoIterator<Item = Scored<'a>>,
        reply: &mut Reply<'_>,
    ) -> Result<()> {
        reply.array(count as usize * if self == Self::Flat { 2 } else { 1 });
        for (member, score) in members {
            if self == Self::Pairs {
                reply.array(2);
            }
            reply.bulk(&member)?;
            if self != Self::Members {
                reply.double(score);
            }
        }
        Ok(())
    }
}
