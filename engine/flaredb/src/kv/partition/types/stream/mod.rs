//! Streams and their consumer groups. Unlike other collections, an empty stream keeps its key.

mod claim;
mod deliver;
mod groups;
mod ids;
mod info;
mod lag;
mod manage;
mod pending;
mod read;
mod references;
pub(super) mod store;
#[cfg(test)]
mod tests;
mod trim;
mod write;

pub(in crate::kv) use deliver::{DELIVERY_BYTES, SHARE_OPTION, parse_id as parse_delivery_id};
pub use store::StreamFields;

use self::groups::Group;
use super::{
    AcrossSlots, Args, Collection, CollectionMut, Command, Contents, Db, DbMut, Error, EventRule,
    ExactForm, Id, Kind, PagesMut, Result,
};
use crate::database::Database;
use crate::rdb::{Consumer, ConsumerGroup, PendingEntry, StreamId};
use crate::spec::{
    ALL_GROUPS, BLOCKING, DENY_OOM, FAST, GROUPS, ImportRule, Keys, Meta, RETURNS, tip,
};

/// The most bytes of an argument that an error quotes.
const QUOTED_BYTES_MAX: usize = 128;

pub(super) const COMMANDS: &[Command] = &[
    Meta::new("xadd", -5, Keys::FIRST, DENY_OOM | FAST)
        .docs(
            "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [MAXLEN count | MINID threshold] \
             [LIMIT count] id {field value} ...",
            "Appends an entry to a stream, and optionally trims the stream.",
        )
        .key_use(&["RW update"])
        .tips(&[tip::VARIES])
        .import(ImportRule::Trim)
        .write(Id::new(0, 5), write::add)
        .exact_form(ExactForm::WithReturnedId)
        .sees_groups_if(write::trims_by_references)
        .events(EventRule::AddEntry),
    Meta::new("xtrim", -4, Keys::FIRST, 0)
        .docs(
            "key {MAXLEN count | MINID threshold} [LIMIT count] [KEEPREF | DELREF | ACKED]",
            "Removes the oldest entries of a stream.",
        )
        .key_use(&["RW delete"])
        .tips(&[tip::VARIES])
        .import(ImportRule::Trim)
        .write(Id::new(1, 5), write::trim)
        .sees_groups_if(write::trims_by_references)
        .events(EventRule::RemoveEntries("xtrim")),
    Meta::new("xdel", -3, Keys::FIRST, FAST)
        .docs("key id ...", "Removes stream entries by ID.")
        .key_use(&["RW delete"])
        .write(Id::new(2, 5), write::delete)
        .events(EventRule::RemoveEntries("xdel")),
    Meta::new("xsetid", -3, Keys::FIRST, DENY_OOM | FAST)
        .docs(
            "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
            "Sets the last ID and the counters of a stream.",
        )
        .key_use(&["RW update"])
        .write(Id::new(3, 5), write::set_id)
        .events(EventRule::Always("xsetid")),
    Meta::new("xlen", 2, Keys::FIRST, FAST)
        .docs("key", "Returns the number of entries in a stream.")
        .key_use(&["RO"])
        .read(Id::new(4, 5), read::len),
    Meta::new("xrange", -4, Keys::FIRST, 0)
        .docs("key start end [COUNT count]", "Returns the stream entries in a range of IDs.")
        .read(Id::new(5, 5), read::range),
    Meta::new("xrevrange", -4, Keys::FIRST, 0)
        .docs(
            "key end start [COUNT count]",
            "Returns the stream entries in a range of IDs, newest first.",
        )
        .read(Id::new(6, 5), read::range_rev),
    Meta::new("xread", -4, Keys::Streams { has_group: false }, BLOCKING)
        .docs(
            "[COUNT count] [BLOCK milliseconds] STREAMS key ... id ...",
            "Returns the entries after an ID in each stream, and optionally waits for one.",
        )
        .read(Id::new(7, 5), read::read)
        .across_slots(AcrossSlots::ReadEach),
    Meta::new("xinfo", -2, Keys::at(2), GROUPS)
        .summary("Describes streams and their consumer groups.")
        .read(Id::new(8, 5), info::info)
        .sees_groups_if(|_| true),
    Meta::new("xgroup", -2, Keys::at(2), DENY_OOM | GROUPS)
        .summary("Manages consumer groups.")
        .key_use(&["RW update"])
        .write(Id::new(9, 12), manage::group)
        .exact_form(ExactForm::WithTime)
        .events(EventRule::ManageGroup),
    Meta::new("xreadgroup", -7, Keys::Streams { has_group: true }, BLOCKING | RETURNS | GROUPS)
        .docs(
            "{GROUP group consumer} [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key ... \
             id ...",
            "Delivers new or pending entries to a consumer, and optionally waits for one.",
        )
        .key_use(&["RO access"])
        .write(Id::new(10, 12), deliver::read)
        .across_slots(AcrossSlots::Deliver)
        .exact_form(ExactForm::WithTime)
        .events(EventRule::CreateConsumer),
    Meta::new("xack", -4, Keys::FIRST, FAST | GROUPS)
        .docs("key group id ...", "Removes entries from the pending ones of a consumer group.")
        .key_use(&["RW update"])
        .write(Id::new(11, 12), pending::acknowledge)
        .events(EventRule::None),
    Meta::new("xpending", -3, Keys::FIRST, GROUPS)
        .docs(
            "key group [[IDLE min-idle-time] start end count [consumer]]",
            "Describes the pending entries of a consumer group.",
        )
        .tips(&[tip::VARIES])
        .read(Id::new(12, 12), pending::list),
    Meta::new("xclaim", -6, Keys::FIRST, FAST | RETURNS | GROUPS)
        .docs(
            "key group consumer min-idle-time id ... [IDLE milliseconds] [TIME unix-time] \
             [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID last-id]",
            "Gives pending entries to another consumer.",
        )
        .key_use(&["RW update"])
        .tips(&[tip::VARIES])
        .write(Id::new(13, 12), claim::claim)
        .exact_form(ExactForm::WithTime)
        .events(EventRule::CreateConsumer),
    Meta::new("xautoclaim", -6, Keys::FIRST, FAST | RETURNS | GROUPS)
        .docs(
            "key group consumer min-idle-time start [COUNT count] [JUSTID]",
            "Gives idle pending entries to another consumer.",
        )
        .key_use(&["RW delete"])
        .tips(&[tip::VARIES])
        .write(Id::new(14, 12), claim::auto_claim)
        .exact_form(ExactForm::WithTime)
        .events(EventRule::CreateConsumer),
    Meta::new("xdelex", -5, Keys::FIRST, FAST | GROUPS | ALL_GROUPS)
        .docs(
            "key [KEEPREF | DELREF | ACKED] {IDS numids id ...}",
            "Removes stream entries by ID, with regard to consumer groups.",
        )
        .key_use(&["RW delete"])
        .write(Id::new(15, 12), references::delete)
        .events(EventRule::RemoveEntries("xdel")),
    Meta::new("xackdel", -6, Keys::FIRST, FAST | GROUPS | ALL_GROUPS)
        .docs(
            "key group [KEEPREF | DELREF | ACKED] {IDS numids id ...}",
            "Acknowledges stream entries and removes them.",
        )
        .key_use(&["RW update delete"])
        .write(Id::new(16, 12), references::acknowledge_and_delete)
        .events(EventRule::RemoveEntries("xdel")),
    Meta::new("flare.xconsumer", -6, Keys::FIRST, DENY_OOM | GROUPS)
        .docs(
            "key group consumer seen-time active-time [id delivery-time deliveries] ...",
            "Restores a consumer with its pending entries.",
        )
        .key_use(&["RW update"])
        .write(Id::new(17, 12), manage::restore_consumer)
        .events(EventRule::None),
];

