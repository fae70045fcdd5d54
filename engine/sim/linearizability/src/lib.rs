//! A linearizability checker (Wing and Gong, 1993, with the memoisation of Lowe, 2017).
//!
//! It searches for a sequential order that explains every reply. An operation may come next if it
//! started before every remaining operation ended. Each combination of linearized operations and
//! state is visited once. An operation with an unknown outcome may take effect at any time after
//! its start, or never.
//!
//! [`Operation`] defines the object: a register, a counter, or keys that are written together.
//! Check each object separately, as linearizability is compositional (Herlihy and Wing, 1990).
//!
//! For transactions over many keys, where that search is too slow, use [`list_append`].

pub mod list_append;

use std::collections::{HashMap, HashSet};
use std::hash::Hash;

/// An operation on the object, as observed by its client.
pub trait Operation {
    /// The state of the object.
    type State: Clone + Eq + Hash;

    /// Returns the invocation time, in any unit.
    fn started(&self) -> u64;

    /// Returns the reply time in the same unit, or `None` if the outcome is unknown.
    fn ended(&self) -> Option<u64>;

    /// Appends to `next` every state that can result from applying this operation to `state` with
    /// the observed reply. Appends nothing if that reply is impossible. If the outcome is unknown,
    /// any reply is allowed.
    fn outcomes(&self, state: &Self::State, next: &mut Vec<Self::State>);

    /// Returns whether this operation, given its reply, leaves every state unchanged, like a read
    /// or a delete that found nothing. Returning `false` is always correct but slows the search.
    fn changes_nothing(&self) -> bool;

    /// Returns whether `other` is the same request, regardless of timing and outcome.
    fn does_the_same(&self, other: &Self) -> bool;
}

/// The result of a linearizability check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A sequential order explains every reply.
    Linearizable,
    /// No sequential order explains every reply.
    Violation,
    /// The search limit was reached.
    Undecided,
}

/// A point of the search: the set of linearized operations, and the number of the resulting state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Point {
    done: Box<[u64]>,
    state: usize,
}

impl Point {
    fn has(&self, n: usize) -> bool {
        self.done[n / 64] >> (n % 64) & 1 == 1
    }

    fn with(&self, n: usize, state: usize) -> Self {
        let mut done = self.done.clone();
        done[n / 64] |= 1 << (n % 64);
        Self { done, state }
    }
}

/// Interns the states seen so far, so that a search point stores only a number.
struct States<S> {
    numbers: HashMap<S, usize>,
    states: Vec<S>,
}

impl<S: Clone + Eq + Hash> States<S> {
    fn number(&mut self, state: S) -> usize {
        if let Some(&number) = self.numbers.get(&state) {
            return number;
        }
        self.states.push(state.clone());
        self.numbers.insert(state, self.states.len() - 1);
        self.states.len() - 1
    }
}

/// Checks `history` from the initial state `first`. Returns [`Verdict::Undecided`] after visiting
/// about `places_max` combinations of operations and state.
pub fn check<O: Operation>(history: &[O], first: O::State, places_max: usize) -> Verdict {
    check_from(history, &[first], places_max).0
}

/// Like [`check`], with several possible initial states. Also returns every state that the search
/// visited.
pub fn check_from<O: Operation>(
    history: &[O],
    firsts: &[O::State],
    places_max: usize,
) -> (Verdict, Vec<O::State>) {
    let mut history: Vec<&O> = history.iter().collect();
    history.sort_by_key(|operation| operation.started());
    let mut states = States { numbers: HashMap::new(), states: Vec::new() };
    let done: Box<[u64]> = vec![0; history.len().div_ceil(64)].into();
    let start =
        |first: &O::State| Point { done: done.clone(), state: states.number(first.clone()) };
    let mut open: Vec<Point> = firsts.iter().map(start).collect();
    let mut seen: HashSet<Point> = open.iter().cloned().collect();
    while let Some(point) = open.pop() {
        let Some(next) = successors(&history, &point, &mut states) else {
            return (Verdict::Linearizable, states.states);
        };
        for point in next {
            if !seen.contains(&point) {
                seen.insert(point.clone());
                open.push(point);
            }
        }
        if seen.len() > places_max.saturating_add(firsts.len()) {
            return (Verdict::Undecided, states.states);
        }
    }
    (Verdict::Violation, states.states)
}

/// Returns the points that linearizing one more operation reaches, the most promising last. Returns
/// `None` if every operation with a reply is already linearized.
fn successors<O: Operation>(
    history: &[&O],
    point: &Point,
    states: &mut States<O::State>,
) -> Option<Vec<Point>> {
    let left = || (0..history.len()).filter(|&n| !point.has(n));
    let first_end = left().filter_map(|n| history[n].ended()).min()?;
    let mut next = Vec::new();
    let mut tried_unknown: Vec<&O> = Vec::new();
    let mut after = Vec::new();
    for n in left().take_while(|&n| history[n].started() <= first_end) {
        let operation = history[n];
        after.clear();
        operation.outcomes(&states.states[point.state], &mut after);
        let after = after.drain(..).map(|state| states.number(state));
        match operation.ended() {
            Some(ended) => {
                let after: Vec<usize> = after.collect();
                // A read-only operation that is valid now can be linearized at once, because that
                // rules out no later choice.
                if after == [point.state] && operation.changes_nothing() {
                    return Some(vec![point.with(n, point.state)]);
                }
                next.extend(after.iter().map(|&state| (ended, point.with(n, state))));
            }
            // An operation with an unknown outcome matters only if it changes the state. Among
            // identical ones, it is enough to try the earliest.
            None => {
                let after: Vec<usize> = after.filter(|&state| state != point.state).collect();
                let is_duplicate = tried_unknown.iter().any(|other| other.does_the_same(operation));
                if !after.is_empty() && !is_duplicate {
                    tried_unknown.push(operation);
                    next.extend(after.iter().map(|&state| (u64::MAX, point.with(n, state))));
                }
            }
        }
    }
    next.sort_by_key(|(ended, _)| std::cmp::Reverse(*ended));
    Some(next.into_iter().map(|(_, point)| point).collect())
}

#[cfg(test)]
mod tests;
