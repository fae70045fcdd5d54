//! XINFO. There is no radix tree whose nodes could be counted.
//!
//! Before command version 12, it replies as if there were no consumer groups.

use super::groups::{self, ALL_IDS, Group, Pending};
use super::lag::Extent;
use super::read::{put_entry, put_id};
use super::store::{self, Entry};
use super::{quote, subcommand_error, unknown_group};
use crate::kv::partition::types::{Args, Collection, Db, Error, Kind, Reply, Result};
use crate::kv::partition::work;
use crate::rdb::StreamId;

/// The entries that `FULL` lists without a COUNT.
const DEFAULT_COUNT: u64 = 10;

/// The reply to logged entries of earlier releases. A connection now answers HELP itself.
const HELP: [&str; 5] = [
    "XINFO <subcommand> [<arg> ...]. Subcommands are:",
    "STREAM <key> [FULL [COUNT <count>]]: describes a stream.",
    "GROUPS <key>: lists nothing, because consumer groups are not supported.",
    "CONSUMERS <key> <group>: fails, because consumer groups are not supported.",
    "HELP: shows this text.",
];

pub(super) fn info(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let stream = || db.get(args.at(2), Kind::Stream)?.ok_or(Error::NO_SUCH_KEY);
    let subcommand = quote(args.at(1)).to_ascii_lowercase();
    match (subcommand.as_str(), args.len()) {
        ("stream", 3..) => describe(stream()?, full_count(args)?, args, reply),
        ("groups", 3) => list_groups(stream()?, None, args, reply),
        ("consumers", 4) => {
            let stream = stream()?;
            let group = Group::get(stream, args.at(3)).filter(|_| args.sees_groups());
            let group = group.ok_or_else(|| unknown_group(args.at(2), args.at(3)))?;
            list_consumers(stream, group, args.read_time(db.now_ms()), reply)
        }
        ("help", 2) => {
            reply.array(HELP.len());
            HELP.iter().try_for_each(|line| reply.bulk(line.as_bytes()))
        }
        ("stream" | "groups" | "consumers" | "help", _) => {
            Err(format!("ERR wrong number of arguments for 'xinfo|{subcommand}' command").into())
        }
        _ => Err(format!("ERR unknown subcommand '{}'. Try XINFO HELP.", quote(args.at(1))).into()),
    }
}

/// Parses `[FULL [COUNT count]]`. Returns the most entries to list, or `None` without `FULL`.
fn full_count(args: &Args<'_>) -> Result<Option<u64>> {
    match args.len() {
        3 => Ok(None),
        4 if args.is(3, "full") => Ok(Some(DEFAULT_COUNT)),
        6 if args.is(3, "full") && args.is(4, "count") => Ok(Some(match args.integer(5)? {
            ..0 => DEFAULT_COUNT,
            0 => u64::MAX,
            count => count as u64,
        })),
        _ => Err(subcommand_error(args)),
    }
}

fn number(reply: &mut Reply<'_>, name: &str, value: impl Into<Option<u64>>) -> Result<()> {
    reply.bulk(name.as_bytes())?;
    match value.into() {
        Some(value) => reply.integer(value as i64),
        None => reply.nil(),
    }
    Ok(())
}

/// Writes -1 for a missing time.
fn time(reply: &mut Reply<'_>, name: &str, ms: Option<u64>) -> Result<()> {
    reply.bulk(name.as_bytes()).map(|()| reply.integer(ms.map_or(-1, |ms| ms as i64)))
}

fn id(reply: &mut Reply<'_>, name: &str, id: StreamId) -> Result<()> {
    reply.bulk(name.as_bytes()).and_then(|()| put_id(reply, id))
}

/// Begins the map of a group or a consumer.
fn named(reply: &mut Reply<'_>, fields: usize, name: &[u8]) -> Result<()> {
    reply.map(fields);
    reply.bulk(b"name").and_then(|()| reply.bulk(name))
}

fn group_count(stream: Collection<'_>, args: &Args<'_>) -> u64 {
    if args.sees_groups() { groups::count(stream) } else { 0 }
}