pub(super) fn encoding(_: Collection<'_>) -> &'static str {
    "stream"
}

pub(super) fn contents(stream: Collection<'_>, rank: u64) -> Contents<'_> {
    let len = store::len(stream);
    let entries = store::range(stream, rank..len).map(|entry| (entry.id(), entry.fields()));
    let (entries, metadata) = (Box::new(entries), store::metadata(stream));
    if groups::count(stream) == 0 {
        return Contents::Stream(len, entries, metadata, Box::new(std::iter::empty()));
    }
    let groups = groups::all(stream).map(move |(name, group)| export(stream, name, group));
    Contents::Stream(len, entries, metadata, Box::new(groups))
}

fn export(stream: Collection<'_>, name: Vec<u8>, group: Group) -> ConsumerGroup {
    let consumers = group.consumers(stream).map(|(name, consumer)| {
        let pending = consumer.pending(stream, group).map(|it| PendingEntry {
            id: it.id,
            delivered_ms: it.delivered_ms,
            deliveries: it.deliveries,
        });
        let (seen_ms, active_ms) = (consumer.seen_ms, consumer.active_ms);
        Consumer { name, seen_ms, active_ms, pending: pending.collect() }
    });
    let Group { last_id, entries_read, .. } = group;
    ConsumerGroup { name, last_id, entries_read, consumers: consumers.collect() }
}

/// Returns the ID that `$` stands for. The entry with that ID may have been deleted.
pub(crate) fn last_id(stream: Collection<'_>) -> StreamId {
    store::metadata(stream).last_id
}

/// Returns the number of entries that a group has yet to deliver, if there is such a group.
pub(super) fn undelivered(stream: Collection<'_>, group: &[u8]) -> Option<u64> {
    Some(store::len(stream) - store::rank_after(stream, Group::get(stream, group)?.last_id))
}

/// Returns the number of entries, and that of the consumers of a group.
pub(super) fn counts(stream: Collection<'_>, group: Option<&[u8]>) -> (u64, u64) {
    let group = group.and_then(|name| Group::get(stream, name));
    (store::len(stream), group.map_or(0, |group| group.consumer_count(stream)))
}

fn get_group<'a>(db: &Db<'a>, key: &[u8], name: &[u8]) -> Result<(Collection<'a>, Group)> {
    let found = db.get(key, Kind::Stream)?.and_then(|it| Some((it, Group::get(it, name)?)));
    found.ok_or_else(|| missing_group(key, name, ""))
}

fn open_group<'a>(
    db: &'a mut DbMut<'_>,
    key: &'a [u8],
    name: &[u8],
) -> Result<(CollectionMut<'a>, Group)> {
    let stream = db.open(key, Kind::Stream)?;
    let group = stream.as_ref().and_then(|stream| Group::get(stream.view(), name));
    stream.zip(group).ok_or_else(|| missing_group(key, name, ""))
}

pub(super) fn quote(argument: &[u8]) -> String {
    let shown = &argument[..argument.len().min(QUOTED_BYTES_MAX)];
    String::from_utf8_lossy(shown).replace(['\r', '\n'], " ")
}

/// The error for a group whose key may be missing too.
fn missing_group(key: &[u8], group: &[u8], context: &str) -> Error {
    let (key, group) = (quote(Database::split(key).1), quote(group));
    format!("NOGROUP No such key '{key}' or consumer group '{group}'{context}").into()
}

/// The error for a group whose stream exists.
fn unknown_group(key: &[u8], group: &[u8]) -> Error {
    let (key, group) = (quote(Database::split(key).1), quote(group));
    format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into()
}

fn subcommand_error(args: &Args<'_>) -> Error {
    let (command, name) = (quote(args.at(0)).to_ascii_uppercase(), quote(args.at(1)));
    format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP.")
        .into()
}
