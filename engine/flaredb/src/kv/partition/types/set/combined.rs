//! Replies with the result of a [`Combination`], in steps if the query has them.

use std::cmp::Ordering;
use std::ops::Range;

use super::algebra::{Aggregate, Combination, Input, Operation};
use super::batch::Batch;
use super::member::{Members, Scored};
use crate::kv::partition::types::{Meter, Reply, Result, STEP_ELEMENTS};
use crate::kv::partition::work;

/// The order of two members with their scores.
pub(crate) type Order = fn((&[u8], f64), (&[u8], f64)) -> Ordering;

/// How far a query has come with a union, intersection or difference.
#[derive(Debug)]
pub(crate) enum Stage {
    Combining(Combination),
    Replying(Combined),
}

/// The result, and the order in which its members are taken.
#[derive(Debug)]
pub(crate) struct Combined {
    members: Batch,
    /// The members below this index are in `runs`.
    sorted: usize,
    /// The members that are left of each sorted run. The run with the next member is last.
    runs: Vec<Range<usize>>,
}

impl Combined {
    pub(crate) fn len(&self) -> u64 {
        self.members.len() as u64
    }

    /// The total length of the members.
    fn bytes(&self) -> usize {
        self.members.bytes()
    }

    /// Sorts up to `count` more members into a run. Returns whether all are in runs.
    fn sort(&mut self, count: usize, order: Option<Order>) -> bool {
        let count = if order.is_some() { count } else { usize::MAX };
        let run = self.sorted..self.sorted.saturating_add(count).min(self.members.len());
        self.sorted = run.end;
        if let Some(order) = order {
            self.members.sort(run.clone(), order);
        }
        self.queue(run, order);
        self.sorted == self.members.len()
    }

    fn queue(&mut self, run: Range<usize>, order: Option<Order>) {
        let first = |run: &Range<usize>| self.members.get(run.start);
        let is_later = |other: &_| order.is_some_and(|by| by(first(other), first(&run)).is_gt());
        if !run.is_empty() {
            self.runs.insert(self.runs.partition_point(is_later), run);
        }
    }

    /// Takes the next member.
    fn pop(&mut self, order: Option<Order>) -> Option<Scored<'_>> {
        let mut run = self.runs.pop()?;
        let index = run.next()?;
        self.queue(run, order);
        Some(self.members.scored(index))
    }
}

/// Computes a combination, and returns its result unless the query is suspended. `start` is called
/// in the first step. `order` must be the same in each.
pub(crate) fn compute<'a, M: Members<'a>>(
    inputs: &[Input<M>],
    order: Option<Order>,
    start: impl FnOnce() -> Result<Combination>,
    meter: &Meter,
    reply: &mut Reply<'_>,
) -> Result<Option<Combined>> {
    let step = if reply.has_steps() { STEP_ELEMENTS } else { u64::MAX };
    let mut combined = match reply.resume().map_or_else(|| start().map(Stage::Combining), Ok)? {
        Stage::Combining(mut combination) => {
            if !combination.advance(inputs, step.saturating_mul(work::VISIT), meter)? {
                reply.suspend(Stage::Combining(combination));
                return Ok(None);
            }
            Combined { members: combination.into_result(), sorted: 0, runs: Vec::new() }
        }
        Stage::Replying(combined) => combined,
    };
    if order.is_some() {
        reply.check_room(combined.len(), combined.bytes())?;
    }
    if combined.sort(step.saturating_mul(2).try_into().unwrap_or(usize::MAX), order) {
        return Ok(Some(combined));
    }
    reply.suspend(Stage::Replying(combined));
    Ok(None)
}

/// Replies with the size of an intersection, or with `limit` if that is less.
pub(crate) fn reply_intersection_len<'a, M: Members<'a>>(
    inputs: &[Input<M>],
    limit: Option<u64>,
    meter: &Meter,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let start = || Combination::new(Operation::Intersection, inputs, Aggregate::Sum, limit, meter);
    if let Some(result) = compute(inputs, None, start, meter, reply)? {
        reply.integer(result.len() as i64);
    }
    Ok(())
}

/// Writes the members after their header, like [`Reply::elements`].
pub(crate) fn write(
    mut combined: Combined,
    order: Option<Order>,
    reply: &mut Reply<'_>,
    write: impl Fn(&mut Reply<'_>, Scored<'_>) -> Result<()>,
) -> Result<()> {
    reply.begin_elements();
    while !reply.is_step_full() {
        let Some(member) = combined.pop(order) else { return Ok(()) };
        write(reply, member)?;
        reply.count_element();
    }
    reply.suspend(Stage::Replying(combined));
    Ok(())
}
