//! Reduces a history that is not linearizable to a few operations that show the violation.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use linearizability::{Verdict, check, check_from};

use super::history::{Action, Completion, Operation};
use super::worker::Histories;

/// The search limit for the whole history of one key.
const HISTORY_STATES_MAX: usize = 2_000_000;
/// The search limit for each step of a reduction.
const STATES_MAX: usize = 20_000;
const REDUCTION_TIMEOUT: Duration = Duration::from_secs(20);
const SET_ASIDE: &str = "its reply is irrelevant";

/// Operations whose replies contradict each other for any initial value, and the concurrent writes
/// that may have taken effect.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counterexample {
    pub(crate) known: Vec<Operation>,
    pub(crate) unknown: Vec<Operation>,
}

/// Reduces a violation. Each step only discards information, so it cannot create a violation.
pub(crate) fn smallest(history: &[Operation]) -> Counterexample {
    let prefix = first_bad_prefix(history);
    let (_, values) = check_from(&prefix, &[None], 1 << 20);
    let until = Instant::now() + REDUCTION_TIMEOUT;
    let is_bad = |reduced: &[Operation], starts: &[Option<String>]| {
        Instant::now() < until && check_from(reduced, starts, STATES_MAX).0 == Verdict::Violation
    };
    let mut moments: Vec<u64> = prefix.iter().map(|o| o.started).collect();
    moments.sort_unstable();
    let windows = moments.iter().rev().map(|&from| since(&prefix, from));
    let (mut reduced, starts) = match windows.into_iter().find(|reduced| is_bad(reduced, &values)) {
        Some(reduced) => (reduced, values),
        None => (prefix, vec![None]),
    };
    let mut at = 0;
    while at < reduced.len() {
        let candidate = forget(&reduced, |n, _| n == at);
        at += 1;
        if is_bad(&candidate, &starts) {
            at -= reduced.len() - candidate.len();
            reduced = candidate;
        }
    }
    let (known, unknown) = reduced.into_iter().partition(Operation::is_known);
    Counterexample { known, unknown }
}

/// Returns the history from a point in time. Operations then in flight get an unknown outcome.
fn since(history: &[Operation], from: u64) -> Vec<Operation> {
    let after: Vec<Operation> = history.iter().filter(|o| o.ended() >= from).cloned().collect();
    forget(&after, |_, operation| operation.started < from)
}

/// Returns the shortest prefix of the history that is not linearizable.
fn first_bad_prefix(history: &[Operation]) -> Vec<Operation> {
    let mut ends: Vec<u64> = history.iter().filter(|o| o.is_known()).map(|o| o.ended()).collect();
    ends.sort_unstable();
    let prefix = |cut: u64| {
        let begun: Vec<Operation> = history.iter().filter(|o| o.started <= cut).cloned().collect();
        forget(&begun, |_, operation| operation.ended() > cut)
    };
    let good =
        ends.partition_point(|&cut| check(&prefix(cut), None, 1 << 20) != Verdict::Violation);
    let mut bad = ends.get(good).map_or_else(|| history.to_vec(), |&cut| prefix(cut));
    bad.sort_by_key(|operation| operation.started);
    bad
}

/// Discards the replies of the selected operations. A GET without a reply is dropped.
fn forget(history: &[Operation], which: impl Fn(usize, &Operation) -> bool) -> Vec<Operation> {
    let mut kept = Vec::new();
    for (n, operation) in history.iter().enumerate() {
        if !which(n, operation) {
            kept.push(operation.clone());
        } else if operation.action != Action::Get {
            let mut operation = operation.clone();
            if operation.is_known() {
                operation.completion = Completion::Unknown(SET_ASIDE.to_owned());
            }
            kept.push(operation);
        }
    }
    kept
}

/// Describes a violation on one key.
pub(crate) fn explain(key: &str, history: &[Operation]) -> String {
    const SHOWN: usize = 30;
    let Counterexample { known, unknown } = smallest(history);
    let mut text = format!("key {key}: no order explains these replies\n");
    for (what, operations) in [("", known), ("with writes that may have happened:", unknown)] {
        writeln!(text, " {} {what}", operations.len()).unwrap();
        for operation in operations.iter().rev().take(SHOWN).rev() {
            writeln!(text, "  {operation}").unwrap();
        }
    }
    writeln!(text, " out of {} operations on this key", history.len()).unwrap();
    text
}

/// Checks the history of each key, and prints the first violations.
pub(crate) fn assert_linearizable(histories: &Histories) {
    let began = Instant::now();
    let mut violations = Vec::new();
    let mut undecided = Vec::new();
    for (key, history) in histories {
        match check(history, None, HISTORY_STATES_MAX) {
            Verdict::Linearizable => {}
            Verdict::Violation => violations.push(key),
            Verdict::Undecided => undecided.push((key, history.len())),
        }
    }
    let sizes = histories.values().map(Vec::len);
    println!(
        "{} operations on {} keys, {} at most on one, checked in {:?}",
        sizes.clone().sum::<usize>(),
        histories.len(),
        sizes.max().unwrap_or_default(),
        began.elapsed()
    );
    for key in violations.iter().take(3) {
        eprintln!("{}", explain(key, &histories[*key]));
    }
    assert!(violations.is_empty(), "violated: {violations:?}");
    assert!(undecided.is_empty(), "the search limit was reached: {undecided:?}");
}
