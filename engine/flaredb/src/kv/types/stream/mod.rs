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

use super::{BLOCKS, Collection, Command, Contents, FAST, GROWS, Id, Keys};
use crate::rdb::StreamId;

pub(super) const COMMANDS: &[Command] = &[
    Command::write(Id::new(0, 5), "xadd", -5, Keys::FIRST, write::add)
        .flags(GROWS | FAST)
        .syntax(
            "key [NOMKSTREAM] [MAXLEN count | MINID threshold] [LIMIT count] id {field value} ...",
        )
        .summary("Appends an entry to a stream, and optionally trims the stream.")
        .key_use(&["RW update"]),
    Command::write(Id::new(1, 5), "xtrim", -4, Keys::FIRST, write::trim)
        .syntax("key {MAXLEN count | MINID threshold} [LIMIT count]")
        .summary("Removes the oldest entries of a stream.")
        .key_use(&["RW delete"]),
    Command::write(Id::new(2, 5), "xdel", -3, Keys::FIRST, write::delete)
        .flags(FAST)
        .syntax("key id ...")
        .summary("Removes stream entries by ID.")
        .key_use(&["RW delete"]),
    Command::write(Id::new(3, 5), "xsetid", -3, Keys::FIRST, write::set_id)
        .flags(GROWS | FAST)
        .syntax("key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]")
        .summary("Sets the last ID and the counters of a stream.")
        .key_use(&["RW update"]),
    Command::read(Id::new(4, 5), "xlen", 2, Keys::FIRST, read::len)
        .flags(FAST)
        .syntax("key")
        .summary("Returns the number of entries in a stream.")
        .key_use(&["RO"]),
    Command::read(Id::new(5, 5), "xrange", -4, Keys::FIRST, read::range)
        .syntax("key start end [COUNT count]")
        .summary("Returns the stream entries in a range of IDs.")
        .key_use(&["RO access"]),
    Command::read(Id::new(6, 5), "xrevrange", -4, Keys::FIRST, read::range_rev)
        .syntax("key end start [COUNT count]")
        .summary("Returns the stream entries in a range of IDs, newest first.")
        .key_use(&["RO access"]),
    Command::read(Id::new(7, 5), "xread", -4, Keys::Streams, read::read)
        .flags(BLOCKS)
        .syntax("[COUNT count] [BLOCK milliseconds] STREAMS key ... id ...")
        .summary("Returns the entries after an ID in each stream, and optionally waits for one.")
        .key_use(&["RO access"]),
    Command::read(Id::new(8, 5), "xinfo", -2, Keys::Range { first: 2, last: 2 }, info::info)
        .syntax("subcommand [key] [argument ...]")
        .summary("Describes a stream.")
        .key_use(&["RO access"]),
];

pub(super) fn encoding(_: Collection<'_>) -> &'static str {
    "stream"
}

pub(super) fn contents(stream: Collection<'_>) -> Contents<'_> {
    let len = store::len(stream);
    let entries = store::range(stream, 0..len).map(|entry| (entry.id(), entry.fields()));
    Contents::Stream(len, Box::new(entries), store::metadata(stream))
}

/// Returns the ID that `$` stands for. The entry with that ID may have been deleted.
pub(crate) fn last_id(stream: Collection<'_>) -> StreamId {
    store::metadata(stream).last_id
}
