//! XGROUP, and the command that restores a consumer.

use super::groups::{Group, Pending};
use super::references::check_removals;
use super::{ids, store, subcommand_error, unknown_group};
use crate::kv::partition::types::{
    Args, CollectionMut, DbMut, Error, Kind, PagesMut, Reply, Result,
};
use crate::kv::partition::work;
use crate::rdb::StreamMetadata;

const NO_KEY: Error = Error::new(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);

pub(super) fn group(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (key, name, consumer) = (args.at(2), args.at(3), args.at(4));
    let now_ms = args.write_time(db.now_ms());
    let existing = |stream: &CollectionMut<'_>| {
        Group::get(stream.view(), name).ok_or_else(|| unknown_group(key, name))
    };
    if args.is(1, "create") || args.is(1, "setid") {
        return set_position(db, args).map(|()| reply.ok());
    }
    let mut stream = db.open(key, Kind::Stream)?.ok_or(NO_KEY)?;
    let result = if args.is(1, "destroy") {
        let removed = existing(&stream).ok().map(|group| group.remove(&mut stream, name));
        args.meter().charge(work::COMPARE * removed.unwrap_or(0));
        removed.is_some().into()
    } else if args.is(1, "createconsumer") {
        let group = existing(&stream)?;
        let is_new = group.consumer(stream.view(), consumer).is_none();
        is_new.then(|| group.touch_consumer(&mut stream, consumer, now_ms, None)).is_some().into()
    } else if args.is(1, "delconsumer") {
        let (group, view) = (existing(&stream)?, stream.view());
        check_removals(group.consumer(view, consumer).map_or(0, |it| it.pending_count(view)))?;
        let removed = group.remove_consumer(&mut stream, consumer);
        args.meter().charge(work::PENDING_CHANGE * removed);
        removed
    } else {
        return Err(subcommand_error(args));
    };
    reply.integer(result as i64);
    Ok(())
}

/// CREATE and SETID.
fn set_position(db: &mut DbMut<'_>, args: &Args<'_>) -> Result<()> {
    let (key, name, creates) = (args.at(2), args.at(3), args.is(1, "create"));
    let (mut creates_stream, mut entries_read, mut at) = (false, None, 5);
    while at < args.len() {
        if creates && args.is(at, "mkstream") {
            (creates_stream, at) = (true, at + 1);
        } else if at + 1 < args.len() && args.is(at, "entriesread") {
            let number = Some(args.integer(at + 1)?).filter(|number| *number >= -1);
            let negative = Error::new("ERR value for ENTRIESREAD must be positive or -1");
            (entries_read, at) = (u64::try_from(number.ok_or(negative)?).ok(), at + 2);
        } else {
            return Err(subcommand_error(args));
        }
    }
    let stream = db.view().get(key, Kind::Stream)?;
    let (metadata, old) = (stream.map(store::metadata), stream.and_then(|it| Group::get(it, name)));
    if stream.is_none() && !creates_stream {
        return Err(NO_KEY);
    } else if old.is_none() && !creates {
        return Err(unknown_group(key, name));
    } else if args.len() > if creates { 8 } else { 7 } {
        return Err(subcommand_error(args));
    }
    let StreamMetadata { last_id, entries_added, .. } = metadata.unwrap_or_default();
    let last_id = match args.at(4) {
        b"$" => last_id,
        id if creates => ids::parse(id)?,
        id => ids::parse_bound(id, 0)?,
    };
    if old.is_some() && creates {
        return Err(Error::new("BUSYGROUP Consumer Group name already exists"));
    }
    let mut stream = db.open_or_create(key, Kind::Stream)?;
    if metadata.is_none() {
        store::set_metadata(&mut stream, StreamMetadata::default());
    }
    let mut group = old.unwrap_or_else(|| Group::new(&mut stream));
    (group.last_id, group.entries_read) = (last_id, entries_read.map(|it| it.min(entries_added)));
    group.store(&mut stream, name);
    Ok(())
}

/// Unlike XCLAIM, sets the consumer's times, and accepts entries that the stream no longer has.
pub(super) fn restore_consumer(
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let unsigned = |at| u64::try_from(args.integer(at)?).map_err(|_| Error::NOT_AN_INTEGER);
    let (seen_ms, active_ms) = (unsigned(4)?, u64::try_from(args.integer(5)?).ok());
    let parse = |at| {
        let id = ids::parse(args.at(at))?;
        Ok(Pending::new(id, unsigned(at + 1)?, unsigned(at + 2)?))
    };
    let entries = (6..args.len()).step_by(3).map(parse).collect::<Result<Vec<_>>>()?;
    let (mut stream, group) = super::open_group(db, args.at(1), args.at(2))?;
    let consumer = group.touch_consumer(&mut stream, args.at(3), seen_ms, active_ms);
    entries.into_iter().for_each(|pending| group.assign(&mut stream, consumer, pending));
    reply.ok();
    Ok(())
}
