//! Unions, intersections and differences of sets and sorted sets.
//!
//! Scores are aggregated from the smallest input to the largest, as in Redis, and inputs of equal
//! size in argument order. Every replica therefore rounds in the same way. No result is NaN.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;

use super::batch::Batch;
use super::member::Members;
use crate::kv::partition::types::{Meter, Result};
use crate::kv::partition::work;

/// A combination that runs without steps looks ahead from this rank on.
const LOOKAHEAD_RANK_MIN: u64 = 1024;
/// The most lookups of one lookahead.
const LOOKAHEAD_LOOKUPS_MAX: usize = 1 << 18;
/// The most bytes of the members that one lookahead hashes.
const LOOKAHEAD_BYTES_MAX: usize = 16 << 20;

/// One input key.
#[derive(Clone, Copy)]
pub(crate) struct Input<M> {
    /// `None` if the key does not exist.
    pub(crate) members: Option<M>,
    pub(crate) weight: f64,
}

impl<'a, M: Members<'a>> Input<M> {
    pub(crate) const fn new(members: Option<M>) -> Self {
        Self { members, weight: 1.0 }
    }

    fn len(&self) -> u64 {
        self.members.map_or(0, M::len)
    }
}

/// How the scores of one member in several inputs are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights.
    Count,
}

impl Aggregate {
    fn weigh(self, score: f64, weight: f64) -> f64 {
        if self == Self::Count { weight } else { score * weight }
    }

    /// `next` may be NaN, which resets a sum and leaves a minimum or maximum unchanged.
    fn merge(self, total: f64, next: f64) -> f64 {
        // `f64::min` and `f64::max` may return either of 0 and -0, depending on the CPU.
        match self {
            Self::Sum | Self::Count => zero_if_nan(total + next),
            Self::Min if next < total => next,
            Self::Max if next > total => next,
            Self::Min | Self::Max => total,
        }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Union,
    Intersection,
    Difference,
}

/// Distinct members in the order of their insertion.
#[derive(Debug, Default)]
struct Distinct {
    members: Batch,
    /// Only looked up, never iterated, so its random order cannot reach the result.
    indexes: HashTable<u32>,
    hasher: RandomState,
}

impl Distinct {
    /// Growing the table would be one long step, so `capacity` should be an upper bound.
    fn with_capacity(capacity: usize) -> Self {
        let (members, indexes) =
            (Batch::with_capacity(capacity), HashTable::with_capacity(capacity));
        Self { members, indexes, hasher: RandomState::new() }
    }

    fn contains(&self, member: &[u8]) -> bool {
        let is_equal = |index: &u32| self.members.get(*index as usize).0 == member;
        !self.indexes.is_empty()
            && self.indexes.find(self.hasher.hash_one(member), is_equal).is_some()
    }

    /// Adds a member, or returns its score if it is present.
    fn insert(&mut self, member: &[u8], score: f64) -> Option<&mut f64> {
        let Self { members, indexes, hasher } = self;
        let (hash, name) = (hasher.hash_one(member), |index: &u32| members.get(*index as usize).0);
        if let Some(index) = indexes.find(hash, |index| name(index) == member) {
            return Some(members.score_mut(*index as usize));
        }
        indexes.insert_unique(hash, members.len() as u32, |index| hasher.hash_one(name(index)));
        members.push(member, score);
        None
    }
}

/// A union, intersection or difference in progress. The order of its result depends only on the
/// inputs. It borrows nothing, so a query can keep it between steps.
#[derive(Debug)]
pub(crate) struct Combination {
    operation: Operation,
    aggregate: Aggregate,
    /// An intersection ends with this many members.
    limit: Option<u64>,
    /// The indexes of the inputs that are read, the next one last.
    unread: Vec<usize>,
    /// The rank of the next member of that input.
    rank: u64,
    /// The indexes of the inputs in which members are looked up.
    searched: Vec<usize>,
    /// For each of these inputs, the results of its next lookups, if they are known.
    lookahead: Vec<VecDeque<Option<f64>>>,
    /// The rank at which the lookahead ends.
    lookahead_end: u64,
    /// The result of a union, or the members that a difference excludes.
    seen: Distinct,
    /// The result of an intersection or a difference.
    found: Batch,
    visits: u64,
    visited_bytes: u64,
}

impl Combination {
    /// Fails if the sizes of the inputs show that it would visit too many members.
    pub(crate) fn new<'a, M: Members<'a>>(
        operation: Operation,
        inputs: &[Input<M>],
        aggregate: Aggregate,
        limit: Option<u64>,
        meter: &Meter,
    ) -> Result<Self> {
        let len = |index: &usize| inputs[*index].len();
        let mut read = Vec::from_iter(0..inputs.len());
        if operation != Operation::Difference {
            read.sort_by_key(len);
        }
        let (mut searched, first) = (Vec::new(), read.first().map_or(0, len));
        let (visits, seen) = match operation {
            Operation::Union => (read.iter().map(len).sum(), read.iter().map(len).sum()),
            Operation::Intersection => {
                searched = read.split_off(read.len().min(1));
                // With a limit, the search may end early enough.
                (first.min(limit.unwrap_or(u64::MAX)).saturating_mul(inputs.len() as u64), 0)
            }
            // Each other input is either searched for the first one's members or read, whichever
            // is less.
            Operation::Difference => {
                let others = (1..inputs.len()).filter(|index| inputs[*index].members.is_some());
                (read, searched) = others.partition(|index| len(index) < first);
                let excluded: u64 = read.iter().map(len).sum();
                read.extend((0..inputs.len()).next());
                (first + excluded + first * searched.len() as u64, excluded)
            }
        };
        meter.check_visits(visits, 0)?;
        read.reverse();
        let (seen, found) = (Distinct::with_capacity(seen as usize), Batch::default());
        let (rank, visits, visited_bytes) = (0, 0, 0);
        Ok(Self {
            operation,
            aggregate,
            limit,
            unread: read,
            rank,
            searched,
            lookahead: Vec::new(),
            lookahead_end: LOOKAHEAD_RANK_MIN,
            seen,
            found,
            visits,
            visited_bytes,
        })
    }

