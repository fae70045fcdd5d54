//! A strict-serializability checker for list-append histories (Kingsbury and Alvaro, "Elle", 2020).
//!
//! Every key holds a list that starts empty. A transaction appends elements and reads whole lists.
//! Elements are unique per key, so the longest read of a key gives the order of its appends, and
//! that order gives the dependencies between transactions. The history is strictly serializable if
//! these dependencies and real-time order form no cycle.
//!
//! Record a backup as a transaction that reads every key. End a history with such a read too: an
//! append that no read follows cannot be found missing.
//!
//! ```
//! use linearizability::list_append::{AnomalyKind, History, Outcome, Transaction};
//!
//! let mut history = History::default();
//! history.record(Transaction::new(0, Outcome::Ok { ended: 9 }).append(1, 7).append(2, 7));
//! history.record(Transaction::new(1, Outcome::Ok { ended: 8 }).read(1, [7]).read(2, []));
//! assert_eq!(history.check().unwrap_err().kind(), AnomalyKind::Cycle);
//! ```

mod dependencies;
mod graph;
mod history;

use std::fmt;

pub use history::History;

/// Identifies a list.
pub type Key = u64;

/// An appended value. No two appends to one key may use the same element, even if the first failed.
pub type Element = u64;

/// What the client learned about a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It committed.
    Ok {
        /// The time of the reply.
        ended: u64,
    },
    /// It had no effect. Its reads are ignored.
    Failed,
    /// It may commit at any time after its start, or never. Its reads are ignored.
    Unknown,
}

#[derive(Clone, Debug)]
enum Step {
    Append(Key, Element),
    Read(Key, Vec<Element>),
}

/// One transaction as observed by its client. Add its steps in program order.
#[derive(Clone, Debug)]
pub struct Transaction {
    started: u64,
    outcome: Outcome,
    connection: Option<u64>,
    label: Option<Box<str>>,
    steps: Vec<Step>,
}

impl Transaction {
    /// Returns a transaction without steps that was first sent at `started`. Times are in any
    /// unit, from one clock. Equal times count as concurrent.
    pub fn new(started: u64, outcome: Outcome) -> Self {
        Self { started, outcome, connection: None, label: None, steps: Vec::new() }
    }

    /// Adds an append of `element` to `key`.
    #[must_use]
    pub fn append(mut self, key: Key, element: Element) -> Self {
        self.steps.push(Step::Append(key, element));
        self
    }

    /// Adds a read of `key` that returned `list`. A missing key is an empty list.
    #[must_use]
    pub fn read(mut self, key: Key, list: impl Into<Vec<Element>>) -> Self {
        self.steps.push(Step::Read(key, list.into()));
        self
    }

    /// Requires this transaction to take effect after every [`Outcome::Ok`] transaction recorded
    /// earlier with the same `connection`, as in a pipeline.
    #[must_use]
    pub fn on_connection(mut self, connection: u64) -> Self {
        self.connection = Some(connection);
        self
    }

    /// Sets a name for explanations, such as the client or the command.
    #[must_use]
    pub fn labelled(mut self, label: impl Into<Box<str>>) -> Self {
        self.label = Some(label.into());
        self
    }
}

/// The ways in which a history can be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnomalyKind {
    /// The workload is at fault: it appended one element to a key twice, or a reply precedes its
    /// request.
    InvalidHistory,
    /// A list holds an element twice.
    Duplicate,
    /// A list holds an element that nobody appended to it.
    UnknownElement,
    /// A list holds an element of a failed transaction.
    FailedAppendRead,
    /// No read holds an acknowledged element, although one started after the acknowledgement.
    LostAppend,
    /// Of two reads of a key, neither is a prefix of the other.
    IncompatibleOrder,
    /// The steps of one transaction did not take effect in program order and in isolation.
    Internal,
    /// Each of several transactions must precede the next, and the last must precede the first.
    Cycle,
}

/// Evidence that a history is not strictly serializable. `Display` prints the explanation, in
/// which `T7` is the transaction recorded at index 7.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    kind: AnomalyKind,
    explanation: String,
}

impl Anomaly {
    /// Returns the kind of anomaly.
    pub fn kind(&self) -> AnomalyKind {
        self.kind
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.explanation)
    }
}

impl std::error::Error for Anomaly {}

/// Counts from a history that passed. Use them to assert that a workload made progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// Acknowledged transactions.
    pub ok: usize,
    /// Transactions that had no effect.
    pub failed: usize,
    /// Transactions with an unknown outcome.
    pub unknown: usize,
    /// Transactions with an unknown outcome that a read showed to have committed.
    pub unknown_committed: usize,
    /// Edges in the dependency graph.
    pub edges: usize,
}

#[cfg(test)]
mod tests;
