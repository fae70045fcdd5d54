//! XLEN, XRANGE, XREVRANGE and XREAD.

use std::io::Write as _;

use super::ids;
use super::store::{self, Entry};
use crate::kv::partition::types::{Args, Db, Error, Kind, Reply, Result};
use crate::rdb::StreamId;

/// Two 20-digit numbers and a hyphen.
const ID_BYTES_MAX: usize = 41;

pub(super) fn put_id(reply: &mut Reply<'_>, id: StreamId) -> Result<()> {
    let mut text = [0; ID_BYTES_MAX];
    let mut unused = &mut text[..];
    // Every ID fits.
    let _ = write!(unused, "{id}");
    let length = ID_BYTES_MAX - unused.len();
    reply.bulk(&text[..length])
}

pub(super) fn put_entry(reply: &mut Reply<'_>, entry: Entry<'_>) -> Result<()> {
    reply.array(2);
    put_id(reply, entry.id())?;
    let mut fields = entry.fields();
    reply.array(2 * fields.clone().count());
    fields.try_for_each(|(name, value)| reply.bulk(name).and_then(|()| reply.bulk(value)))
}

pub(super) fn len(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    reply.integer(db.get(args.at(1), Kind::Stream)?.map_or(0, store::len) as i64);
    Ok(())
}

pub(super) fn range(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    put_range(db, args, reply, false)
}

pub(super) fn range_rev(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    put_range(db, args, reply, true)
}

fn put_range(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>, reverse: bool) -> Result<()> {
    let start = ids::parse_start(args.at(if reverse { 3 } else { 2 }))?;
    let end = ids::parse_end(args.at(if reverse { 2 } else { 3 }))?;
    let mut count = u64::MAX;
    for at in (4..args.len()).step_by(2) {
        if at + 1 == args.len() || !args.is(at, "count") {
            return Err(Error::SYNTAX);
        }
        count = args.integer(at + 1)?.max(0) as u64;
    }
    let Some(stream) = db.get(args.at(1), Kind::Stream)? else {
        reply.array(0);
        return Ok(());
    };
    if count == 0 {
        reply.nil_array();
        return Ok(());
    }
    let (low, high) = (store::rank(stream, start), store::rank_after(stream, end));
    let count = count.min(high.saturating_sub(low));
    reply.array(count as usize);
    match reverse {
        false => reply.elements(|done| store::range(stream, low + done..low + count), put_entry),
        true => {
            reply.elements(|done| store::range_rev(stream, high - count..high - done), put_entry)
        }
    }
}

/// Replies at once: the connection does the waiting for BLOCK.
pub(super) fn read(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (count, keys_at) = read_options(args, db.now_ms())?;
    let (keys, ids) = args.from(keys_at).split_at((args.len() - keys_at) / 2);
    let mut found = Vec::new();
    for (key, id) in keys.iter().zip(ids) {
        let stream = db.get(key, Kind::Stream)?;
        let len = stream.map_or(0, store::len);
        let start = match *id {
            b"$" => len,
            b"+" => len.saturating_sub(1),
            b">" => {
                return Err(Error::new(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                     <group> <consumer> option.",
                ));
            }
            id => ids::parse(id).map(|id| stream.map_or(0, |s| store::rank_after(s, id)))?,
        };
        let ranks = start..len.min(start.saturating_add(count));
        found.extend(stream.filter(|_| !ranks.is_empty()).map(|stream| (key, stream, ranks)));
    }
    put_streams_header(reply, found.len());
    let from = |mut done: u64| {
        found.iter().flat_map(move |(key, stream, ranks)| {
            let count = ranks.end - ranks.start;
            let skipped = done.min(count);
            done -= skipped;
            // The first entry of a stream brings the stream's header.
            let headers = (skipped..).map(move |at| (at == 0).then_some((key, count)));
            store::range(*stream, ranks.start + skipped..ranks.end).zip(headers)
        })
    };
    reply.elements(from, |reply, (entry, header)| {
        if let Some((key, count)) = header {
            put_stream_header(reply, key, count as usize)?;
        }
        put_entry(reply, entry)
    })
}

/// Begins the reply to XREAD or XREADGROUP with this many streams.
pub(super) fn put_streams_header(reply: &mut Reply<'_>, streams: usize) {
    match streams {
        0 => reply.nil_array(),
        _ if reply.is_resp3() => reply.map(streams),
        _ => reply.array(streams),
    }
}

pub(super) fn put_stream_header(reply: &mut Reply<'_>, key: &[u8], entries: usize) -> Result<()> {
    if !reply.is_resp3() {
        reply.array(2);
    }
    reply.key(key).map(|()| reply.array(entries))
}

/// Returns the most entries per stream, and the position of the first key.
fn read_options(args: &Args<'_>, now_ms: u64) -> Result<(u64, usize)> {
    let mut count = u64::MAX;
    for at in (1..args.len()).step_by(2) {
        let following = args.len() - at - 1;
        if following > 0 && args.is(at, "count") {
            count =
                u64::try_from(args.integer(at + 1)?).ok().filter(|n| *n > 0).unwrap_or(u64::MAX);
        } else if following > 0 && args.is(at, "block") {
            check_timeout(args, at + 1, now_ms)?;
        } else if following > 0 && args.is(at, "streams") {
            if following.is_multiple_of(2) {
                return Ok((count, at + 1));
            }
            return Err(Error::new(
                "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' \
                 must be specified.",
            ));
        } else {
            let group_options = [("GROUP", 2), ("CLAIM", 1), ("NOACK", 0)].into_iter();
            let mut given = group_options.filter(|(name, operands)| {
                following >= *operands && args.at(at).eq_ignore_ascii_case(name.as_bytes())
            });
            return Err(given.next().map_or(Error::SYNTAX, |(name, _)| {
                Error::from(format!(
                    "ERR The {name} option is only supported by XREADGROUP. You called XREAD \
                     instead."
                ))
            }));
        }
    }
    Err(Error::SYNTAX)
}

pub(super) fn check_timeout(args: &Args<'_>, at: usize, now_ms: u64) -> Result<()> {
    Err(Error::new(match args.integer(at) {
        Err(_) => "ERR timeout is not an integer or out of range",
        Ok(..0) => "ERR timeout is negative",
        Ok(ms) if ms.checked_add_unsigned(now_ms).is_none() => "ERR timeout is out of range",
        Ok(_) => return Ok(()),
    }))
}
