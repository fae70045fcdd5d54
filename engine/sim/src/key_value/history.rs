//! Checks the history of each object for linearizability, and explains a violation.

use linearizability::{Verdict, check};

use super::model::{Operation, initial_state};
use super::workload::Command;
use crate::Nanos;
use crate::cluster::Cluster;

/// The search limit for one object.
const SEARCH_LIMIT: usize = 100_000;
/// The maximum number of operations that are printed for a violation.
const PRINTED_MAX: usize = 24;

impl Cluster {
    /// Returns a message for each object whose history is not linearizable.
    pub(crate) fn history_violations(&mut self) -> Vec<String> {
        let mut violations = Vec::new();
        for (key, history) in &self.kv.history {
            match check(history, initial_state(history), SEARCH_LIMIT) {
                Verdict::Linearizable => {}
                Verdict::Undecided => self.stats.undecided += 1,
                Verdict::Violation => violations.push(explain_violation(key, history)),
            }
        }
        violations
    }
}

/// Returns the shortest prefix of a history that is not linearizable.
fn shortest_violation(history: &[Operation]) -> Vec<Operation> {
    let mut ends: Vec<Nanos> = history.iter().filter_map(|o| Some(o.answer.as_ref()?.0)).collect();
    ends.sort_unstable();
    let until = |end: Nanos| -> Vec<Operation> {
        let begun = history.iter().filter(|operation| operation.started <= end).cloned();
        let cut = begun.map(|mut operation| {
            operation.answer = operation.answer.filter(|(at, _)| *at <= end);
            operation
        });
        cut.filter(|operation| operation.answer.is_some() || !operation.action.is_read()).collect()
    };
    let is_valid = |end: &Nanos| {
        let part = until(*end);
        check(&part, initial_state(&part), SEARCH_LIMIT) != Verdict::Violation
    };
    let first = ends.partition_point(is_valid);
    let mut part = ends.get(first).map_or_else(|| history.to_vec(), |end| until(*end));
    part.sort_by_key(|operation| operation.started);
    part
}

/// Formats the message for a history that is not linearizable.
fn explain_violation(object: &str, history: &[Operation]) -> String {
    let mut text = format!("Linearizability: no valid order for the history of {object}:");
    let history = shortest_violation(history);
    let sets_ttl =
        |o: &Operation| matches!(o.action.command, Command::SetFor(..) | Command::Expire(_));
    let has_ttl = history.iter().any(sets_ttl);
    for operation in &history[history.len().saturating_sub(PRINTED_MAX)..] {
        let started = operation.started / 1000;
        let (ended, reply) = match &operation.answer {
            Some((at, reply)) => ((at / 1000).to_string(), format!("{reply:?}")),
            None => ("?".to_owned(), "unknown".to_owned()),
        };
        let (client, key, command) =
            (operation.client, operation.action.key, &operation.action.command);
        let request = format!("key {key} {command:?}").replace("....", "");
        text += &format!("\n  {started:>10}..{ended:>10} us client {client}: {request} -> ");
        text += &reply.replace("....", "");
        if has_ttl {
            text += &format!(" at {}..{} ms", operation.floor_ms, operation.ceiling_ms);
        }
    }
    text
}