    /// Continues for about `work_max` units of work. Returns whether the result is complete.
    pub(crate) fn advance<'a, M: Members<'a>>(
        &mut self,
        inputs: &[Input<M>],
        work_max: u64,
        meter: &Meter,
    ) -> Result<bool> {
        let end = meter.work().saturating_add(work_max);
        while let Some(&index) = self.unread.last() {
            let members = inputs[index].members.map(|members| members.iter_from(self.rank));
            for (member, score) in members.into_iter().flatten() {
                if meter.work() >= end {
                    return Ok(false);
                }
                if work_max == u64::MAX && self.rank == self.lookahead_end && self.is_searching() {
                    self.look_ahead(inputs, index);
                }
                self.rank += 1;
                self.process(inputs, index, &member, score, meter)?;
                if self.limit == Some(self.found.len() as u64) {
                    break;
                }
            }
            self.rank = 0;
            self.unread.pop();
        }
        Ok(true)
    }

    /// Runs to the end, and returns the result.
    pub(crate) fn run<'a, M: Members<'a>>(
        mut self,
        inputs: &[Input<M>],
        meter: &Meter,
    ) -> Result<Batch> {
        self.advance(inputs, u64::MAX, meter)?;
        Ok(self.into_result())
    }

    pub(crate) fn into_result(self) -> Batch {
        if self.operation == Operation::Union { self.seen.members } else { self.found }
    }

    /// Whether the members of the input that is being read are looked up in other inputs.
    fn is_searching(&self) -> bool {
        self.unread.len() == 1 && !self.searched.is_empty()
    }

    /// Makes the lookups that [`Combination::process`] will need for the next members of input
    /// `index`, and charges no work. Single lookups in a large input miss the CPU cache.
    ///
    /// It takes at most as many members as have been read, because a limit may end the search.
    fn look_ahead<'a, M: Members<'a>>(&mut self, inputs: &[Input<M>], index: usize) {
        let searched = self.searched.len();
        let count = (self.rank as usize).min(LOOKAHEAD_LOOKUPS_MAX / searched);
        let next = inputs[index].members.into_iter().flat_map(|it| it.iter_from(self.rank));
        let (mut members, mut bytes) = (Vec::with_capacity(count), 0);
        for (member, _) in next.take(count) {
            bytes += member.len() * searched;
            if bytes > LOOKAHEAD_BYTES_MAX {
                break;
            }
            members.push(member);
        }
        self.lookahead_end += members.len() as u64;
        members.retain(|member| !self.seen.contains(member));
        self.lookahead.clear();
        for other in self.searched.iter().map_while(|other| inputs[*other].members) {
            let scores = other.scores(&members);
            let mut is_found = scores.iter().map(Option::is_some);
            members.retain(|_| is_found.next() == Some(self.operation == Operation::Intersection));
            self.lookahead.push(scores.into());
        }
    }

    /// Processes one member of input `index`.
    fn process<'a, M: Members<'a>>(
        &mut self,
        inputs: &[Input<M>],
        index: usize,
        member: &[u8],
        score: f64,
        meter: &Meter,
    ) -> Result<()> {
        self.count_visit(member, meter)?;
        let (operation, aggregate) = (self.operation, self.aggregate);
        let mut total = zero_if_nan(aggregate.weigh(score, inputs[index].weight));
        match operation {
            Operation::Difference if index == 0 && self.seen.contains(member) => return Ok(()),
            Operation::Difference if index == 0 => total = score,
            Operation::Intersection => {}
            Operation::Union | Operation::Difference => {
                if let Some(earlier) = self.seen.insert(member, total) {
                    *earlier = aggregate.merge(*earlier, total);
                }
                return Ok(());
            }
        }
        for other in 0..self.searched.len() {
            self.count_visit(member, meter)?;
            let Input { members, weight } = inputs[self.searched[other]];
            let known = self.lookahead.get_mut(other).and_then(VecDeque::pop_front);
            match (operation, known.unwrap_or_else(|| members?.score(member))) {
                (Operation::Intersection, Some(score)) => {
                    total = aggregate.merge(total, aggregate.weigh(score, weight));
                }
                (Operation::Difference, None) => {}
                _ => return Ok(()),
            }
        }
        self.found.push(member, total);
        Ok(())
    }

    fn count_visit(&mut self, member: &[u8], meter: &Meter) -> Result<()> {
        self.visits += 1;
        self.visited_bytes += member.len() as u64;
        meter.charge(work::VISIT + work::of_bytes(member.len()));
        meter.check_visits(self.visits, self.visited_bytes)
    }
}
