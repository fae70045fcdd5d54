//! Commands that read, count, store and remove a range of members.

use std::ops::Range;

use super::access::{self, Layout, get};
use super::bounds::{Bounds, By};
use super::removal::BulkRemoval;
use super::storage::SortedSet;
use crate::kv::partition::types::draft::Removal;
use crate::kv::partition::types::set::batch::Batch;
use crate::kv::partition::types::set::member::Members;
use crate::kv::partition::types::{
    Args, Collection, Db, DbMut, Error, Reply, Result, STEP_ELEMENTS,
};

/// The arguments of ZRANGE, ZRANGESTORE and their older forms.
struct Selection<'a> {
    bounds: Bounds<'a>,
    reverse: bool,
    with_scores: bool,
    /// The offset and count of LIMIT. A negative count means all members.
    limit: (i64, i64),
}

impl<'a> Selection<'a> {
    /// Parses the arguments after the source key. The older forms have `fixed` bounds and
    /// direction, and do not accept the options for them.
    fn parse(args: &'a Args<'_>, is_store: bool, fixed: Option<(By, bool)>) -> Result<Self> {
        let first = 2 + usize::from(is_store);
        let (mut by, mut reverse) = fixed.unzip();
        let (mut with_scores, mut limit) = (false, (0, -1));
        let mut at = first + 2;
        while at < args.len() {
            if !is_store && args.is(at, "withscores") {
                with_scores = true;
            } else if args.is(at, "limit") && at + 2 < args.len() {
                limit = (args.integer(at + 1)?, args.integer(at + 2)?);
                at += 2;
            } else if reverse.is_none() && args.is(at, "rev") {
                reverse = Some(true);
            } else if by.is_none() && args.is(at, "byscore") {
                by = Some(By::Score);
            } else if by.is_none() && args.is(at, "bylex") {
                by = Some(By::Lex);
            } else {
                return Err(Error::SYNTAX);
            }
            at += 1;
        }
        let (by, reverse) = (by.unwrap_or(By::Rank), reverse.unwrap_or(false));
        if by == By::Rank {
            // Redis accepts a LIMIT with the count -1 here, and ignores its offset.
            if limit.1 != -1 {
                return Err(Error::new(
                    "ERR syntax error, LIMIT is only supported in combination with either \
                     BYSCORE or BYLEX",
                ));
            }
            limit.0 = 0;
        }
        if with_scores && by == By::Lex {
            return Err(Error::new(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let bounds = Bounds::parse(by, args.at(first), args.at(first + 1), reverse)?;
        Ok(Self { bounds, reverse, with_scores, limit })
    }

    fn ranks(&self, set: SortedSet<'_>) -> Range<u64> {
        let Range { start, end } = self.bounds.ranks(set);
        // A negative offset skips everything, and a negative count takes everything.
        let at_most = |n: i64, most: u64| u64::try_from(n).map_or(most, |n| n.min(most));
        let skipped = at_most(self.limit.0, end - start);
        let count = at_most(self.limit.1, end - start - skipped);
        let start = if self.reverse { end - skipped - count } else { start + skipped };
        start..start + count
    }
}

/// ZRANGE, or an older form with `fixed` bounds and direction.
pub(super) fn range(
    fixed: Option<(By, bool)>,
    db: &Db<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let selection = Selection::parse(args, false, fixed)?;
    let Some(set) = get(db, args.at(1))? else {
        reply.array(0);
        return Ok(());
    };
    let ranks = selection.ranks(set);
    let layout = Layout::new(selection.with_scores, reply);
    let from = |done| match selection.reverse {
        false => set.range(ranks.start + done..ranks.end, false),
        true => set.range(ranks.start..ranks.end - done, true),
    };
    layout.reply(ranks.end - ranks.start, from, reply)
}

pub(super) fn store(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let selection = Selection::parse(args, true, None)?;
    let batch = match get(&db.view(), args.at(2))? {
        Some(set) => {
            let ranks = selection.ranks(set);
            Batch::copy(ranks.end - ranks.start, set.range(ranks, false), args.meter())?
        }
        None => Batch::default(),
    };
    access::store(db, args, &batch, reply);
    Ok(())
}

/// Replies with the size of the range in the arguments `key min max`, and returns its ranks.
pub(super) fn count(
    by: By,
    db: &Db<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Range<u64>> {
    let bounds = Bounds::parse(by, args.at(2), args.at(3), false)?;
    let ranks = get(db, args.at(1))?.map_or(0..0, |set| bounds.ranks(set));
    reply.integer((ranks.end - ranks.start) as i64);
    Ok(ranks)
}

pub(super) fn remove(
    by: By,
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let ranks = count(by, &db.view(), args, reply)?;
    access::remove_ranks(db, args.at(1), ranks, args.meter())
}

/// Returns the steps of [`remove`], if it takes several.
pub(super) fn large_removal(
    by: By,
    pages: Collection<'_>,
    args: &Args<'_>,
) -> Option<Box<dyn Removal>> {
    let set = Some(SortedSet::new(pages)).filter(|set| set.len() > 2 * STEP_ELEMENTS)?;
    let ranks = Bounds::parse(by, args.at(2), args.at(3), false).ok()?.ranks(set);
    Some(Box::new(BulkRemoval::new(pages, set.len(), ranks, args.meter()).ok()??))
}
