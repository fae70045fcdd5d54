//! Lists. A list is a positional [`Tree`] at page 0, whose entries are the elements.

mod ends;
mod positions;

use std::ops::Range;

use super::tree::Tree;
use super::{
    Args, BLOCKS, Collection, Command, Contents, DbMut, Error, FAST, GROWS, Id, Keys, Kind,
    PagesMut, RETURNS, Result,
};

const TREE: Tree = Tree::at(0);

const TWO_KEYS: Keys = Keys::Range { first: 1, last: 2 };
const ALL_BUT_LAST: Keys = Keys::Range { first: 1, last: -2 };

const READ: &[&str] = &["RO access"];
const INSERT: &[&str] = &["RW insert"];
const DELETE: &[&str] = &["RW delete"];
const POP: &[&str] = &["RW access delete"];
const MOVE: &[&str] = &["RW access delete", "RW insert"];

pub(super) const COMMANDS: &[Command] = &[
    Command::write(Id::new(0, 5), "lpush", -3, Keys::FIRST, ends::lpush)
        .flags(GROWS | FAST)
        .syntax("key element ...")
        .summary("Prepends elements to a list.")
        .key_use(INSERT),
    Command::write(Id::new(1, 5), "rpush", -3, Keys::FIRST, ends::rpush)
        .flags(GROWS | FAST)
        .syntax("key element ...")
        .summary("Appends elements to a list.")
        .key_use(INSERT),
    Command::write(Id::new(2, 5), "lpushx", -3, Keys::FIRST, ends::lpushx)
        .flags(GROWS | FAST)
        .syntax("key element ...")
        .summary("Prepends elements to a list if it exists.")
        .key_use(INSERT),
    Command::write(Id::new(3, 5), "rpushx", -3, Keys::FIRST, ends::rpushx)
        .flags(GROWS | FAST)
        .syntax("key element ...")
        .summary("Appends elements to a list if it exists.")
        .key_use(INSERT),
    Command::write(Id::new(4, 5), "lpop", -2, Keys::FIRST, ends::lpop)
        .flags(FAST | RETURNS)
        .syntax("key [count]")
        .summary("Removes and returns the first elements of a list.")
        .key_use(POP),
    Command::write(Id::new(5, 5), "rpop", -2, Keys::FIRST, ends::rpop)
        .flags(FAST | RETURNS)
        .syntax("key [count]")
        .summary("Removes and returns the last elements of a list.")
        .key_use(POP),
    Command::read(Id::new(6, 5), "llen", 2, Keys::FIRST, positions::llen)
        .flags(FAST)
        .syntax("key")
        .summary("Returns the number of elements in a list.")
        .key_use(&["RO"]),
    Command::read(Id::new(7, 5), "lindex", 3, Keys::FIRST, positions::lindex)
        .syntax("key index")
        .summary("Returns the element of a list at an index.")
        .key_use(READ),
    Command::write(Id::new(8, 5), "lset", 4, Keys::FIRST, positions::lset)
        .flags(GROWS)
        .syntax("key index element")
        .summary("Replaces the element of a list at an index.")
        .key_use(&["RW update"]),
    Command::read(Id::new(9, 5), "lrange", 4, Keys::FIRST, positions::lrange)
        .syntax("key start stop")
        .summary("Returns the elements of a list between two indexes.")
        .key_use(READ),
    Command::write(Id::new(10, 5), "ltrim", 4, Keys::FIRST, positions::ltrim)
        .syntax("key start stop")
        .summary("Keeps only the elements of a list between two indexes.")
        .key_use(DELETE),
    Command::write(Id::new(11, 5), "lrem", 4, Keys::FIRST, positions::lrem)
        .syntax("key count element")
        .summary("Removes occurrences of an element from a list.")
        .key_use(DELETE),
    Command::write(Id::new(12, 5), "linsert", 5, Keys::FIRST, positions::linsert)
        .flags(GROWS)
        .syntax("key {BEFORE | AFTER} pivot element")
        .summary("Inserts an element into a list beside the first occurrence of another.")
        .key_use(INSERT),
    Command::read(Id::new(13, 5), "lpos", -3, Keys::FIRST, positions::lpos)
        .syntax("key element [RANK rank] [COUNT num-matches] [MAXLEN len]")
        .summary("Returns the indexes at which an element occurs in a list.")
        .key_use(READ),
    Command::write(Id::new(14, 5), "lmove", 5, TWO_KEYS, ends::lmove)
        .flags(GROWS | RETURNS)
        .syntax("source destination {LEFT | RIGHT} {LEFT | RIGHT}")
        .summary("Moves an element from an end of one list to an end of another.")
        .key_use(MOVE),
    Command::write(Id::new(15, 5), "rpoplpush", 3, TWO_KEYS, ends::rpoplpush)
        .flags(GROWS | RETURNS)
        .syntax("source destination")
        .summary("Moves the last element of one list to the front of another.")
        .key_use(MOVE),
    Command::write(
        Id::new(16, 5),
        "lmpop",
        -4,
        Keys::Counted { destination: false, count_at: 1 },
        ends::lmpop,
    )
    .flags(RETURNS)
    .syntax("numkeys key ... {LEFT | RIGHT} [COUNT count]")
    .summary("Removes and returns elements of the first list that has any.")
    .key_use(POP),
    Command::write(Id::new(17, 5), "blpop", -3, ALL_BUT_LAST, ends::blpop)
        .flags(RETURNS | BLOCKS)
        .syntax("key ... timeout")
        .summary("Removes and returns the first element of one of the lists, or waits for one.")
        .key_use(POP),
    Command::write(Id::new(18, 5), "brpop", -3, ALL_BUT_LAST, ends::brpop)
        .flags(RETURNS | BLOCKS)
        .syntax("key ... timeout")
        .summary("Removes and returns the last element of one of the lists, or waits for one.")
        .key_use(POP),
    Command::write(Id::new(19, 5), "blmove", 6, TWO_KEYS, ends::blmove)
        .flags(GROWS | RETURNS | BLOCKS)
        .syntax("source destination {LEFT | RIGHT} {LEFT | RIGHT} timeout")
        .summary("Like LMOVE, but waits for an element.")
        .key_use(MOVE),
    Command::write(Id::new(20, 5), "brpoplpush", 4, TWO_KEYS, ends::brpoplpush)
        .flags(GROWS | RETURNS | BLOCKS)
        .syntax("source destination timeout")
        .summary("Like RPOPLPUSH, but waits for an element.")
        .key_use(MOVE),
    Command::write(
        Id::new(21, 5),
        "blmpop",
        -5,
        Keys::Counted { destination: false, count_at: 2 },
        ends::blmpop,
    )
    .flags(RETURNS | BLOCKS)
    .syntax("timeout numkeys key ... {LEFT | RIGHT} [COUNT count]")
    .summary("Like LMPOP, but waits for an element.")
    .key_use(POP),
];

/// The name that OBJECT ENCODING reports.
pub(super) fn encoding(list: Collection<'_>) -> &'static str {
    if TREE.is_single_page(list) { "listpack" } else { "quicklist" }
}

/// The elements, for DUMP and backups.
pub(super) fn contents(list: Collection<'_>) -> Contents<'_> {
    let len = TREE.len(list);
    Contents::List(len, Box::new(TREE.range(list, 0..len)))
}

/// Parses an integer argument. As in Redis, all invalid values get the same `error`.
fn at_least(args: &Args<'_>, index: usize, minimum: i64, error: &'static str) -> Result<u64> {
    let number = args.integer(index).ok().filter(|number| *number >= minimum);
    number.map(|number| number as u64).ok_or(Error::new(error))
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
