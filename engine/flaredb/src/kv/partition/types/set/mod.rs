//! Sets, and the parts that sorted sets share with them.
//!
//! [`storage`] describes the page format.

pub(super) mod algebra;
pub(super) mod batch;
pub(super) mod combined;
mod commands;
pub(super) mod index;
pub(super) mod integers;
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
use super::{AcrossSlots, Collection, Command, Contents, EventRule, ExactForm, Id};
use crate::spec::{BULK, DENY_OOM, FAST, Keys, Meta, RANDOM, RETURNS, tip};

pub(super) const STORES: &[&str] = &["OW update", "RO access"];
pub(super) const POPS: &[&str] = &["RW access delete"];

pub(super) const COMMANDS: &[Command] = &[
    Meta::new("sadd", -3, Keys::FIRST, DENY_OOM | FAST)
        .docs("key member ...", "Adds members to a set.")
        .key_use(&["RW insert"])
        .write(Id::new(0, 5), commands::add),
    Meta::new("srem", -3, Keys::FIRST, FAST)
        .docs("key member ...", "Removes members from a set.")
        .key_use(&["RW delete"])
        .write(Id::new(1, 5), commands::remove),
    Meta::new("scard", 2, Keys::FIRST, FAST)
        .docs("key", "Returns the size of a set.")
        .key_use(&["RO"])
        .read(Id::new(2, 5), commands::len),
    Meta::new("sismember", 3, Keys::FIRST, FAST)
        .docs("key member", "Returns whether a set has a member.")
        .key_use(&["RO"])
        .read(Id::new(3, 5), commands::is_member),
    Meta::new("smismember", -3, Keys::FIRST, FAST)
        .docs("key member ...", "Returns whether a set has each of several members.")
        .read(Id::new(4, 5), commands::are_members),
    Meta::new("smembers", 2, Keys::FIRST, 0)
        .docs("key", "Returns all members of a set.")
        .tips(&[tip::UNORDERED])
        .read(Id::new(5, 5), commands::members),
    Meta::new("spop", -2, Keys::FIRST, FAST | RETURNS | RANDOM)
        .docs("key [count]", "Removes and returns random members of a set.")
        .key_use(POPS)
        .tips(&[tip::VARIES])
        .write(Id::new(6, 5), commands::pop)
        .exact_form(ExactForm::RemoveReturned),
    Meta::new("srandmember", -2, Keys::FIRST, RANDOM)
        .docs("key [count]", "Returns a random sample of a set.")
        .tips(&[tip::VARIES])
        .read(Id::new(7, 5), commands::random_members),
    Meta::new("smove", 4, Keys::TWO, FAST)
        .docs("source destination member", "Moves a member from one set to another.")
        .key_use(&["RW access delete", "RW insert"])
        .write(Id::new(8, 5), commands::move_member)
        .across_slots(AcrossSlots::MoveMember)
        .events(EventRule::MoveMember),
    Meta::new("sscan", -3, Keys::FIRST, 0)
        .docs(
            "key cursor [MATCH pattern] [COUNT count]",
            "Returns the next page of the members of a set.",
        )
        .tips(&[tip::VARIES])
        .read(Id::new(9, 5), commands::scan),
    Meta::new("sintercard", -3, Keys::counted(1), BULK)
        .docs("numkeys key ... [LIMIT limit]", "Returns the size of the intersection of sets.")
        .read(Id::new(10, 5), commands::intersection_len),
    Meta::new("sinter", -2, Keys::ALL, BULK)
        .docs("key ...", "Returns the intersection of sets.")
        .tips(&[tip::UNORDERED])
        .read(Id::new(11, 5), |db, args, reply| combine(Intersection, db, args, reply)),
    Meta::new("sinterstore", -3, Keys::ALL, DENY_OOM | BULK)
        .docs("destination key ...", "Stores the intersection of sets.")
        .key_use(STORES)
        .write(Id::new(12, 5), |db, args, reply| store(Intersection, db, args, reply))
        .events(EventRule::Stored("sinterstore")),
    Meta::new("sunion", -2, Keys::ALL, BULK)
        .docs("key ...", "Returns the union of sets.")
        .tips(&[tip::UNORDERED])
        .read(Id::new(13, 5), |db, args, reply| combine(Union, db, args, reply)),
    Meta::new("sunionstore", -3, Keys::ALL, DENY_OOM | BULK)
        .docs("destination key ...", "Stores the union of sets.")
        .key_use(STORES)
        .write(Id::new(14, 5), |db, args, reply| store(Union, db, args, reply))
        .events(EventRule::Stored("sunionstore")),
    Meta::new("sdiff", -2, Keys::ALL, BULK)
        .docs("key ...", "Returns the difference of sets.")
        .tips(&[tip::UNORDERED])
        .read(Id::new(15, 5), |db, args, reply| combine(Difference, db, args, reply)),
    Meta::new("sdiffstore", -3, Keys::ALL, DENY_OOM | BULK)
        .docs("destination key ...", "Stores the difference of sets.")
        .key_use(STORES)
        .write(Id::new(16, 5), |db, args, reply| store(Difference, db, args, reply))
        .events(EventRule::Stored("sdiffstore")),
];

/// Returns Redis's name for the corresponding encoding.
pub(super) fn encoding(pages: Collection<'_>) -> &'static str {
    match Set::new(pages) {
        Set::Integers(_) => "intset",
        Set::Packed(_) => "listpack",
        Set::Indexed(_) => "hashtable",
    }
}

pub(super) fn contents(pages: Collection<'_>, rank: u64) -> Contents<'_> {
    let set = Set::new(pages);
    Contents::Set(set.len(), Box::new(set.iter_from(rank).map(|(member, _)| member.into())))
}
