//! Commands that push and pop at the ends of lists.

use smallvec::SmallVec;

use super::{TREE, remove_ranges};
use crate::kv::partition::types::set::parse::{at_least, key_count, pop_count};
use crate::kv::partition::types::{
    Args, CollectionMut, DbMut, Error, Kind, PagesMut, Reply, Result,
};

/// An end of a list. The left one has index 0.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Left,
    Right,
}

impl End {
    fn parse(args: &Args<'_>, index: usize) -> Result<Self> {
        match () {
            () if args.is(index, "left") => Ok(Self::Left),
            () if args.is(index, "right") => Ok(Self::Right),
            () => Err(Error::SYNTAX),
        }
    }

    /// The rank at which an element is inserted.
    fn rank(self) -> u64 {
        if self == Self::Left { 0 } else { u64::MAX }
    }
}

pub(super) fn lpush(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    push(Some(db.open_or_create(args.at(1), Kind::List)?), args, End::Left, reply)
}

pub(super) fn rpush(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    push(Some(db.open_or_create(args.at(1), Kind::List)?), args, End::Right, reply)
}

pub(super) fn lpushx(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    push(db.open(args.at(1), Kind::List)?, args, End::Left, reply)
}

pub(super) fn rpushx(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    push(db.open(args.at(1), Kind::List)?, args, End::Right, reply)
}

fn push(
    list: Option<CollectionMut<'_>>,
    args: &Args<'_>,
    end: End,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let len = list.map_or(0, |mut list| {
        args.from(2).iter().for_each(|element| TREE.insert_at(&mut list, end.rank(), element));
        TREE.len(list.view())
    });
    reply.integer(len as i64);
    Ok(())
}

pub(super) fn lpop(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    pop(db, args, End::Left, reply)
}

pub(super) fn rpop(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    pop(db, args, End::Right, reply)
}

fn pop(db: &mut DbMut<'_>, args: &Args<'_>, end: End, reply: &mut Reply<'_>) -> Result<()> {
    let count = match args.len() {
        2 => None,
        3 => Some(pop_count(args.at(2))?),
        _ => {
            let name = if end == End::Left { "lpop" } else { "rpop" };
            return Err(format!("ERR wrong number of arguments for '{name}' command").into());
        }
    };
    match (db.open(args.at(1), Kind::List)?, count) {
        (None, None) => reply.nil(),
        (None, Some(_)) => reply.nil_array(),
        (Some(list), _) => {
            if take(list, end, count, reply)? == 0 {
                db.delete(args.at(1));
            }
        }
    }
    Ok(())
}

/// Removes and replies with one element, or with an array of up to `count`. Returns the number of
/// elements that remain.
fn take(
    mut list: CollectionMut<'_>,
    end: End,
    count: Option<u64>,
    reply: &mut Reply<'_>,
) -> Result<u64> {
    let len = TREE.len(list.view());
    let taken = count.unwrap_or(1).min(len);
    if count.is_some() {
        reply.array(taken as usize);
    }
    let ranks = if end == End::Left { 0..taken } else { len - taken..len };
    let mut elements = TREE.range(list.view(), ranks.clone());
    match end {
        End::Left => elements.try_for_each(|element| reply.bulk(element))?,
        End::Right => elements.rev().try_for_each(|element| reply.bulk(element))?,
    }
    TREE.remove_range(&mut list, ranks);
    Ok(len - taken)
}

/// Pops from the first of `keys` that exists, and replies with that key and the elements.
fn pop_first(
    db: &mut DbMut<'_>,
    keys: &[&[u8]],
    end: End,
    count: Option<u64>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    for key in keys {
        let Some(list) = db.open(key, Kind::List)? else { continue };
        reply.array(2);
        reply.key(key)?;
        if take(list, end, count, reply)? == 0 {
            db.delete(key);
        }
        return Ok(());
    }
    reply.nil_array();
    Ok(())
}

pub(super) fn blpop(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    args.timeout(args.len() - 1)?;
    pop_first(db, &args.from(1)[..args.len() - 2], End::Left, None, reply)
}

pub(super) fn brpop(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    args.timeout(args.len() - 1)?;
    pop_first(db, &args.from(1)[..args.len() - 2], End::Right, None, reply)
}

pub(super) fn lmpop(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (keys, end, count) = parse_multi_pop(args, 1)?;
    pop_first(db, &args.from(2)[..keys], end, Some(count), reply)
}

pub(super) fn blmpop(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (keys, end, count) = parse_multi_pop(args, 2)?;
    args.timeout(1)?;
    pop_first(db, &args.from(3)[..keys], end, Some(count), reply)
}

/// Parses `numkeys key... LEFT|RIGHT [COUNT count]` at `first`. Returns numkeys, the end and count.
fn parse_multi_pop(args: &Args<'_>, first: usize) -> Result<(usize, End, u64)> {
    let keys = key_count(args.at(first))?;
    if keys >= args.len() - first - 1 {
        return Err(Error::SYNTAX);
    }
    let end_at = first + 1 + keys;
    let end = End::parse(args, end_at)?;
    let (mut count, mut next) = (1, end_at + 1);
    if next + 1 < args.len() && args.is(next, "count") {
        count = at_least(args.at(next + 1), 1, Error::new("ERR count should be greater than 0"))?;
        next += 2;
    }
    if next < args.len() {
        return Err(Error::SYNTAX);
    }
    Ok((keys, end, count))
}

pub(super) fn lmove(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    move_element(db, args, End::parse(args, 3)?, End::parse(args, 4)?, reply)
}

pub(super) fn blmove(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (from, to) = (End::parse(args, 3)?, End::parse(args, 4)?);
    args.timeout(5)?;
    move_element(db, args, from, to, reply)
}

pub(super) fn rpoplpush(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    move_element(db, args, End::Right, End::Left, reply)
}

pub(super) fn brpoplpush(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    args.timeout(3)?;
    rpoplpush(db, args, reply)
}

fn move_element(
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    from: End,
    to: End,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let (source, destination) = (args.at(1), args.at(2));
    let view = db.view();
    let Some(list) = view.get(source, Kind::List)? else {
        reply.nil();
        return Ok(());
    };
    view.get(destination, Kind::List)?;
    let mut rank = if from == End::Left { 0 } else { TREE.len(list).saturating_sub(1) };
    let element = SmallVec::<u8, 128>::from(TREE.get(list, rank).unwrap_or_default());
    reply.bulk(&element)?;
    // The push comes first, so that a list that moves to itself is never empty and keeps its TTL.
    TREE.insert_at(&mut db.open_or_create(destination, Kind::List)?, to.rank(), &element);
    rank += u64::from(source == destination && to == End::Left);
    remove_ranges(db, source, Some(rank..rank + 1))
}