/// With `full`, lists the consumers too, and up to that many pending entries of each.
fn list_groups(
    stream: Collection<'_>,
    full: Option<u64>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let (count, extent) = (group_count(stream, args) as usize, Extent::of(stream));
    reply.array(count);
    for (name, group) in groups::all(stream).take(count) {
        args.meter().charge(work::VISIT);
        let ranks = group.pending_ranks(stream, ALL_IDS);
        named(reply, if full.is_some() { 7 } else { 6 }, &name)?;
        if full.is_none() {
            number(reply, "consumers", group.consumer_count(stream))?;
            number(reply, "pending", groups::len(ranks.clone()))?;
        }
        id(reply, "last-delivered-id", group.last_id)?;
        number(reply, "entries-read", group.entries_read)?;
        number(reply, "lag", extent.lag(group))?;
        let Some(limit) = full else { continue };
        let pending = (groups::len(ranks.clone()), Pending::range(stream, ranks));
        list_pending(pending, limit, Some(stream), reply)?;
        reply.bulk(b"consumers")?;
        reply.array(group.consumer_count(stream) as usize);
        for (name, consumer) in group.consumers(stream) {
            named(reply, 5, &name)?;
            time(reply, "seen-time", Some(consumer.seen_ms))?;
            time(reply, "active-time", consumer.active_ms)?;
            let pending = (consumer.pending_count(stream), consumer.pending(stream, group));
            list_pending(pending, limit, None, reply)?;
        }
    }
    Ok(())
}

/// Writes the number of entries, and up to `limit` of them. With `stream`, each has its consumer.
fn list_pending(
    (count, entries): (u64, impl Iterator<Item = Pending>),
    limit: u64,
    stream: Option<Collection<'_>>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    number(reply, "pel-count", count)?;
    reply.bulk(b"pending")?;
    reply.array(count.min(limit) as usize);
    for pending in entries.take(count.min(limit) as usize) {
        reply.array(3 + usize::from(stream.is_some()));
        put_id(reply, pending.id)?;
        stream.map_or(Ok(()), |stream| reply.bulk(pending.owner_name(stream)))?;
        reply.integer(pending.delivered_ms as i64);
        reply.integer(pending.deliveries as i64);
    }
    Ok(())
}

fn list_consumers(
    stream: Collection<'_>,
    group: Group,
    now_ms: u64,
    reply: &mut Reply<'_>,
) -> Result<()> {
    reply.array(group.consumer_count(stream) as usize);
    group.consumers(stream).try_for_each(|(name, consumer)| {
        named(reply, 4, &name)?;
        number(reply, "pending", consumer.pending_count(stream))?;
        time(reply, "idle", Some(now_ms.saturating_sub(consumer.seen_ms)))?;
        time(reply, "inactive", consumer.active_ms.map(|at| now_ms.saturating_sub(at)))
    })
}

fn describe(
    stream: Collection<'_>,
    full: Option<u64>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let (len, metadata, first) =
        (store::len(stream), store::metadata(stream), store::get(stream, 0));
    reply.map(if full.is_some() { 9 } else { 10 });
    number(reply, "length", len)?;
    number(reply, "radix-tree-keys", 0)?;
    number(reply, "radix-tree-nodes", 0)?;
    id(reply, "last-generated-id", metadata.last_id)?;
    id(reply, "max-deleted-entry-id", metadata.max_deleted_id)?;
    number(reply, "entries-added", metadata.entries_added)?;
    id(reply, "recorded-first-entry-id", first.map_or(StreamId::MIN, Entry::id))?;
    if let Some(count) = full {
        reply.bulk(b"entries")?;
        reply.array(len.min(count) as usize);
        store::range(stream, 0..len.min(count)).try_for_each(|entry| put_entry(reply, entry))?;
        reply.bulk(b"groups")?;
        return list_groups(stream, full, args, reply);
    }
    number(reply, "groups", group_count(stream, args))?;
    for (name, entry) in [("first-entry", first), ("last-entry", store::last(stream))] {
        reply.bulk(name.as_bytes())?;
        match entry {
            Some(entry) => put_entry(reply, entry)?,
            None => reply.nil(),
        }
    }
    Ok(())
}
