//! XINFO. There are no consumer groups, and no radix tree whose nodes could be counted.

use super::read::{put_entry, put_id};
use super::store::{self, Entry};
use crate::kv::types::{Args, Collection, Db, Error, Kind, Reply, Result};
use crate::rdb::StreamId;

/// The entries that `FULL` lists without a COUNT.
const DEFAULT_COUNT: u64 = 10;
/// The most bytes of an argument that an error quotes.
const QUOTED_BYTES_MAX: usize = 128;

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
        ("stream", 3..) => describe(stream()?, full_count(args)?, reply),
        ("groups", 3) => stream().map(|_| reply.array(0)),
        ("consumers", 4) => {
            stream()?;
            let (key, group) = (quote(args.at(2)), quote(args.at(3)));
            Err(format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into())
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

fn quote(argument: &[u8]) -> String {
    let shown = &argument[..argument.len().min(QUOTED_BYTES_MAX)];
    String::from_utf8_lossy(shown).replace(['\r', '\n'], " ")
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
        _ => Err(Error::from(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try XINFO HELP.",
            quote(args.at(1))
        ))),
    }
}

fn describe(stream: Collection<'_>, full: Option<u64>, reply: &mut Reply<'_>) -> Result<()> {
    let number = |reply: &mut Reply<'_>, name: &str, value: u64| {
        reply.bulk(name.as_bytes()).map(|()| reply.integer(value as i64))
    };
    let id = |reply: &mut Reply<'_>, name: &str, id| {
        reply.bulk(name.as_bytes()).and_then(|()| put_id(reply, id))
    };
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
        return reply.bulk(b"groups").map(|()| reply.array(0));
    }
    number(reply, "groups", 0)?;
    for (name, entry) in [("first-entry", first), ("last-entry", store::last(stream))] {
        reply.bulk(name.as_bytes())?;
        match entry {
            Some(entry) => put_entry(reply, entry)?,
            None => reply.nil(),
        }
    }
    Ok(())
}
