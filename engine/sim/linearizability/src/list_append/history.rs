//! Recording of transactions, with the checks that need no dependency graph.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::{
    Anomaly, AnomalyKind, Element, Key, Outcome, Step, Summary, Transaction, dependencies,
};

/// The index of a transaction in its history.
pub(super) type Id = usize;

/// Steps shown when a transaction is described.
const STEPS_SHOWN: usize = 6;

/// A step with its read reduced to a length: every read is a prefix of [`List::order`].
#[derive(Clone, Copy, Debug)]
enum RecordedStep {
    Append(Key, Element),
    Read(Key, usize),
}

#[derive(Clone, Debug)]
pub(super) struct Recorded {
    pub(super) started: u64,
    pub(super) outcome: Outcome,
    pub(super) connection: Option<u64>,
    label: Option<Box<str>>,
    steps: Box<[RecordedStep]>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Append {
    pub(super) element: Element,
    pub(super) writer: Id,
    /// The same transaction's previous append to this key.
    pub(super) follows: Option<Element>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    pub(super) reader: Id,
    /// The length of the list before the reader's own appends.
    pub(super) length: usize,
}

/// Everything recorded about one key.
#[derive(Clone, Debug, Default)]
pub(super) struct List {
    /// The longest read.
    pub(super) order: Vec<Element>,
    pub(super) longest_reader: Id,
    pub(super) appends: Vec<Append>,
    /// At most one per transaction.
    pub(super) reads: Vec<Read>,
}

/// The transactions of one run. Memory use does not depend on the length of the lists read.
#[derive(Clone, Debug, Default)]
pub struct History {
    transactions: Vec<Recorded>,
    lists: BTreeMap<Key, List>,
    /// The first anomaly found while recording.
    anomaly: Option<(AnomalyKind, String, Vec<Id>)>,
}

impl History {
    /// Adds a finished transaction. The order of calls matters only among the transactions of one
    /// connection, which must be recorded in send order.
    pub fn record(&mut self, transaction: Transaction) {
        let Transaction { started, outcome, connection, label, steps } = transaction;
        let id = self.transactions.len();
        if matches!(outcome, Outcome::Ok { ended } if ended < started) {
            self.report(AnomalyKind::InvalidHistory, format!("T{id} ends before it starts"), &[id]);
        }
        let mut recorded = Vec::with_capacity(steps.len());
        for step in steps {
            match step {
                Step::Append(key, element) => {
                    let appends = &mut self.lists.entry(key).or_default().appends;
                    let own = appends.last().filter(|append| append.writer == id);
                    let follows = own.map(|append| append.element);
                    appends.push(Append { element, writer: id, follows });
                    recorded.push(RecordedStep::Append(key, element));
                }
                Step::Read(key, seen) if matches!(outcome, Outcome::Ok { .. }) => {
                    self.record_read(id, key, &seen);
                    recorded.push(RecordedStep::Read(key, seen.len()));
                }
                Step::Read(..) => {}
            }
        }
        let steps = recorded.into();
        self.transactions.push(Recorded { started, outcome, connection, label, steps });
    }

    /// Checks that the history is strictly serializable, in O(n log n) time for n steps.
    ///
    /// # Errors
    /// Returns the first anomaly found.
    pub fn check(&self) -> Result<Summary, Anomaly> {
        match &self.anomaly {
            Some((kind, text, involved)) => Err(self.explain(*kind, text.clone(), involved)),
            None => dependencies::check(self),
        }
    }

    pub(super) fn transactions(&self) -> &[Recorded] {
        &self.transactions
    }

    pub(super) fn lists(&self) -> &BTreeMap<Key, List> {
        &self.lists
    }

    /// Returns an anomaly whose explanation is `text` and a line for each involved transaction.
    pub(super) fn explain(&self, kind: AnomalyKind, mut text: String, involved: &[Id]) -> Anomaly {
        for &id in involved {
            let _ = write!(text, "\n  {}", self.describe(id));
        }
        Anomaly { kind, explanation: text }
    }

    fn report(&mut self, kind: AnomalyKind, text: String, involved: &[Id]) {
        self.anomaly.get_or_insert_with(|| (kind, text, involved.to_vec()));
    }

    fn record_read(&mut self, id: Id, key: Key, seen: &[Element]) {
        let list = self.lists.entry(key).or_default();
        let shared = seen.len().min(list.order.len());
        if seen[..shared] != list.order[..shared] {
            let at = seen.iter().zip(&list.order).take_while(|(a, b)| a == b).count();
            let (other, expected) = (list.longest_reader, list.order[at]);
            let text = format!(
                "at index {at} of key {key}, T{other} read {expected} and T{id} read {}",
                seen[at]
            );
            if other == id {
                return self.report(AnomalyKind::Internal, text, &[id]);
            }
            return self.report(AnomalyKind::IncompatibleOrder, text, &[other, id]);
        }
        if seen.len() > shared {
            list.order.extend_from_slice(&seen[shared..]);
            list.longest_reader = id;
        }

        let mut rest = seen.iter().rev();
        let mut own = list.appends.iter().rev().take_while(|append| append.writer == id);
        if let Some(missing) = own.find(|append| rest.next() != Some(&append.element)) {
            let element = missing.element;
            let text = format!("T{id} did not read its own append of {element} to key {key} last");
            return self.report(AnomalyKind::Internal, text, &[id]);
        }
        let length = rest.len();
        match list.reads.last().filter(|read| read.reader == id) {
            None => list.reads.push(Read { reader: id, length }),
            Some(first) if first.length == length => {}
            Some(_) => {
                let text = format!("another transaction changed key {key} between reads of T{id}");
                self.report(AnomalyKind::Internal, text, &[id]);
            }
        }
    }

    fn describe(&self, id: Id) -> String {
        let Recorded { started, outcome, label, steps, .. } = &self.transactions[id];
        let mut text = format!("T{id}");
        if let Some(label) = label {
            let _ = write!(text, " ({label})");
        }
        let _ = match outcome {
            Outcome::Ok { ended } => write!(text, " ok {started}..{ended}:"),
            Outcome::Failed => write!(text, " failed {started}..:"),
            Outcome::Unknown => write!(text, " unknown {started}..:"),
        };
        for step in steps.iter().take(STEPS_SHOWN) {
            let _ = match step {
                RecordedStep::Append(key, element) => write!(text, " append({key}, {element})"),
                RecordedStep::Read(key, length) => write!(text, " read({key}, length {length})"),
            };
        }
        if steps.len() > STEPS_SHOWN {
            let _ = write!(text, " and {} more steps", steps.len() - STEPS_SHOWN);
        }
        text
    }
}
