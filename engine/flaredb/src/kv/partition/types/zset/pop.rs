//! Commands that pop the lowest or highest members. The blocking forms do not wait here.

use std::ops::Range;

use super::access::{Layout, get, remove_ranks};
use super::storage::SortedSet;
use crate::kv::partition::types::set::member::{Members, Ranked};
use crate::kv::partition::types::set::parse;
use crate::kv::partition::types::{Args, Db, DbMut, Error, Reply, Result};

/// The end of a sorted set that members are popped from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Min,
    Max,
}

impl End {
    /// Returns the ranks of up to `count` members at this end.
    fn ranks(self, set: SortedSet<'_>, count: u64) -> Range<u64> {
        let len = set.len();
        match self {
            Self::Min => 0..count.min(len),
            Self::Max => len.saturating_sub(count)..len,
        }
    }

    /// Replies with up to `count` members at this end, and returns their ranks.
    fn reply(
        self,
        set: SortedSet<'_>,
        count: u64,
        layout: Layout,
        reply: &mut Reply<'_>,
    ) -> Result<Range<u64>> {
        let ranks = self.ranks(set, count);
        layout.reply(
            ranks.end - ranks.start,
            |_| set.range(ranks.clone(), self == Self::Max),
            reply,
        )?;
        Ok(ranks)
    }
}

/// ZPOPMIN and ZPOPMAX.
pub(super) fn pop(
    end: End,
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let (count, layout) = match args.from(2) {
        [] => (1, Layout::Flat),
        [count] => (parse::pop_count(count)?, Layout::new(true, reply)),
        _ => return Err(Error::SYNTAX),
    };
    let Some(set) = get(&db.view(), args.at(1))? else {
        reply.array(0);
        return Ok(());
    };
    let ranks = end.reply(set, count, layout, reply)?;
    remove_ranks(db, args.at(1), ranks, args.meter())
}

/// BZPOPMIN and BZPOPMAX.
pub(super) fn pop_first(
    end: End,
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    args.timeout(args.len() - 1)?;
    let Some((key, set)) = first_existing(&db.view(), &args.from(1)[..args.len() - 2])? else {
        reply.nil_array();
        return Ok(());
    };
    let ranks = end.ranks(set, 1);
    let (member, score) = set.get(ranks.start).ok_or(Error::NO_SUCH_KEY)?;
    reply.array(3);
    reply.key(key)?;
    reply.bulk(&member)?;
    reply.double(score);
    remove_ranks(db, key, ranks, args.meter())
}

/// ZMPOP, and BZMPOP if `has_timeout`.
pub(super) fn pop_many(
    has_timeout: bool,
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let count_at = 1 + usize::from(has_timeout);
    let key_count = parse::key_count(args.at(count_at))?;
    let Some((keys, [end, options @ ..])) = args.from(count_at + 1).split_at_checked(key_count)
    else {
        return Err(Error::SYNTAX);
    };
    let end = match end {
        _ if end.eq_ignore_ascii_case(b"min") => End::Min,
        _ if end.eq_ignore_ascii_case(b"max") => End::Max,
        _ => return Err(Error::SYNTAX),
    };
    let count = match options {
        [] => 1,
        [name, count, ..] if name.eq_ignore_ascii_case(b"count") => {
            parse::at_least(count, 1, Error::new("ERR count should be greater than 0"))?
        }
        _ => return Err(Error::SYNTAX),
    };
    if options.len() > 2 {
        return Err(Error::SYNTAX);
    }
    if has_timeout {
        args.timeout(1)?;
    }
    let Some((key, set)) = first_existing(&db.view(), keys)? else {
        reply.nil_array();
        return Ok(());
    };
    reply.array(2);
    reply.key(key)?;
    let ranks = end.reply(set, count, Layout::Pairs, reply)?;
    remove_ranks(db, key, ranks, args.meter())
}

fn first_existing<'a, 'k>(
    db: &Db<'a>,
    keys: &[&'k [u8]],
) -> Result<Option<(&'k [u8], SortedSet<'a>)>> {
    for key in keys {
        if let Some(set) = get(db, key)? {
            return Ok(Some((key, set)));
        }
    }
    Ok(None)
}
