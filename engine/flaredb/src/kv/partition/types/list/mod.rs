//! Lists. A list is a positional [`Tree`] at page 0, whose entries are the elements.

mod ends;
mod positions;
mod removal;

use std::ops::Range;

use super::tree::Tree;
use super::{
    AcrossSlots, Collection, Command, Contents, DbMut, EventRule, Id, Kind, PagesMut, Result,
};
use crate::spec::{BLOCKING, DENY_OOM, FAST, ImportRule, Keys, Meta, RETURNS};

const TREE: Tree = Tree::at(0);

const INSERT: &[&str] = &["RW insert"];
const DELETE: &[&str] = &["RW delete"];
const POP: &[&str] = &["RW access delete"];
const MOVE: &[&str] = &["RW access delete", "RW insert"];

pub(super) const COMMANDS: &[Command] = &[
    Meta::new("lpush", -3, Keys::FIRST, DENY_OOM | FAST)
        .docs("key element ...", "Prepends elements to a list.")
        .key_use(INSERT)
        .write(Id::new(0, 5), ends::lpush),
    Meta::new("rpush", -3, Keys::FIRST, DENY_OOM | FAST)
        .docs("key element ...", "Appends elements to a list.")
        .key_use(INSERT)
        .write(Id::new(1, 5), ends::rpush),
    Meta::new("lpushx", -3, Keys::FIRST, DENY_OOM | FAST)
        .docs("key element ...", "Prepends elements to a list if it exists.")
        .key_use(INSERT)
        .write(Id::new(2, 5), ends::lpushx)
        .events(EventRule::Changed("lpush")),
    Meta::new("rpushx", -3, Keys::FIRST, DENY_OOM | FAST)
        .docs("key element ...", "Appends elements to a list if it exists.")
        .key_use(INSERT)
        .write(Id::new(3, 5), ends::rpushx)
        .events(EventRule::Changed("rpush")),
    Meta::new("lpop", -2, Keys::FIRST, FAST | RETURNS)
        .docs("key [count]", "Removes and returns the first elements of a list.")
        .key_use(POP)
        .import(ImportRule::ListPop { is_front: true })
        .write(Id::new(4, 5), ends::lpop),
    Meta::new("rpop", -2, Keys::FIRST, FAST | RETURNS)
        .docs("key [count]", "Removes and returns the last elements of a list.")
        .key_use(POP)
        .import(ImportRule::ListPop { is_front: false })
        .write(Id::new(5, 5), ends::rpop),
    Meta::new("llen", 2, Keys::FIRST, FAST)
        .docs("key", "Returns the number of elements in a list.")
        .key_use(&["RO"])
        .read(Id::new(6, 5), positions::llen),
    Meta::new("lindex", 3, Keys::FIRST, 0)
        .docs("key index", "Returns the element of a list at an index.")
        .read(Id::new(7, 5), positions::lindex),
    Meta::new("lset", 4, Keys::FIRST, DENY_OOM)
        .docs("key index element", "Replaces the element of a list at an index.")
        .key_use(&["RW update"])
        .write(Id::new(8, 5), positions::lset),
    Meta::new("lrange", 4, Keys::FIRST, 0)
        .docs("key start stop", "Returns the elements of a list between two indexes.")
        .read(Id::new(9, 5), positions::lrange),
    Meta::new("ltrim", 4, Keys::FIRST, 0)
        .docs("key start stop", "Keeps only the elements of a list between two indexes.")
        .key_use(DELETE)
        .write(Id::new(10, 5), positions::ltrim)
        .events(EventRule::Always("ltrim")),
    Meta::new("lrem", 4, Keys::FIRST, 0)
        .docs("key count element", "Removes occurrences of an element from a list.")
        .key_use(DELETE)
        .write(Id::new(11, 5), removal::lrem)
        .in_steps(removal::large_lrem),
    Meta::new("linsert", 5, Keys::FIRST, DENY_OOM)
        .docs(
            "key {BEFORE | AFTER} pivot element",
            "Inserts an element into a list beside the first occurrence of another.",
        )
        .key_use(INSERT)
        .write(Id::new(12, 5), positions::linsert),
    Meta::new("lpos", -3, Keys::FIRST, 0)
        .docs(
            "key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
            "Returns the indexes at which an element occurs in a list.",
        )
        .read(Id::new(13, 5), positions::lpos),
    Meta::new("lmove", 5, Keys::TWO, DENY_OOM | RETURNS)
        .docs(
            "source destination {LEFT | RIGHT} {LEFT | RIGHT}",
            "Moves an element from an end of one list to an end of another.",
        )
        .key_use(MOVE)
        .write(Id::new(14, 5), ends::lmove)
        .across_slots(AcrossSlots::MoveNamedEnd)
        .events(EventRule::MoveNamedEnd),
    Meta::new("rpoplpush", 3, Keys::TWO, DENY_OOM | RETURNS)
        .docs("source destination", "Moves the last element of one list to the front of another.")
        .key_use(MOVE)
        .write(Id::new(15, 5), ends::rpoplpush)
        .across_slots(AcrossSlots::MoveLast)
        .events(EventRule::MoveLast),
    Meta::new("lmpop", -4, Keys::counted(1), RETURNS)
        .docs(
            "numkeys key ... {LEFT | RIGHT} [COUNT count]",
            "Removes and returns elements of the first list that has any.",
        )
        .key_use(POP)
        .write(Id::new(16, 5), ends::lmpop)
        .across_slots(AcrossSlots::Pop)
        .events(EventRule::PopNamedEnd),
    Meta::new("blpop", -3, Keys::ALL_BUT_LAST, RETURNS | BLOCKING)
        .docs(
            "key ... timeout",
            "Removes and returns the first element of one of the lists, or waits for one.",
        )
        .key_use(POP)
        .write(Id::new(17, 5), ends::blpop)
        .across_slots(AcrossSlots::Pop)
        .events(EventRule::Changed("lpop")),
    Meta::new("brpop", -3, Keys::ALL_BUT_LAST, RETURNS | BLOCKING)
        .docs(
            "key ... timeout",
            "Removes and returns the last element of one of the lists, or waits for one.",
        )
        .key_use(POP)
        .write(Id::new(18, 5), ends::brpop)
        .across_slots(AcrossSlots::Pop)
        .events(EventRule::Changed("rpop")),
    Meta::new("blmove", 6, Keys::TWO, DENY_OOM | RETURNS | BLOCKING)
        .docs(
            "source destination {LEFT | RIGHT} {LEFT | RIGHT} timeout",
            "Like LMOVE, but waits for an element.",
        )
        .key_use(MOVE)
        .write(Id::new(19, 5), ends::blmove)
        .across_slots(AcrossSlots::MoveNamedEnd)
        .events(EventRule::MoveNamedEnd),
    Meta::new("brpoplpush", 4, Keys::TWO, DENY_OOM | RETURNS | BLOCKING)
        .docs("source destination timeout", "Like RPOPLPUSH, but waits for an element.")
        .key_use(MOVE)
        .write(Id::new(20, 5), ends::brpoplpush)
        .across_slots(AcrossSlots::MoveLast)
        .events(EventRule::MoveLast),
    Meta::new("blmpop", -5, Keys::counted(2), RETURNS | BLOCKING)
        .docs(
            "timeout numkeys key ... {LEFT | RIGHT} [COUNT count]",
            "Like LMPOP, but waits for an element.",
        )
        .key_use(POP)
        .write(Id::new(21, 5), ends::blmpop)
        .across_slots(AcrossSlots::Pop)
        .events(EventRule::PopNamedEnd),
];

