//! Commands that add, remove, look up, sample and scan members.

use smallvec::SmallVec;

use super::access::{Layout, get};
use super::storage::{self, SortedSet};
use crate::kv::partition::types::set::member::Members;
use crate::kv::partition::types::set::{parse, random, scan};
use crate::kv::partition::types::{Args, Db, DbMut, Error, Kind, PagesMut, Reply, Result, double};

/// The options of ZADD.
#[derive(Clone, Copy, Default)]
pub(super) struct AddOptions {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    count_changed: bool,
    increment: bool,
}

impl AddOptions {
    /// The options NX, XX and CH.
    pub(super) fn new([only_new, only_existing, count_changed]: [bool; 3]) -> Self {
        Self { only_new, only_existing, count_changed, ..Self::default() }
    }

    /// Adds the options that follow the key. Returns the scores and members after them.
    fn parse<'a>(&mut self, args: &'a Args<'_>) -> Result<&'a [&'a [u8]]> {
        let mut at = 2;
        while at < args.len() {
            let option = match args.at(at) {
                [b'0'..=b'9', ..] => break,
                _ if args.is(at, "nx") => &mut self.only_new,
                _ if args.is(at, "xx") => &mut self.only_existing,
                _ if args.is(at, "gt") => &mut self.only_greater,
                _ if args.is(at, "lt") => &mut self.only_less,
                _ if args.is(at, "ch") => &mut self.count_changed,
                _ if args.is(at, "incr") => &mut self.increment,
                _ => break,
            };
            *option = true;
            at += 1;
        }
        let pairs = args.from(at);
        if pairs.is_empty() || pairs.len() % 2 == 1 {
            Err(Error::SYNTAX)
        } else if self.only_new && self.only_existing {
            Err(Error::new("ERR XX and NX options at the same time are not compatible"))
        } else if u8::from(self.only_new) + u8::from(self.only_greater) + u8::from(self.only_less)
            > 1
        {
            Err(Error::new("ERR GT, LT, and/or NX options at the same time are not compatible"))
        } else if self.increment && pairs.len() > 2 {
            Err(Error::new("ERR INCR option supports a single increment-element pair"))
        } else {
            Ok(pairs)
        }
    }

    /// Returns a member's new score, or `None` if the options leave the member alone.
    fn new_score(self, old: Option<f64>, given: f64) -> Result<Option<f64>> {
        let Some(old) = old else { return Ok((!self.only_existing).then_some(given)) };
        if self.only_new {
            return Ok(None);
        }
        let new = if self.increment { old + given } else { given };
        if new.is_nan() {
            return Err(Error::new("ERR resulting score is not a number (NaN)"));
        }
        let skipped = (self.only_greater && new <= old) || (self.only_less && new >= old);
        Ok((!skipped).then_some(new))
    }
}

/// ZADD, and ZINCRBY if `increment`.
pub(super) fn add(
    increment: bool,
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let mut options = AddOptions { increment, ..AddOptions::default() };
    let pairs = options.parse(args)?.as_chunks::<2>().0.iter();
    let mut scores = SmallVec::<f64, 16>::new();
    for pair in pairs.clone() {
        scores.push(double::parse(pair[0]).ok_or(Error::NOT_A_FLOAT)?);
    }
    add_scored(options, db, args.at(1), pairs.map(|pair| pair[1]).zip(scores), reply)
}

#[inline]
pub(super) fn add_scored<'m>(
    options: AddOptions,
    db: &mut DbMut<'_>,
    key: &[u8],
    members: impl Iterator<Item = (&'m [u8], f64)>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let pages = match options.only_existing {
        true => db.open(key, Kind::SortedSet)?,
        false => Some(db.open_or_create(key, Kind::SortedSet)?),
    };
    let (mut counted, mut last_score) = (0, None);
    if let Some(mut pages) = pages {
        for (member, given) in members {
            let old = SortedSet::new(pages.view()).score(member);
            // Only an increment can fail, and it has a single member.
            last_score = options.new_score(old, given)?;
            if let Some(new) = last_score.filter(|&new| old != Some(new)) {
                if let Some(old) = old {
                    storage::remove(&mut pages, member, old);
                }
                storage::insert(&mut pages, member, new);
                counted += i64::from(old.is_none() || options.count_changed);
            }
        }
    }
    match options.increment {
        true => reply_score(last_score, reply),
        false => reply.integer(counted),
    }
    Ok(())
}

pub(super) fn remove(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (mut removed, mut is_empty) = (0, false);
    if let Some(mut pages) = db.open(args.at(1), Kind::SortedSet)? {
        for member in args.from(2) {
            if let Some(score) = SortedSet::new(pages.view()).score(member) {
                storage::remove(&mut pages, member, score);
                removed += 1;
            }
        }
        is_empty = SortedSet::new(pages.view()).len() == 0;
    }
    if is_empty {
        db.delete(args.at(1));
    }
    reply.integer(removed);
    Ok(())
}

pub(super) fn len(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    reply.integer(get(db, args.at(1))?.map_or(0, SortedSet::len) as i64);
    Ok(())
}

fn reply_score(score: Option<f64>, reply: &mut Reply<'_>) {
    match score {
        Some(score) => reply.double(score),
        None => reply.nil(),
    }
}

pub(super) fn score(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    reply_score(get(db, args.at(1))?.and_then(|set| set.score(args.at(2))), reply);
    Ok(())
}

pub(super) fn scores(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let set = get(db, args.at(1))?;
    reply.array(args.len() - 2);
    for member in args.from(2) {
        reply_score(set.and_then(|set| set.score(member)), reply);
    }
    Ok(())
}

/// ZRANK, and ZREVRANK if `reverse`.
pub(super) fn rank(
    reverse: bool,
    db: &Db<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let with_score = match args.len() {
        3 => false,
        4 if args.is(3, "withscore") => true,
        4 => return Err(Error::SYNTAX),
        _ => {
            let name = if reverse { "zrevrank" } else { "zrank" };
            return Err(format!("ERR wrong number of arguments for '{name}' command").into());
        }
    };
    let found = get(db, args.at(1))?.and_then(|set| {
        let (rank, score) = set.rank(args.at(2))?;
        Some((if reverse { set.len() - 1 - rank } else { rank }, score))
    });
    match found {
        None if with_score => reply.nil_array(),
        None => reply.nil(),
        Some((rank, score)) if with_score => {
            reply.array(2);
            reply.integer(rank as i64);
            reply.double(score);
        }
        Some((rank, _)) => reply.integer(rank as i64),
    }
    Ok(())
}

pub(super) fn random_members(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    if args.len() == 2 {
        return random::reply_one(get(db, args.at(1))?, args.seed(), reply);
    }
    let count = parse::signed_count(args.at(2))?;
    let with_scores = args.len() == 4 && args.is(3, "withscores");
    if args.len() > 3 && !with_scores {
        return Err(Error::SYNTAX);
    }
    if with_scores && count.abs() > i64::MAX / 2 {
        return Err(Error::new("ERR value is out of range"));
    }
    let Some(set) = get(db, args.at(1))? else {
        reply.array(0);
        return Ok(());
    };
    let (size, sample) = random::sample(set, count, args.seed())?;
    Layout::new(with_scores, reply).reply(size, sample, reply)
}

pub(super) fn scan(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let cursor = scan::cursor(args)?;
    scan::reply_page(get(db, args.at(1))?, cursor, true, args, reply)
}
