//! Sorted sets.
//!
//! [`storage`] describes the page format.

mod access;
mod bounds;
mod combine;
mod members;
mod pop;
mod ranges;
mod score;
mod small;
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
use super::set::{COUNTED_KEYS, POPS, STORES, TWO_KEYS};
use super::{BLOCKS, Collection, Command, Contents, FAST, GROWS, Id, Keys, RANDOM, RETURNS};

const STORE_KEYS: Keys = Keys::Counted { destination: true, count_at: 2 };
const KEYS_BEFORE_TIMEOUT: Keys = Keys::Range { first: 1, last: -2 };
const KEYS_AFTER_TIMEOUT: Keys = Keys::Counted { destination: false, count_at: 2 };

const AGGREGATE_SYNTAX: &str =
    "numkeys key ... [WEIGHTS weight ...] [AGGREGATE {SUM | MIN | MAX | COUNT}] [WITHSCORES]";
const AGGREGATE_STORE_SYNTAX: &str =
    "destination numkeys key ... [WEIGHTS weight ...] [AGGREGATE {SUM | MIN | MAX | COUNT}]";

pub(super) const COMMANDS: &[Command] = &[
    Command::write(Id::new(0, 5), "zadd", -4, Keys::FIRST, |db, args, reply| {
        members::add(false, db, args, reply)
    })
    .flags(GROWS | FAST)
    .syntax("key [NX | XX] [GT | LT] [CH] [INCR] {score member} ...")
    .summary("Adds members to a sorted set, or changes their scores.")
    .key_use(&["RW update"]),
    Command::write(Id::new(1, 5), "zincrby", 4, Keys::FIRST, |db, args, reply| {
        members::add(true, db, args, reply)
    })
    .flags(GROWS | FAST)
    .syntax("key increment member")
    .summary("Adds to the score of a member.")
    .key_use(&["RW access update"]),
    Command::write(Id::new(2, 5), "zrem", -3, Keys::FIRST, members::remove)
        .flags(FAST)
        .syntax("key member ...")
        .summary("Removes members from a sorted set.")
        .key_use(&["RW delete"]),
    Command::read(Id::new(3, 5), "zcard", 2, Keys::FIRST, members::len)
        .flags(FAST)
        .syntax("key")
        .summary("Returns the size of a sorted set.")
        .key_use(&["RO"]),
    Command::read(Id::new(4, 5), "zscore", 3, Keys::FIRST, members::score)
        .flags(FAST)
        .syntax("key member")
        .summary("Returns the score of a member."),
    Command::read(Id::new(5, 5), "zmscore", -3, Keys::FIRST, members::scores)
        .flags(FAST)
        .syntax("key member ...")
        .summary("Returns the scores of several members."),
    Command::read(Id::new(6, 5), "zrank", -3, Keys::FIRST, |db, args, reply| {
        members::rank(false, db, args, reply)
    })
    .flags(FAST)
    .syntax("key member [WITHSCORE]")
    .summary("Returns the rank of a member, counted from the lowest score."),
    Command::read(Id::new(7, 5), "zrevrank", -3, Keys::FIRST, |db, args, reply| {
        members::rank(true, db, args, reply)
    })
    .flags(FAST)
    .syntax("key member [WITHSCORE]")
    .summary("Returns the rank of a member, counted from the highest score."),
    Command::read(Id::new(8, 5), "zrandmember", -2, Keys::FIRST, members::random_members)
        .flags(RANDOM)
        .syntax("key [count [WITHSCORES]]")
        .summary("Returns a random sample of a sorted set."),
    Command::read(Id::new(9, 5), "zscan", -3, Keys::FIRST, members::scan)
        .syntax("key cursor [MATCH pattern] [COUNT count]")
        .summary("Returns the next page of the members and scores of a sorted set."),
    Command::read(Id::new(10, 5), "zcount", 4, Keys::FIRST, |db, args, reply| {
        count(By::Score, db, args, reply).map(drop)
    })
    .flags(FAST)
    .syntax("key min max")
    .summary("Counts the members in a range of scores."),
    Command::read(Id::new(11, 5), "zlexcount", 4, Keys::FIRST, |db, args, reply| {
        count(By::Lex, db, args, reply).map(drop)
    })
    .flags(FAST)
    .syntax("key min max")
    .summary("Counts the members in a lexicographical range."),
    Command::read(Id::new(12, 5), "zrange", -4, Keys::FIRST, |db, args, reply| {
        range(None, db, args, reply)
    })
    .syntax("key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]")
    .summary("Returns a range of a sorted set."),
    Command::write(Id::new(13, 5), "zrangestore", -5, TWO_KEYS, ranges::store)
        .flags(GROWS)
        .syntax("destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]")
        .summary("Stores a range of a sorted set.")
        .key_use(STORES),
    Command::read(Id::new(14, 5), "zrevrange", -4, Keys::FIRST, |db, args, reply| {
        range(Some((By::Rank, true)), db, args, reply)
    })
    .syntax("key start stop [WITHSCORES]")
    .summary("Returns the members in a range of ranks, highest first."),
    Command::read(Id::new(15, 5), "zrangebyscore", -4, Keys::FIRST, |db, args, reply| {
        range(Some((By::Score, false)), db, args, reply)
    })
    .syntax("key min max [WITHSCORES] [LIMIT offset count]")
    .summary("Returns the members in a range of scores."),
    Command::read(Id::new(16, 5), "zrevrangebyscore", -4, Keys::FIRST, |db, args, reply| {
        range(Some((By::Score, true)), db, args, reply)
    })
    .syntax("key max min [WITHSCORES] [LIMIT offset count]")
    .summary("Returns the members in a range of scores, highest first."),
    Command::read(Id::new(17, 5), "zrangebylex", -4, Keys::FIRST, |db, args, reply| {
        range(Some((By::Lex, false)), db, args, reply)
    })
    .syntax("key min max [LIMIT offset count]")
    .summary("Returns the members in a lexicographical range."),
    Command::read(Id::new(18, 5), "zrevrangebylex", -4, Keys::FIRST, |db, args, reply| {
        range(Some((By::Lex, true)), db, args, reply)
    })
    .syntax("key max min [LIMIT offset count]")
    .summary("Returns the members in a lexicographical range, highest first."),
    Command::write(Id::new(19, 5), "zremrangebyrank", 4, Keys::FIRST, |db, args, reply| {
        ranges::remove(By::Rank, db, args, reply)
    })
    .syntax("key start stop")
    .summary("Removes the members in a range of ranks.")
    .key_use(&["RW delete"]),
    Command::write(Id::new(20, 5), "zremrangebyscore", 4, Keys::FIRST, |db, args, reply| {
        ranges::remove(By::Score, db, args, reply)
    })
    .syntax("key min max")
    .summary("Removes the members in a range of scores.")
    .key_use(&["RW delete"]),
    Command::write(Id::new(21, 5), "zremrangebylex", 4, Keys::FIRST, |db, args, reply| {
        ranges::remove(By::Lex, db, args, reply)
    })
    .syntax("key min max")
    .summary("Removes the members in a lexicographical range.")
    .key_use(&["RW delete"]),
    Command::write(Id::new(22, 5), "zpopmin", -2, Keys::FIRST, |db, args, reply| {
        pop(End::Min, db, args, reply)
    })
    .flags(FAST | RETURNS)
    .syntax("key [count]")
    .summary("Removes and returns the members with the lowest scores.")
    .key_use(POPS),
    Command::write(Id::new(23, 5), "zpopmax", -2, Keys::FIRST, |db, args, reply| {
        pop(End::Max, db, args, reply)
    })
    .flags(FAST | RETURNS)
    .syntax("key [count]")
    .summary("Removes and returns the members with the highest scores.")
    .key_use(POPS),
    Command::write(Id::new(24, 5), "zmpop", -4, COUNTED_KEYS, |db, args, reply| {
        pop_many(false, db, args, reply)
    })
    .flags(RETURNS)
    .syntax("numkeys key ... {MIN | MAX} [COUNT count]")
    .summary("Pops members from the first sorted set that exists.")
    .key_use(POPS),
    Command::write(Id::new(25, 5), "bzpopmin", -3, KEYS_BEFORE_TIMEOUT, |db, args, reply| {
        pop_first(End::Min, db, args, reply)
    })
    .flags(FAST | RETURNS | BLOCKS)
    .syntax("key ... timeout")
    .summary("Pops the member with the lowest score, or waits for one.")
    .key_use(POPS),
    Command::write(Id::new(26, 5), "bzpopmax", -3, KEYS_BEFORE_TIMEOUT, |db, args, reply| {
        pop_first(End::Max, db, args, reply)
    })
    .flags(FAST | RETURNS | BLOCKS)
    .syntax("key ... timeout")
    .summary("Pops the member with the highest score, or waits for one.")
    .key_use(POPS),
    Command::write(Id::new(27, 5), "bzmpop", -5, KEYS_AFTER_TIMEOUT, |db, args, reply| {
        pop_many(true, db, args, reply)
    })
    .flags(RETURNS | BLOCKS)
    .syntax("timeout numkeys key ... {MIN | MAX} [COUNT count]")
    .summary("Pops members from the first sorted set that exists, or waits for one.")
    .key_use(POPS),
    Command::read(Id::new(28, 5), "zintercard", -3, COUNTED_KEYS, combine::intersection_len)
        .syntax("numkeys key ... [LIMIT limit]")
        .summary("Returns the size of the intersection of sorted sets."),
    Command::read(Id::new(29, 5), "zinter", -3, COUNTED_KEYS, |db, args, reply| {
        combine(Intersection, db, args, reply)
    })
    .syntax(AGGREGATE_SYNTAX)
    .summary("Returns the intersection of sorted sets."),
    Command::write(Id::new(30, 5), "zinterstore", -4, STORE_KEYS, |db, args, reply| {
        store(Intersection, db, args, reply)
    })
    .flags(GROWS)
    .syntax(AGGREGATE_STORE_SYNTAX)
    .summary("Stores the intersection of sorted sets.")
    .key_use(STORES),
    Command::read(Id::new(31, 5), "zunion", -3, COUNTED_KEYS, |db, args, reply| {
        combine(Union, db, args, reply)
    })
    .syntax(AGGREGATE_SYNTAX)
    .summary("Returns the union of sorted sets."),
    Command::write(Id::new(32, 5), "zunionstore", -4, STORE_KEYS, |db, args, reply| {
        store(Union, db, args, reply)
    })
    .flags(GROWS)
    .syntax(AGGREGATE_STORE_SYNTAX)
    .summary("Stores the union of sorted sets.")
    .key_use(STORES),
    Command::read(Id::new(33, 5), "zdiff", -3, COUNTED_KEYS, |db, args, reply| {
        combine(Difference, db, args, reply)
    })
    .syntax("numkeys key ... [WITHSCORES]")
    .summary("Returns the difference of sorted sets."),
    Command::write(Id::new(34, 5), "zdiffstore", -4, STORE_KEYS, |db, args, reply| {
        store(Difference, db, args, reply)
    })
    .flags(GROWS)
    .syntax("destination numkeys key ...")
    .summary("Stores the difference of sorted sets.")
    .key_use(STORES),
];

/// Returns Redis's name for the corresponding encoding.
pub(super) fn encoding(pages: Collection<'_>) -> &'static str {
    match SortedSet::new(pages) {
        SortedSet::Packed(_) => "listpack",
        SortedSet::Indexed(_) => "skiplist",
    }
}

pub(super) fn contents(pages: Collection<'_>) -> Contents<'_> {
    let set = SortedSet::new(pages);
    let members = set.iter().map(|(member, score)| (member.into(), score));
    Contents::SortedSet(set.len(), Box::new(members))
}
