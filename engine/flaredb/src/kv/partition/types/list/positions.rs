//! Commands that address the elements of a list by index or by value.

use std::ops::Range;

use super::{TREE, remove_ranges};
use crate::kv::partition::types::set::parse::{at_least, signed_count};
use crate::kv::partition::types::{
    Args, Collection, Db, DbMut, Error, Kind, Meter, PagesMut, Reply, Result,
};
use crate::kv::partition::work;

/// The rank for an index, which counts from the right if it is negative.
fn rank(index: i64, len: u64) -> Option<u64> {
    let rank = if index < 0 { len.checked_add_signed(index)? } else { index as u64 };
    (rank < len).then_some(rank)
}

/// The existing ranks between two indexes, both included.
fn ranks(start: i64, stop: i64, len: u64) -> Range<u64> {
    let absolute = |index: i64| if index < 0 { index + len as i64 } else { index };
    let start = absolute(start).max(0) as u64;
    let end = (absolute(stop).saturating_add(1).max(0) as u64).min(len);
    start.min(end)..end
}

/// The ranks of the elements equal to `wanted`, at these distances from one end.
pub(super) fn matches<'a>(
    list: Collection<'a>,
    wanted: &'a [u8],
    from_right: bool,
    distances: Range<u64>,
    meter: &'a Meter,
) -> impl Iterator<Item = u64> {
    let len = TREE.len(list);
    let Range { start, end } = distances;
    let mut elements = TREE.range(list, if from_right { 0..len - start } else { start..len });
    (start..len.min(end)).filter_map(move |step| {
        let (element, rank) = match from_right {
            false => (elements.next()?, step),
            true => (elements.next_back()?, len - 1 - step),
        };
        meter.charge(work::COMPARE + work::of_bytes(element.len()));
        (element == wanted).then_some(rank)
    })
}

pub(super) fn llen(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    reply.integer(db.get(args.at(1), Kind::List)?.map_or(0, |list| TREE.len(list)) as i64);
    Ok(())
}

pub(super) fn lindex(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    if let Some(list) = db.get(args.at(1), Kind::List)? {
        let rank = rank(args.integer(2)?, TREE.len(list));
        if let Some(element) = rank.and_then(|rank| TREE.get(list, rank)) {
            return reply.bulk(element);
        }
    }
    reply.nil();
    Ok(())
}

pub(super) fn lrange(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (start, stop) = (args.integer(2)?, args.integer(3)?);
    let Some(list) = db.get(args.at(1), Kind::List)? else {
        reply.array(0);
        return Ok(());
    };
    let ranks = ranks(start, stop, TREE.len(list));
    reply.array((ranks.end - ranks.start) as usize);
    reply.elements(|done| TREE.range(list, ranks.start + done..ranks.end), Reply::bulk)
}

pub(super) fn lpos(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let unlimited_if_zero = |limit| if limit == 0 { u64::MAX } else { limit };
    let (mut nth, mut count, mut limit) = (1, None, u64::MAX);
    for option in (3..args.len()).step_by(2) {
        let value = option + 1;
        if value == args.len() {
            return Err(Error::SYNTAX);
        } else if args.is(option, "rank") {
            nth = signed_count(args.at(value))?;
            if nth == 0 {
                return Err(Error::new(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the \
                     second ... or use negative to start from the end of the list",
                ));
            }
        } else if args.is(option, "count") {
            count = Some(at_least(args.at(value), 0, Error::new("ERR COUNT can't be negative"))?);
        } else if args.is(option, "maxlen") {
            limit = unlimited_if_zero(at_least(
                args.at(value),
                0,
                Error::new("ERR MAXLEN can't be negative"),
            )?);
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let list = db.get(args.at(1), Kind::List)?;
    let all = list
        .into_iter()
        .flat_map(|list| matches(list, args.at(2), nth < 0, 0..limit, args.meter()));
    let mut found = all.skip(nth.unsigned_abs() as usize - 1);
    let Some(count) = count else {
        match found.next() {
            Some(rank) => reply.integer(rank as i64),
            None => reply.nil(),
        }
        return Ok(());
    };
    let found: Vec<u64> = found.take(unlimited_if_zero(count) as usize).collect();
    reply.array(found.len());
    found.into_iter().for_each(|rank| reply.integer(rank as i64));
    Ok(())
}

pub(super) fn lset(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let mut list = db.open(args.at(1), Kind::List)?.ok_or(Error::NO_SUCH_KEY)?;
    let rank = rank(args.integer(2)?, TREE.len(list.view()));
    TREE.replace_at(&mut list, rank.ok_or(Error::new("ERR index out of range"))?, args.at(3));
    reply.ok();
    Ok(())
}

pub(super) fn linsert(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let after = args.is(2, "after");
    if !after && !args.is(2, "before") {
        return Err(Error::SYNTAX);
    }
    let Some(mut list) = db.open(args.at(1), Kind::List)? else {
        reply.integer(0);
        return Ok(());
    };
    let Some(pivot) = matches(list.view(), args.at(3), false, 0..u64::MAX, args.meter()).next()
    else {
        reply.integer(-1);
        return Ok(());
    };
    TREE.insert_at(&mut list, pivot + u64::from(after), args.at(4));
    reply.integer(TREE.len(list.view()) as i64);
    Ok(())
}

pub(super) fn ltrim(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (start, stop) = (args.integer(2)?, args.integer(3)?);
    let len = db.view().get(args.at(1), Kind::List)?.map_or(0, |list| TREE.len(list));
    let kept = ranks(start, stop, len);
    reply.ok();
    if kept.is_empty() {
        // Unlike a removal, this frees the pages gradually.
        db.delete(args.at(1));
        return Ok(());
    }
    remove_ranges(db, args.at(1), [kept.end..len, 0..kept.start])
}
