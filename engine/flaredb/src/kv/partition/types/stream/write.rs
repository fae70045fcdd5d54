//! XADD, XTRIM, XDEL and XSETID.

use super::ids::{self, NewId};
use super::store;
use super::trim::Trim;
use crate::kv::partition::types::{Args, DbMut, Error, Kind, PagesMut, Reply, Result};
use crate::rdb::{StreamId, StreamMetadata};

const XADD_ARITY: Error = Error::new("ERR wrong number of arguments for 'xadd' command");

/// Returns the options of XADD, whether it may create the key, and the position of the ID.
fn add_options(args: &Args<'_>) -> Result<(Trim, bool, usize)> {
    let (mut trim, mut creates, mut at) = (Trim::default(), true, 2);
    while at < args.len() {
        if args.is(at, "nomkstream") {
            (creates, at) = (false, at + 1);
        } else if let Some(next) = trim.parse_option(args, at)? {
            at = next;
        } else {
            break;
        }
    }
    Ok((trim, creates, at))
}

/// Whether an XADD or XTRIM has an option that concerns consumer groups.
pub(super) fn trims_by_references(args: &Args<'_>) -> bool {
    add_options(args).is_ok_and(|(trim, ..)| trim.has_reference_policy())
}

pub(super) fn add(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (trim, creates, at) = add_options(args)?;
    let id = (at < args.len()).then(|| NewId::parse(args.at(at))).transpose()?;
    trim.validate(false)?;
    let (id, fields) = (id.ok_or(XADD_ARITY)?, args.from(at + 1));
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(XADD_ARITY);
    }
    if id == NewId::Exact(StreamId::MIN) {
        return Err(Error::new("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let existing = db.view().get(args.at(1), Kind::Stream)?;
    existing.map_or(Ok(()), |stream| trim.check(stream, 1, args))?;
    let last_id = existing.map(super::last_id);
    if last_id.is_none() && !creates {
        reply.nil();
        return Ok(());
    }
    let id = id.resolve(last_id.unwrap_or_default(), db.now_ms())?;
    super::read::put_id(reply, id)?;
    let mut stream = db.open_or_create(args.at(1), Kind::Stream)?;
    store::append(&mut stream, id, fields);
    trim.apply(&mut stream, args);
    Ok(())
}

pub(super) fn trim(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (mut trim, mut at) = (Trim::default(), 2);
    while at < args.len() {
        at = trim.parse_option(args, at)?.ok_or(Error::SYNTAX)?;
    }
    trim.validate(true)?;
    let stream = db.open(args.at(1), Kind::Stream)?;
    stream.as_ref().map_or(Ok(()), |stream| trim.check(stream.view(), 0, args))?;
    reply.integer(stream.map_or(0, |mut stream| trim.apply(&mut stream, args)) as i64);
    Ok(())
}

pub(super) fn delete(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let Some(mut stream) = db.open(args.at(1), Kind::Stream)? else {
        reply.integer(0);
        return Ok(());
    };
    let ids = ids::parse_all(args.from(2))?;
    reply.integer(ids.into_iter().filter(|id| store::delete(&mut stream, *id)).count() as i64);
    Ok(())
}

pub(super) fn set_id(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let smaller_than =
        |what| Err(Error::from(format!("ERR The ID specified in XSETID is smaller than {what}")));
    let last_id = ids::parse(args.at(2))?;
    let (mut added, mut deleted) = (None, None);
    for at in (3..args.len()).step_by(2) {
        if at + 1 < args.len() && args.is(at, "entriesadded") {
            let number = u64::try_from(args.integer(at + 1)?);
            added = Some(number.map_err(|_| Error::new("ERR entries_added must be positive"))?);
        } else if at + 1 < args.len() && args.is(at, "maxdeletedid") {
            deleted = Some(ids::parse(args.at(at + 1))?).filter(|id| *id != StreamId::MIN);
            if deleted > Some(last_id) {
                return smaller_than("the provided max_deleted_entry_id");
            }
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let mut stream = db.open(args.at(1), Kind::Stream)?.ok_or(Error::NO_SUCH_KEY)?;
    let old = store::metadata(stream.view());
    if last_id < old.max_deleted_id {
        return smaller_than("current max_deleted_entry_id");
    }
    if store::last(stream.view()).is_some_and(|top| last_id < top.id()) {
        return smaller_than("the target stream top item");
    }
    if added.is_some_and(|added| added < store::len(stream.view())) {
        return Err(Error::new(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    let max_deleted_id = deleted.unwrap_or(old.max_deleted_id);
    let entries_added = added.unwrap_or(old.entries_added);
    store::set_metadata(&mut stream, StreamMetadata { last_id, max_deleted_id, entries_added });
    reply.ok();
    Ok(())
}
