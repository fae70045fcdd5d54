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
use super::{Collection, Command, Contents, FAST, GROWS, Keys, RANDOM, RETURNS};

const ALL_KEYS: Keys = Keys::Range { first: 1, last: -1 };
pub(super) const TWO_KEYS: Keys = Keys::Range { first: 1, last: 2 };
pub(super) const COUNTED_KEYS: Keys = Keys::Counted { destination: false, count_at: 1 };

pub(super) const STORES: &[&str] = &["OW update", "RO access"];
pub(super) const POPS: &[&str] = &["RW access delete"];

pub(super) const COMMANDS: &[Command] = &[
    Command::write("sadd", -3, Keys::FIRST, commands::add)
        .flags(GROWS | FAST)
        .syntax("key member ...")
        .summary("Adds members to a set.")
        .key_use(&["RW insert"]),
    Command::write("srem", -3, Keys::FIRST, commands::remove)
        .flags(FAST)
        .syntax("key member ...")
        .summary("Removes members from a set.")
        .key_use(&["RW delete"]),
    Command::read("scard", 2, Keys::FIRST, commands::len)
        .flags(FAST)
        .syntax("key")
        .summary("Returns the size of a set.")
        .key_use(&["RO"]),
    Command::read("sismember", 3, Keys::FIRST, commands::is_member)
        .flags(FAST)
        .syntax("key member")
        .summary("Returns whether a set has a member.")
        .key_use(&["RO"]),
    Command::read("smismember", -3, Keys::FIRST, commands::are_members)
        .flags(FAST)
        .syntax("key member ...")
        .summary("Returns whether a set has each of several members."),
    Command::read("smembers", 2, Keys::FIRST, commands::members)
        .syntax("key")
        .summary("Returns all members of a set."),
    Command::write("spop", -2, Keys::FIRST, commands::pop)
        .flags(FAST | RETURNS | RANDOM)
        .syntax("key [count]")
        .summary("Removes and returns random members of a set.")
        .key_use(POPS),
    Command::read("srandmember", -2, Keys::FIRST, commands::random_members)
        .flags(RANDOM)
        .syntax("key [count]")
        .summary("Returns a random sample of a set."),
    Command::write("smove", 4, TWO_KEYS, commands::move_member)
        .flags(FAST)
        .syntax("source destination member")
        .summary("Moves a member from one set to another.")
        .key_use(&["RW access delete", "RW insert"]),
    Command::read("sscan", -3, Keys::FIRST, commands::scan)
        .syntax("key cursor [MATCH pattern] [COUNT count]")
        .summary("Returns the next page of the members of a set."),
    Command::read("sintercard", -3, COUNTED_KEYS, commands::intersection_len)
        .syntax("numkeys key ... [LIMIT limit]")
        .summary("Returns the size of the intersection of sets."),
    Command::read("sinter", -2, ALL_KEYS, |db, args, reply| combine(Intersection, db, args, reply))
        .syntax("key ...")
        .summary("Returns the intersection of sets."),
    Command::write("sinterstore", -3, ALL_KEYS, |db, args, reply| {
        store(Intersection, db, args, reply)
    })
    .flags(GROWS)
    .syntax("destination key ...")
    .summary("Stores the intersection of sets.")
    .key_use(STORES),
    Command::read("sunion", -2, ALL_KEYS, |db, args, reply| combine(Union, db, args, reply))
        .syntax("key ...")
        .summary("Returns the union of sets."),
    Command::write("sunionstore", -3, ALL_KEYS, |db, args, reply| store(Union, db, args, reply))
        .flags(GROWS)
        .syntax("destination key ...")
        .summary("Stores the union of sets.")
        .key_use(STORES),
    Command::read("sdiff", -2, ALL_KEYS, |db, args, reply| combine(Difference, db, args, reply))
        .syntax("key ...")
        .summary("Returns the difference of sets."),
    Command::write("sdiffstore", -3, ALL_KEYS, |db, args, reply| {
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
