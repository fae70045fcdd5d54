//! ZUNION, ZINTER, ZDIFF, their STORE forms and ZINTERCARD.

use std::cmp::Ordering;

use super::access::{self, Layout};
use super::score::to_ordered;
use super::storage::SortedSet;
use crate::kv::partition::types::set::algebra::{Aggregate, Combination, Input, Operation};
use crate::kv::partition::types::set::member::{Iter, Member, Members, Scored};
use crate::kv::partition::types::set::storage::Set;
use crate::kv::partition::types::set::{combined, parse};
use crate::kv::partition::types::{Args, Db, DbMut, Error, Kind, Reply, Result, double};

/// An input key, which may be of either type.
#[derive(Clone, Copy)]
enum Source<'a> {
    Set(Set<'a>),
    Sorted(SortedSet<'a>),
}

impl<'a> Source<'a> {
    fn get(db: &Db<'a>, key: &[u8]) -> Result<Option<Self>> {
        match db.kind(key)? {
            Some(Kind::Set) => Ok(db.get(key, Kind::Set)?.map(Set::new).map(Self::Set)),
            _ => Ok(access::get(db, key)?.map(Self::Sorted)),
        }
    }
}

impl<'a> Members<'a> for Source<'a> {
    fn len(self) -> u64 {
        match self {
            Self::Set(set) => set.len(),
            Self::Sorted(set) => set.len(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Set(set) => set.score(member),
            Self::Sorted(set) => set.score(member),
        }
    }

    fn scores(self, members: &[Member<'_>]) -> Vec<Option<f64>> {
        match self {
            Self::Set(set) => set.scores(members),
            Self::Sorted(set) => set.scores(members),
        }
    }

    fn iter_from(self, rank: u64) -> Iter<'a, Scored<'a>> {
        match self {
            Self::Set(set) => set.iter_from(rank),
            Self::Sorted(set) => set.iter_from(rank),
        }
    }
}

/// What a command does with its result, which decides the options that it accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Reply,
    Store,
    Count,
}

struct Request<'a> {
    inputs: Vec<Input<Source<'a>>>,
    aggregate: Aggregate,
    with_scores: bool,
    limit: Option<u64>,
}

impl<'a> Request<'a> {
    /// Looks up the keys and then parses the options, which is the order of Redis's errors.
    fn parse(operation: Operation, output: Output, db: &Db<'a>, args: &Args<'_>) -> Result<Self> {
        let count_at = 1 + usize::from(output == Output::Store);
        let key_count = args.integer(count_at)?;
        if key_count < 1 {
            let name = String::from_utf8_lossy(args.at(0));
            return Err(format!("ERR at least 1 input key is needed for '{name}' command").into());
        }
        let keys = usize::try_from(key_count).ok().and_then(|n| args.from(count_at + 1).get(..n));
        let keys = keys.ok_or(Error::SYNTAX)?;
        let inputs = keys.iter().map(|key| Source::get(db, key).map(Input::new));
        let mut request = Self {
            inputs: inputs.collect::<Result<_>>()?,
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: None,
        };
        let aggregates = operation != Operation::Difference && output != Output::Count;
        let mut at = count_at + 1 + keys.len();
        while at < args.len() {
            let values = args.from(at + 1);
            if aggregates && values.len() >= keys.len() && args.is(at, "weights") {
                for (input, weight) in request.inputs.iter_mut().zip(values) {
                    let weight = double::parse(weight);
                    input.weight = weight.ok_or(Error::new("ERR weight value is not a float"))?;
                }
                at += keys.len();
            } else if aggregates && !values.is_empty() && args.is(at, "aggregate") {
                at += 1;
                request.aggregate = match () {
                    () if args.is(at, "sum") => Aggregate::Sum,
                    () if args.is(at, "min") => Aggregate::Min,
                    () if args.is(at, "max") => Aggregate::Max,
                    () if args.is(at, "count") => Aggregate::Count,
                    () => return Err(Error::SYNTAX),
                };
            } else if output == Output::Reply && args.is(at, "withscores") {
                request.with_scores = true;
            } else if output == Output::Count && !values.is_empty() && args.is(at, "limit") {
                at += 1;
                request.limit = parse::limit(args.at(at))?;
            } else {
                return Err(Error::SYNTAX);
            }
            at += 1;
        }
        Ok(request)
    }
}

fn by_score((a, a_score): (&[u8], f64), (b, b_score): (&[u8], f64)) -> Ordering {
    to_ordered(a_score).cmp(&to_ordered(b_score)).then_with(|| a.cmp(b))
}

pub(super) fn combine(
    operation: Operation,
    db: &Db<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let Request { inputs, aggregate, with_scores, .. } =
        Request::parse(operation, Output::Reply, db, args)?;
    let (meter, layout) = (args.meter(), Layout::new(with_scores, reply));
    let start = || Combination::new(operation, &inputs, aggregate, None, meter);
    let Some(result) = combined::compute(&inputs, Some(by_score), start, meter, reply)? else {
        return Ok(());
    };
    layout.put_header(result.len(), reply);
    combined::write(result, Some(by_score), reply, |reply, member| layout.put(reply, member))
}

pub(super) fn store(
    operation: Operation,
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let Request { inputs, aggregate, .. } =
        Request::parse(operation, Output::Store, &db.view(), args)?;
    let meter = args.meter();
    let mut batch =
        Combination::new(operation, &inputs, aggregate, None, meter)?.run(&inputs, meter)?;
    batch.charge(meter)?;
    batch.sort(0..batch.len(), by_score);
    access::store(db, args, &batch, reply);
    Ok(())
}

pub(super) fn intersection_len(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let request = Request::parse(Operation::Intersection, Output::Count, db, args)?;
    combined::reply_intersection_len(&request.inputs, request.limit, args.meter(), reply)
}
