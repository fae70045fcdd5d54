//! Sorted sets.
//!
//! [`storage`] describes the page format.

mod access;
mod bounds;
mod combine;
pub(super) mod geo;
mod members;
mod pop;
mod ranges;
mod removal;
mod score;
pub(super) mod small;
mod storage;
#[cfg(test)]
mod tests;

use self::bounds::By;
use self::combine::{combine, store};
use self::pop::{End, pop, pop_first, pop_many};
use self::ranges::{count, range};
use self::storage::SortedSet;
use super::set::algebra::Operation::{Difference, Intersection, Union};
use super::set::member::Members;
use super::set::{POPS, STORES};
use super::{AcrossSlots, Collection, Command, Contents, EventRule, Id};
use crate::spec::{BLOCKING, BULK, DENY_OOM, FAST, ImportRule, Keys, Meta, RANDOM, RETURNS, tip};

const STORE_KEYS: Keys = Keys::Counted { destination: true, count_at: 2 };

const AGGREGATE_SYNTAX: &str =
    "numkeys key ... [WEIGHTS weight ...] [AGGREGATE {SUM | MIN | MAX | COUNT}] [WITHSCORES]";
const AGGREGATE_STORE_SYNTAX: &str =
    "destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE {SUM | MIN | MAX | COUNT}]";

