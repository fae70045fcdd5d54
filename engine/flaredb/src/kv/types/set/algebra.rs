//! Unions, intersections and differences of sets and sorted sets.
//!
//! Scores are aggregated from the smallest input to the largest, as in Redis, and inputs of equal
//! size in argument order. Every replica therefore rounds in the same way. No result is NaN.

use std::collections::{HashMap, HashSet};

use super::limits::Visits;
use super::member::{Members, Scored};
use crate::kv::types::Result;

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

    fn iter(&self) -> impl Iterator<Item = Scored<'a>> {
        self.members.map(M::iter).into_iter().flatten()
    }
}

/// How the scores of one member in several inputs are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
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

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Union,
    Intersection,
    Difference,
}

impl Operation {
    /// Returns the members of the result, in an order that depends only on the inputs.
    pub(crate) fn run<'a, M: Members<'a>>(
        self,
        inputs: &mut [Input<M>],
        aggregate: Aggregate,
    ) -> Result<Vec<Scored<'a>>> {
        match self {
            Self::Union => union(inputs, aggregate),
            Self::Intersection => intersection(inputs, aggregate, None),
            Self::Difference => difference(inputs),
        }
    }
}

fn union<'a, M: Members<'a>>(
    inputs: &mut [Input<M>],
    aggregate: Aggregate,
) -> Result<Vec<Scored<'a>>> {
    Visits::check(inputs.iter().map(Input::len).sum())?;
    inputs.sort_by_key(Input::len);
    let largest = inputs.last().map_or(0, Input::len) as usize;
    let mut result: Vec<Scored<'a>> = Vec::with_capacity(largest);
    // Only looked up, never iterated, so its random order cannot reach the result.
    let mut positions = HashMap::with_capacity(largest);
    let mut visits = Visits::default();
    for input in inputs {
        for (member, score) in input.iter() {
            visits.count(&member)?;
            let score = zero_if_nan(aggregate.weigh(score, input.weight));
            let position = *positions.entry(member).or_insert(result.len());
            match result.get_mut(position) {
                Some((_, total)) => *total = aggregate.merge(*total, score),
                None => result.push((member, score)),
            }
        }
    }
    Ok(result)
}

/// Returns the intersection, or its first `limit` members.
pub(crate) fn intersection<'a, M: Members<'a>>(
    inputs: &mut [Input<M>],
    aggregate: Aggregate,
    limit: Option<u64>,
) -> Result<Vec<Scored<'a>>> {
    inputs.sort_by_key(Input::len);
    let mut result = Vec::new();
    let Some((smallest, others)) = inputs.split_first() else { return Ok(result) };
    // With a limit, the search may end early enough.
    let candidates = smallest.len().min(limit.unwrap_or(u64::MAX));
    Visits::check(candidates.saturating_mul(inputs.len() as u64))?;
    let mut visits = Visits::default();
    'members: for (member, score) in smallest.iter() {
        visits.count(&member)?;
        let mut total = zero_if_nan(aggregate.weigh(score, smallest.weight));
        for other in others {
            visits.count(&member)?;
            let Some(score) = other.members.and_then(|members| members.score(&member)) else {
                continue 'members;
            };
            total = aggregate.merge(total, aggregate.weigh(score, other.weight));
        }
        result.push((member, total));
        if limit == Some(result.len() as u64) {
            break;
        }
    }
    Ok(result)
}

fn difference<'a, M: Members<'a>>(inputs: &[Input<M>]) -> Result<Vec<Scored<'a>>> {
    let Some((first, others)) = inputs.split_first() else { return Ok(Vec::new()) };
    // Each other input is either searched for the first one's members or read, whichever is less.
    let others = || others.iter().filter_map(|other| other.members);
    Visits::check(first.len() + others().map(|other| other.len().min(first.len())).sum::<u64>())?;
    let mut visits = Visits::default();
    let (small, large): (Vec<M>, Vec<M>) = others().partition(|other| other.len() < first.len());
    let mut excluded = HashSet::new();
    for (member, _) in small.into_iter().flat_map(M::iter) {
        visits.count(&member)?;
        excluded.insert(member);
    }
    let mut result = Vec::new();
    'members: for (member, score) in first.iter() {
        visits.count(&member)?;
        if excluded.contains(&member) {
            continue;
        }
        for other in &large {
            visits.count(&member)?;
            if other.score(&member).is_some() {
                continue 'members;
            }
        }
        result.push((member, score));
    }
    Ok(result)
}