/// The name that OBJECT ENCODING reports.
pub(super) fn encoding(list: Collection<'_>) -> &'static str {
    if TREE.is_single_page(list) { "listpack" } else { "quicklist" }
}

/// The elements from `rank` on, for DUMP and backups.
pub(super) fn contents(list: Collection<'_>, rank: u64) -> Contents<'_> {
    let len = TREE.len(list);
    Contents::List(len, Box::new(TREE.range(list, rank..len)))
}

/// The total length of the elements with these ranks.
pub(super) fn element_bytes(list: Collection<'_>, ranks: Range<u64>) -> usize {
    TREE.bytes(list, ranks)
}

/// Removes ranges of elements in the given order, and deletes the key if none remains.
fn remove_ranges(
    db: &mut DbMut<'_>,
    key: &[u8],
    ranges: impl IntoIterator<Item = Range<u64>>,
) -> Result<()> {
    let Some(mut list) = db.open(key, Kind::List)? else { return Ok(()) };
    ranges.into_iter().for_each(|ranks| TREE.remove_range(&mut list, ranks));
    if TREE.len(list.view()) == 0 {
        db.delete(key);
    }
    Ok(())
}

/// Appends elements to a list.
pub(super) fn fill(list: &mut impl super::PagesMut, elements: &[Vec<u8>]) {
    elements.iter().for_each(|element| TREE.insert_at(list, u64::MAX, element));
}
