//! Sets, and the parts that sorted sets share with them.
//!
//! [`storage`] describes the page format.

pub(super) mod algebra;
mod commands;
pub(super) mod index;
mod integers;
pub(super) mod limits;
pub(super) mod member;
pub(super) mod packed;
pub(super) mod parse;
pub(super) mod random;
pub(super) mod scan;
pub(super) mod storage;
#[cfg(test)]
pub(super) mod tests;

use self::algebra::Operation::{Difference, Intersection, Union};
use self::commands::{combine, store};
use self::member::Members;
use self::storage::Set;
use super::{Collection, Command, Contents, FAST, GROWS, Id, Keys, RANDOM, RETURNS};

const ALL_KEYS: Keys = Keys::Range { first: 1, last: -1 };
pub(super) const TWO_KEYS: Keys = Keys::Range { first: 1, last: 2 };
pub(super) const COUNTED_KEYS: Keys = Keys::Counted { destination: false, count_at: 1 };

pub(super) const STORES: &[&str] = &["OW update", "RO access"];
pub(super) const POPS: &[&str] = &["RW access delete"];

pub(super) const COMMANDS: &[Command] = &[
    Command::write(Id::new(0, 5), "sadd", -3, Keys::FIRST, commands::add)
        .flags(GROWS | FAST)
        .syntax("key member ...")
        .summary("Adds members to a set.")
        .key_use(&["RW insert"]),
    Command::write(Id::new(1, 5), "srem", -3, Keys::FIRST, commands::remove)
        .flags(FAST)
        .syntax("key member ...")
        .summary("Removes members from a set.")
        .key_use(&["RW delete"]),
    Command::read(Id::new(2, 5), "scard", 2, Keys::FIRST, commands::len)
        .flags(FAST)
        .syntax("key")
        .summary("Returns the size of a set.")
        .key_use(&["RO"]),
    Command::read(Id::new(3, 5), "sismember", 3, Keys::FIRST, commands::is_member)
        .flags(FAST)
        .syntax("key member")
        .summary("Returns whether a set has a member.")
        .key_use(&["RO"]),
    Command::read(Id::new(4, 5), "smismember", -3, Keys::FIRST, commands::are_members)
        .flags(FAST)
        .syntax("key member ...")
        .summary("Returns whether a set has each of several members."),
    Command::read(Id::new(5, 5), "smembers", 2, Keys::FIRST, commands::members)
        .syntax("key")
        .summary("Returns all members of a set."),
    Command::write(Id::new(6, 5), "spop", -2, Keys::FIRST, commands::pop)
        .flags(FAST | RETURNS | RANDOM)
        .syntax("key [count]")
        .summary("Removes and returns random members of a set.")
        .key_use(POPS),
    Command::read(Id::new(7, 5), "srandmember", -2, Keys::FIRST, commands::random_members)
        .flags(RANDOM)
        .syntax("key [count]")
        .summary("Returns a random sample of a set."),
    Command::write(Id::new(8, 5), "smove", 4, TWO_KEYS, commands::move_member)
        .flags(FAST)
        .syntax("source destination member")
        .summary("Moves a member from one set to another.")
        .key_use(&["RW access delete", "RW insert"]),
    Command::read(Id::new(9, 5), "sscan", -3, Keys::FIRST, commands::scan)
        .syntax("key cursor [MATCH pattern] [COUNT count]")
        .summary("Returns the next page of the members of a set."),
    Command::read(Id::new(10, 5), "sintercard", -3, COUNTED_KEYS, commands::intersection_len)
        .syntax("numkeys key ... [LIMIT limit]")
        .summary("Returns the size of the intersection of sets."),
    Command::read(Id::new(11, 5), "sinter", -2, ALL_KEYS, |db, args, reply| {
        combine(Intersection, db, args, reply)
    })
    .syntax("key ...")
    .summary("Returns the intersection of sets."),
    Command::write(Id::new(12, 5), "sinterstore", -3, ALL_KEYS, |db, args, reply| {
        store(Intersection, db, args, reply)
    })
    .flags(GROWS)
    .syntax("destination key ...")
    .summary("Stores the intersection of sets.")
    .key_use(STORES),
    Command::read(Id::new(13, 5), "sunion", -2, ALL_KEYS, |db, args, reply| {
        combine(Union, db, args, reply)
    })
    .syntax("key ...")
    .summary("Returns the union of sets."),
    Command::write(Id::new(14, 5), "sunionstore", -3, ALL_KEYS, |db, args, reply| {
        store(Union, db, args, reply)
    })
    .flags(GROWS)
    .syntax("destination key ...")
    .summary("Stores the union of sets.")
    .key_use(STORES),
    Command::read(Id::new(15, 5), "sdiff", -2, ALL_KEYS, |db, args, reply| {
        combine(Difference, db, args, reply)
    })
    .syntax("key ...")
    .summary("Returns the difference of sets."),
    Command::write(Id::new(16, 5), "sdiffstore", -3, ALL_KEYS, |db, args, reply| {
        store(Difference, db, args, reply)
    })
    .flags(GROWS)
    .syntax("destination key ...")
    .summary("Stores the difference of sets.")
    .key_use(STORES),
];

/// Returns Redis's name for the corresponding encoding.
pub(super) fn encoding(pages: Collection<'_>) -> &'static str {
    match Set::new(pages) {
        Set::Integers(_) => "intset",
        Set::Packed(_) => "listpack",
        Set::Indexed(_) => "hashtable",
    }
}

pub(super) fn contents(pages: Collection<'_>) -> Contents<'_> {
    let set = Set::new(pages);
    Contents::Set(set.len(), Box::new(set.iter().map(|(member, _)| member.into())))
}
