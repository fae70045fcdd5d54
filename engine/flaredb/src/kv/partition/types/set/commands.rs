//! The set commands.

use super::algebra::{Aggregate, Combination, Input, Operation};
use super::member::{Members, Ranked, Scored};
use super::storage::{self, Set};
use super::{combined, parse, random, scan};
use crate::kv::partition::types::{Args, Db, DbMut, Error, Kind, PagesMut, Reply, Result};

fn get<'a>(db: &Db<'a>, key: &[u8]) -> Result<Option<Set<'a>>> {
    Ok(db.get(key, Kind::Set)?.map(Set::new))
}

fn put_member(reply: &mut Reply<'_>, (member, _): Scored<'_>) -> Result<()> {
    reply.bulk(&member)
}

pub(super) fn add(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let mut pages = db.open_or_create(args.at(1), Kind::Set)?;
    let added = args.from(2).iter().filter(|member| storage::insert(&mut pages, member)).count();
    reply.integer(added as i64);
    Ok(())
}

pub(super) fn remove(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    reply.integer(remove_members(db, args.at(1), args.from(2))? as i64);
    Ok(())
}

/// Removes members, and the key with the last one. Returns the number removed.
fn remove_members(db: &mut DbMut<'_>, key: &[u8], members: &[&[u8]]) -> Result<usize> {
    let Some(mut pages) = db.open(key, Kind::Set)? else { return Ok(0) };
    let removed = members.iter().filter(|member| storage::remove(&mut pages, member)).count();
    if Set::new(pages.view()).len() == 0 {
        db.delete(key);
    }
    Ok(removed)
}

pub(super) fn move_member(
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let (source, destination, member) = (args.at(1), args.at(2), args.at(3));
    let view = db.view();
    let found = match get(&view, source)? {
        Some(set) => get(&view, destination).map(|_| set.contains(member))?,
        None => false,
    };
    if found && source != destination {
        storage::insert(&mut db.open_or_create(destination, Kind::Set)?, member);
        remove_members(db, source, &[member])?;
    }
    reply.integer(found.into());
    Ok(())
}

pub(super) fn len(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    reply.integer(get(db, args.at(1))?.map_or(0, Set::len) as i64);
    Ok(())
}

pub(super) fn is_member(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    reply.integer(get(db, args.at(1))?.is_some_and(|set| set.contains(args.at(2))).into());
    Ok(())
}

pub(super) fn are_members(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let set = get(db, args.at(1))?;
    reply.array(args.len() - 2);
    for member in args.from(2) {
        reply.integer(set.is_some_and(|set| set.contains(member)).into());
    }
    Ok(())
}

pub(super) fn members(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let set = get(db, args.at(1))?;
    reply.set(set.map_or(0, Set::len) as usize);
    set.map_or(Ok(()), |set| reply.elements(|done| set.iter_from(done), put_member))
}

pub(super) fn scan(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let cursor = scan::cursor(args)?;
    scan::reply_page(get(db, args.at(1))?, cursor, false, args, reply)
}

pub(super) fn random_members(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let count = match args.from(2) {
        [] => return random::reply_one(get(db, args.at(1))?, args.seed(), reply),
        [count] => parse::signed_count(count)?,
        _ => return Err(Error::SYNTAX),
    };
    let Some(set) = get(db, args.at(1))? else {
        reply.array(0);
        return Ok(());
    };
    let (size, sample) = random::sample(set, count, args.seed())?;
    reply.array(size as usize);
    reply.elements(sample, put_member)
}

pub(super) fn pop(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let key = args.at(1);
    let given = match args.from(2) {
        [] => None,
        [count] => Some(parse::pop_count(count)?),
        _ => return Err(Error::SYNTAX),
    };
    let view = db.view();
    let set = get(&view, key)?;
    let len = set.map_or(0, Set::len);
    let count = given.unwrap_or(1).min(len);
    match given {
        Some(_) => reply.set(count as usize),
        None if len == 0 => reply.nil(),
        None => {}
    }
    let Some(set) = set else { return Ok(()) };
    if count == len {
        set.iter().try_for_each(|member| put_member(reply, member))?;
        db.delete(key);
        return Ok(());
    }
    args.meter().charge_changes(count, 0)?;
    let mut ranks = Vec::from_iter(random::shuffle(args.seed(), count, len));
    ranks.iter().filter_map(|&rank| set.get(rank)).try_for_each(|it| put_member(reply, it))?;
    ranks.sort_unstable();
    if let Some(mut pages) = db.open(key, Kind::Set)? {
        ranks.into_iter().rev().for_each(|rank| storage::remove_at(&mut pages, rank));
    }
    Ok(())
}

fn inputs<'a>(db: &Db<'a>, keys: &[&[u8]]) -> Result<Vec<Input<Set<'a>>>> {
    keys.iter().map(|key| get(db, key).map(Input::new)).collect()
}

/// SUNION, SINTER and SDIFF.
pub(super) fn combine(
    operation: Operation,
    db: &Db<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let (inputs, meter) = (inputs(db, args.from(1))?, args.meter());
    let start = || Combination::new(operation, &inputs, Aggregate::Sum, None, meter);
    let Some(result) = combined::compute(&inputs, None, start, meter, reply)? else {
        return Ok(());
    };
    reply.set(result.len() as usize);
    combined::write(result, None, reply, put_member)
}

/// SUNIONSTORE, SINTERSTORE and SDIFFSTORE.
pub(super) fn store(
    operation: Operation,
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let (inputs, meter) = (inputs(&db.view(), args.from(2))?, args.meter());
    let batch =
        Combination::new(operation, &inputs, Aggregate::Sum, None, meter)?.run(&inputs, meter)?;
    batch.charge(meter)?;
    if batch.len() == 0 {
        db.delete(args.at(1));
    } else {
        storage::fill(&mut db.replace(args.at(1), Kind::Set), &batch, meter);
    }
    reply.integer(batch.len() as i64);
    Ok(())
}

pub(super) fn intersection_len(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (keys, options) = args
        .from(2)
        .split_at_checked(parse::key_count(args.at(1))?)
        .ok_or(Error::new("ERR Number of keys can't be greater than number of args"))?;
    let mut limit = None;
    for option in options.chunks(2) {
        match option {
            [name, value] if name.eq_ignore_ascii_case(b"limit") => limit = parse::limit(value)?,
            _ => return Err(Error::SYNTAX),
        }
    }
    combined::reply_intersection_len(&inputs(db, keys)?, limit, args.meter(), reply)
}
