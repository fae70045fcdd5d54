//! Streams, without consumer groups. Unlike other collections, an empty stream keeps its key.

mod ids;
mod info;
mod read;
mod store;
#[cfg(test)]
mod tests;
mod trim;
mod write;

pub use store::StreamFields;

use super::{AcrossSlots, Collection, Command, Contents, ExactForm, Id};
use crate::rdb::StreamId;
use crate::spec::{BLOCKING, DENY_OOM, FAST, Keys, Meta, tip};

pub(super) const COMMANDS: &[Command] = &[
    Meta::new("xadd", -5, Keys::FIRST, DENY_OOM | FAST)
        .docs(
            "key [NOMKSTREAM] [MAXLEN count | MINID threshold] [LIMIT count] id {field value} ...",
            "Appends an entry to a stream, and optionally trims the stream.",
        )
        .key_use(&["RW update"])
        .tips(&[tip::VARIES])
        .write(Id::new(0, 5), write::add)
        .exact_form(ExactForm::WithReturnedId),
    Meta::new("xtrim", -4, Keys::FIRST, 0)
        .docs(
            "key {MAXLEN count | MINID threshold} [LIMIT count]",
            "Removes the oldest entries of a stream.",
        )
        .key_use(&["RW delete"])
        .tips(&[tip::VARIES])
        .write(Id::new(1, 5), write::trim),
    Meta::new("xdel", -3, Keys::FIRST, FAST)
        .docs("key id ...", "Removes stream entries by ID.")
        .key_use(&["RW delete"])
        .write(Id::new(2, 5), write::delete),
    Meta::new("xsetid", -3, Keys::FIRST, DENY_OOM | FAST)
        .docs(
            "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
            "Sets the last ID and the counters of a stream.",
        )
        .key_use(&["RW update"])
        .write(Id::new(3, 5), write::set_id),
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
    Meta::new("xread", -4, Keys::Streams, BLOCKING)
        .docs(
            "[COUNT count] [BLOCK milliseconds] STREAMS key ... id ...",
            "Returns the entries after an ID in each stream, and optionally waits for one.",
        )
        .read(Id::new(7, 5), read::read)
        .across_slots(AcrossSlots::ReadEach),
    Meta::new("xinfo", -2, Keys::at(2), 0)
        .docs("subcommand [key] [argument ...]", "Describes a stream.")
        .read(Id::new(8, 5), info::info),
];

pub(super) fn encoding(_: Collection<'_>) -> &'static str {
    "stream"
}

pub(super) fn contents(stream: Collection<'_>, rank: u64) -> Contents<'_> {
    let len = store::len(stream);
    let entries = store::range(stream, rank..len).map(|entry| (entry.id(), entry.fields()));
    Contents::Stream(len, Box::new(entries), store::metadata(stream))
}

/// Returns the ID that `$` stands for. The entry with that ID may have been deleted.
pub(crate) fn last_id(stream: Collection<'_>) -> StreamId {
    store::metadata(stream).last_id
}