pub(super) const COMMANDS: &[Command] = &[
    Meta::new("zadd", -4, Keys::FIRST, DENY_OOM | FAST)
        .docs(
            "key [NX | XX] [GT | LT] [CH] [INCR] {score member} ...",
            "Adds members to a sorted set, or changes their scores.",
        )
        .key_use(&["RW update"])
        .write(Id::new(0, 5), |db, args, reply| members::add(false, db, args, reply))
        .events(EventRule::AddScored),
    Meta::new("zincrby", 4, Keys::FIRST, DENY_OOM | FAST)
        .docs("key increment member", "Adds to the score of a member.")
        .write(Id::new(1, 5), |db, args, reply| members::add(true, db, args, reply))
        .events(EventRule::Changed("zincr")),
    Meta::new("zrem", -3, Keys::FIRST, FAST)
        .docs("key member ...", "Removes members from a sorted set.")
        .key_use(&["RW delete"])
        .write(Id::new(2, 5), members::remove),
    Meta::new("zcard", 2, Keys::FIRST, FAST)
        .docs("key", "Returns the size of a sorted set.")
        .key_use(&["RO"])
        .read(Id::new(3, 5), members::len),
    Meta::new("zscore", 3, Keys::FIRST, FAST)
        .docs("key member", "Returns the score of a member.")
        .read(Id::new(4, 5), members::score),
    Meta::new("zmscore", -3, Keys::FIRST, FAST)
        .docs("key member ...", "Returns the scores of several members.")
        .read(Id::new(5, 5), members::scores),
    Meta::new("zrank", -3, Keys::FIRST, FAST)
        .docs(
            "key member [WITHSCORE]",
            "Returns the rank of a member, counted from the lowest score.",
        )
        .read(Id::new(6, 5), |db, args, reply| members::rank(false, db, args, reply)),
    Meta::new("zrevrank", -3, Keys::FIRST, FAST)
        .docs(
            "key member [WITHSCORE]",
            "Returns the rank of a member, counted from the highest score.",
        )
        .read(Id::new(7, 5), |db, args, reply| members::rank(true, db, args, reply)),
    Meta::new("zrandmember", -2, Keys::FIRST, RANDOM)
        .docs("key [count [WITHSCORES]]", "Returns a random sample of a sorted set.")
        .tips(&[tip::VARIES])
        .read(Id::new(8, 5), members::random_members),
    Meta::new("zscan", -3, Keys::FIRST, 0)
        .docs(
            "key cursor [MATCH pattern] [COUNT count]",
            "Returns the next page of the members and scores of a sorted set.",
        )
        .tips(&[tip::VARIES])
        .read(Id::new(9, 5), members::scan),
    Meta::new("zcount", 4, Keys::FIRST, FAST)
        .docs("key min max", "Counts the members in a range of scores.")
        .read(Id::new(10, 5), |db, args, reply| count(By::Score, db, args, reply).map(drop)),
    Meta::new("zlexcount", 4, Keys::FIRST, FAST)
        .docs("key min max", "Counts the members in a lexicographical range.")
        .read(Id::new(11, 5), |db, args, reply| count(By::Lex, db, args, reply).map(drop)),
    Meta::new("zrange", -4, Keys::FIRST, 0)
        .docs(
            "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
            "Returns a range of a sorted set.",
        )
        .read(Id::new(12, 5), |db, args, reply| range(None, db, args, reply)),
    Meta::new("zrangestore", -5, Keys::TWO, DENY_OOM | BULK)
        .docs(
            "destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
            "Stores a range of a sorted set.",
        )
        .key_use(STORES)
        .write(Id::new(13, 5), ranges::store)
        .events(EventRule::Stored("zrangestore")),
    Meta::new("zrevrange", -4, Keys::FIRST, 0)
        .docs(
            "key start stop [WITHSCORES]",
            "Returns the members in a range of ranks, highest first.",
        )
        .read(Id::new(14, 5), |db, args, reply| range(Some((By::Rank, true)), db, args, reply)),
    Meta::new("zrangebyscore", -4, Keys::FIRST, 0)
        .docs(
            "key min max [WITHSCORES] [LIMIT offset count]",
            "Returns the members in a range of scores.",
        )
        .read(Id::new(15, 5), |db, args, reply| range(Some((By::Score, false)), db, args, reply)),
    Meta::new("zrevrangebyscore", -4, Keys::FIRST, 0)
        .docs(
            "key max min [WITHSCORES] [LIMIT offset count]",
            "Returns the members in a range of scores, highest first.",
        )
        .read(Id::new(16, 5), |db, args, reply| range(Some((By::Score, true)), db, args, reply)),
    Meta::new("zrangebylex", -4, Keys::FIRST, 0)
        .docs("key min max [LIMIT offset count]", "Returns the members in a lexicographical range.")
        .read(Id::new(17, 5), |db, args, reply| range(Some((By::Lex, false)), db, args, reply)),
    Meta::new("zrevrangebylex", -4, Keys::FIRST, 0)
        .docs(
            "key max min [LIMIT offset count]",
            "Returns the members in a lexicographical range, highest first.",
        )
        .read(Id::new(18, 5), |db, args, reply| range(Some((By::Lex, true)), db, args, reply)),
    Meta::new("zremrangebyrank", 4, Keys::FIRST, BULK)
        .docs("key start stop", "Removes the members in a range of ranks.")
        .key_use(&["RW delete"])
        .write(Id::new(19, 5), |db, args, reply| ranges::remove(By::Rank, db, args, reply))
        .in_steps(|set, args| ranges::large_removal(By::Rank, set, args)),
    Meta::new("zremrangebyscore", 4, Keys::FIRST, BULK)
        .docs("key min max", "Removes the members in a range of scores.")
        .key_use(&["RW delete"])
        .write(Id::new(20, 5), |db, args, reply| ranges::remove(By::Score, db, args, reply))
        .in_steps(|set, args| ranges::large_removal(By::Score, set, args)),
    Meta::new("zremrangebylex", 4, Keys::FIRST, BULK)
        .docs("key min max", "Removes the members in a lexicographical range.")
        .key_use(&["RW delete"])
        .write(Id::new(21, 5), |db, args, reply| ranges::remove(By::Lex, db, args, reply))
        .in_steps(|set, args| ranges::large_removal(By::Lex, set, args)),
    Meta::new("zpopmin", -2, Keys::FIRST, FAST | RETURNS)
        .docs("key [count]", "Removes and returns the members with the lowest scores.")
        .key_use(POPS)
        .import(ImportRule::SortedSetPop { is_front: true })
        .write(Id::new(22, 5), |db, args, reply| pop(End::Min, db, args, reply)),
    Meta::new("zpopmax", -2, Keys::FIRST, FAST | RETURNS)
        .docs("key [count]", "Removes and returns the members with the highest scores.")
        .key_use(POPS)
        .import(ImportRule::SortedSetPop { is_front: false })
        .write(Id::new(23, 5), |db, args, reply| pop(End::Max, db, args, reply)),
    Meta::new("zmpop", -4, Keys::counted(1), RETURNS)
        .docs(
            "numkeys key ... {MIN | MAX} [COUNT count]",
            "Pops members from the first sorted set that exists.",
        )
        .key_use(POPS)
        .write(Id::new(24, 5), |db, args, reply| pop_many(false, db, args, reply))
        .across_slots(AcrossSlots::Pop)
        .events(EventRule::PopMinOrMax),
    Meta::new("bzpopmin", -3, Keys::ALL_BUT_LAST, FAST | RETURNS | BLOCKING)
        .docs("key ... timeout", "Pops the member with the lowest score, or waits for one.")
        .key_use(POPS)
        .write(Id::new(25, 5), |db, args, reply| pop_first(End::Min, db, args, reply))
        .across_slots(AcrossSlots::Pop)
        .events(EventRule::Changed("zpopmin")),
    Meta::new("bzpopmax", -3, Keys::ALL_BUT_LAST, FAST | RETURNS | BLOCKING)
        .docs("key ... timeout", "Pops the member with the highest score, or waits for one.")
        .key_use(POPS)
        .write(Id::new(26, 5), |db, args, reply| pop_first(End::Max, db, args, reply))
        .across_slots(AcrossSlots::Pop)
        .events(EventRule::Changed("zpopmax")),
    Meta::new("bzmpop", -5, Keys::counted(2), RETURNS | BLOCKING)
        .docs(
            "timeout numkeys key ... {MIN | MAX} [COUNT count]",
            "Pops members from the first sorted set that exists, or waits for one.",
        )
        .key_use(POPS)
        .write(Id::new(27, 5), |db, args, reply| pop_many(true, db, args, reply))
        .across_slots(AcrossSlots::Pop)
        .events(EventRule::PopMinOrMax),
    Meta::new("zintercard", -3, Keys::counted(1), BULK)
        .docs(
            "numkeys key ... [LIMIT limit]",
            "Returns the size of the intersection of sorted sets.",
        )
        .read(Id::new(28, 5), combine::intersection_len),
    Meta::new("zinter", -3, Keys::counted(1), BULK)
        .docs(AGGREGATE_SYNTAX, "Returns the intersection of sorted sets.")
        .read(Id::new(29, 5), |db, args, reply| combine(Intersection, db, args, reply)),
    Meta::new("zinterstore", -4, STORE_KEYS, DENY_OOM | BULK)
        .docs(AGGREGATE_STORE_SYNTAX, "Stores the intersection of sorted sets.")
        .key_use(STORES)
        .write(Id::new(30, 5), |db, args, reply| store(Intersection, db, args, reply))
        .events(EventRule::Stored("zinterstore")),
    Meta::new("zunion", -3, Keys::counted(1), BULK)
        .docs(AGGREGATE_SYNTAX, "Returns the union of sorted sets.")
        .read(Id::new(31, 5), |db, args, reply| combine(Union, db, args, reply)),
    Meta::new("zunionstore", -4, STORE_KEYS, DENY_OOM | BULK)
        .docs(AGGREGATE_STORE_SYNTAX, "Stores the union of sorted sets.")
        .key_use(STORES)
        .write(Id::new(32, 5), |db, args, reply| store(Union, db, args, reply))
        .events(EventRule::Stored("zunionstore")),
    Meta::new("zdiff", -3, Keys::counted(1), BULK)
        .docs("numkeys key ... [WITHSCORES]", "Returns the difference of sorted sets.")
        .read(Id::new(33, 5), |db, args, reply| combine(Difference, db, args, reply)),
    Meta::new("zdiffstore", -4, STORE_KEYS, DENY_OOM | BULK)
        .docs("destination numkeys key ...", "Stores the difference of sorted sets.")
        .key_use(STORES)
        .write(Id::new(34, 5), |db, args, reply| store(Difference, db, args, reply))
        .events(EventRule::Stored("zdiffstore")),
];

/// Returns Redis's name for the corresponding encoding.
pub(super) fn encoding(pages: Collection<'_>) -> &'static str {
    match SortedSet::new(pages) {
        SortedSet::Packed(_) => "listpack",
        SortedSet::Indexed(_) => "skiplist",
    }
}

pub(super) fn contents(pages: Collection<'_>, rank: u64) -> Contents<'_> {
    let set = SortedSet::new(pages);
    let members = set.iter_from(rank).map(|(member, score)| (member.into(), score));
    Contents::SortedSet(set.len(), Box::new(members))
}
