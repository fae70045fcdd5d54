//! The history of each object, and its check for linearizability and pipeline order.
//!
//! A SCAN counts as one EXISTS per key, which may take effect at any time during the scan. That is
//! exactly its guarantee: a missing key was absent at some time, and a returned key was present.

use std::collections::BTreeSet;

use flaredb::resp::reply::Reply;
use flaredb::slots::{SlotSet, slot_of};
use linearizability::{Verdict, check};

use super::model::{
    Bounds, Command, KEYS, Key, Verb, after_expiry, key_name, may_expire, ok, same_value,
};
use crate::Nanos;

/// The number of clients that send commands on keys.
pub(super) const CLIENTS: usize = 5;
/// The search limit for one object.
const SEARCH_LIMIT: usize = 20_000;
/// The operations of an invalid history that are printed.
const PRINTED_MAX: usize = 30;

/// An atomic request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Command(Command),
    Watch {
        id: u64,
        key: usize,
    },
    /// MULTI to EXEC, after the WATCH with this ID.
    Transaction {
        watch: Option<u64>,
        commands: Vec<Command>,
    },
    /// A FLUSHALL, which is `certain` if it must have covered the object.
    Flush {
        certain: bool,
    },
}

impl Action {
    pub(super) fn commands(&self) -> &[Command] {
        match self {
            Self::Command(command) => std::slice::from_ref(command),
            Self::Transaction { commands, .. } => commands,
            Self::Watch { .. } | Self::Flush { .. } => &[],
        }
    }

    pub(super) fn is_read(&self) -> bool {
        matches!(self, Self::Command(command) if command.is_read())
    }
}

/// The place of an operation in its client's pipeline.
#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    pub(super) client: usize,
    /// Increases with each request of the client.
    pub(super) number: u64,
    /// The number of the pipeline's last earlier acknowledged write to the object, or 0.
    pub(super) after: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) action: Action,
    pub(super) started: Nanos,
    /// `None` if the outcome is unknown.
    pub(super) reply: Option<(Nanos, Reply)>,
    pub(super) clock: Bounds,
    pub(super) order: Option<Order>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Watch {
    id: u64,
    key: usize,
    seen: Key,
    /// The key may have changed, so EXEC may abort even if the value is the same again.
    is_touched: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    keys: [Key; KEYS],
    watches: Vec<Watch>,
    /// The number of each client's last ordered write.
    last_writes: [u64; CLIENTS],
}

impl State {
    fn run(&mut self, command: &Command, clock: Bounds) -> Reply {
        for watch in &mut self.watches {
            watch.is_touched |= !command.is_read() && command.touches(watch.key);
        }
        command.apply(&mut self.keys, clock)
    }
}

impl Operation {
    /// Adds the possible results of the operation in a state in which nothing is expired.
    fn apply(&self, mut state: State, results: &mut impl FnMut(State, Reply)) {
        let reply = match &self.action {
            Action::Command(command) => state.run(command, self.clock),
            Action::Watch { id, key } => {
                let seen = state.keys[*key].clone();
                let is_touched = may_expire(&seen);
                state.watches.push(Watch { id: *id, key: *key, seen, is_touched });
                state.watches.sort_by_key(|watch| watch.id);
                ok()
            }
            Action::Transaction { watch, commands } => {
                if let Some(id) = watch {
                    let Some(at) = state.watches.iter().position(|w| w.id == *id) else { return };
                    let watch = state.watches.remove(at);
                    if watch.is_touched {
                        results(state.clone(), Reply::Nil);
                    }
                    if !same_value(&watch.seen, &state.keys[watch.key]) {
                        return;
                    }
                }
                Reply::Array(commands.iter().map(|step| state.run(step, self.clock)).collect())
            }
            Action::Flush { certain } => {
                if !certain {
                    results(state.clone(), ok());
                }
                for key in 0..KEYS {
                    state.run(&Command { key, verb: Verb::Delete }, self.clock);
                }
                ok()
            }
        };
        results(state, reply);
    }

    fn touches(&self, key: usize) -> bool {
        match &self.action {
            Action::Command(command) => command.touches(key),
            Action::Watch { key: watched, .. } => key == *watched,
            Action::Transaction { .. } => true,
            Action::Flush { .. } => false,
        }
    }
}

impl linearizability::Operation for Operation {
    type State = State;

    fn started(&self) -> u64 {
        self.started
    }

    fn ended(&self) -> Option<u64> {
        self.reply.as_ref().map(|(at, _)| *at)
    }

    fn outcomes(&self, state: &State, next: &mut Vec<State>) {
        let mut last_writes = state.last_writes;
        if let Some(Order { client, number, after }) = self.order {
            if !(after..number).contains(&last_writes[client]) {
                return;
            }
            if !self.action.is_read() {
                last_writes[client] = number;
            }
        }
        let [firsts, seconds] = [0, 1].map(|key| match self.touches(key) {
            true => after_expiry(&state.keys[key], self.clock),
            false => vec![state.keys[key].clone()],
        });
        let mut keep = |state, reply| {
            let fits = self.reply.as_ref().is_none_or(|(_, seen)| *seen == reply);
            if fits && !next.contains(&state) {
                next.push(state);
            }
        };
        for first in &firsts {
            for second in &seconds {
                let (keys, watches) = ([first.clone(), second.clone()], state.watches.clone());
                self.apply(State { keys, watches, last_writes }, &mut keep);
            }
        }
    }

    fn changes_nothing(&self) -> bool {
        self.action.is_read()
    }

    fn does_the_same(&self, other: &Self) -> bool {
        (&self.action, self.clock) == (&other.action, other.clock)
    }
}

/// The kind of value in the keys of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Counter,
    Hash,
}

pub(super) struct Object {
    pub(super) kind: Kind,
    pub(super) slot: u16,
    /// The requests generated for it.
    pub(super) uses: u64,
    operations: Vec<Operation>,
}

/// A SCAN or FLUSHALL on one node.
pub(super) struct KeyspaceOperation {
    pub(super) started: Nanos,
    /// `None` if the outcome is unknown.
    pub(super) ended: Option<Nanos>,
    pub(super) clock: Bounds,
    /// The slots that it must cover.
    pub(super) scope: SlotSet,
    /// The keys that a SCAN returned. `None` for a FLUSHALL.
    pub(super) keys: Option<BTreeSet<Vec<u8>>>,
}

impl KeyspaceOperation {
    /// The equivalent operations on one object.
    fn on_object(&self, object: usize, slot: u16) -> Vec<Operation> {
        let Self { started, clock, .. } = *self;
        let operation = |action, reply| {
            let reply = self.ended.map(|ended| (ended, reply));
            Operation { action, started, reply, clock, order: None }
        };
        let certain = self.scope.contains(slot);
        let Some(keys) = &self.keys else {
            return vec![operation(Action::Flush { certain }, ok())];
        };
        let exists = |key| {
            let is_returned = keys.contains(key_name(object, key).as_bytes());
            let action = Action::Command(Command { key, verb: Verb::Exists });
            (is_returned || certain).then(|| operation(action, Reply::Integer(is_returned.into())))
        };
        (0..KEYS).filter_map(exists).collect()
    }
}

/// All objects and what clients have done to them.
#[derive(Default)]
pub(super) struct History {
    pub(super) objects: Vec<Object>,
    /// The objects that clients currently use.
    pub(super) active: Vec<usize>,
    pub(super) keyspace: Vec<KeyspaceOperation>,
}

impl History {
    pub(super) fn add_object(&mut self, kind: Kind) -> usize {
        let object = self.objects.len();
        let slot = slot_of(key_name(object, 0).as_bytes());
        self.objects.push(Object { kind, slot, uses: 0, operations: Vec::new() });
        object
    }

    pub(super) fn record(&mut self, object: usize, operation: Operation) {
        self.objects[object].operations.push(operation);
    }

    /// Checks every object. Returns the number of undecided histories.
    pub(super) fn check(&self) -> Result<u64, String> {
        let mut undecided = 0;
        for object in 0..self.objects.len() {
            let history = self.of_object(object);
            match verdict(&history) {
                Verdict::Linearizable => {}
                Verdict::Undecided => undecided += 1,
                Verdict::Violation => return Err(self.explain(object, &history)),
            }
        }
        Ok(undecided)
    }

    fn of_object(&self, object: usize) -> Vec<Operation> {
        let Object { slot, operations, .. } = &self.objects[object];
        let is_needed = |operation: &&Operation| match operation.action {
            Action::Watch { id, .. } => operations.iter().any(|exec| match exec.action {
                Action::Transaction { watch, .. } => watch == Some(id),
                _ => false,
            }),
            _ => true,
        };
        let mut history = Vec::from_iter(operations.iter().filter(is_needed).cloned());
        history.extend(self.keyspace.iter().flat_map(|all| all.on_object(object, *slot)));
        history.sort_by_key(|operation| operation.started);
        history
    }

    /// Names the violated guarantee, and prints the history up to the first impossible reply.
    fn explain(&self, object: usize, history: &[Operation]) -> String {
        let mut ends = Vec::from_iter(history.iter().filter_map(|o| Some(o.reply.as_ref()?.0)));
        ends.sort_unstable();
        let first =
            ends.partition_point(|end| verdict(&until(history, *end)) != Verdict::Violation);
        let prefix = until(history, ends.get(first).copied().unwrap_or(Nanos::MAX));
        let is_scan = |o: &Operation| o.action.commands().iter().any(|c| c.verb == Verb::Exists);
        let mut relaxed = Vec::from_iter(prefix.iter().filter(|o| !is_scan(o)).cloned());
        let invariant = if verdict(&relaxed) == Verdict::Linearizable {
            "Complete Scan"
        } else {
            relaxed.iter_mut().for_each(|operation| operation.order = None);
            if verdict(&relaxed) == Verdict::Linearizable {
                "Pipeline Order"
            } else {
                "Linearizability"
            }
        };
        let slot = self.objects[object].slot;
        let mut text = format!("{invariant}: no valid order for {{{object}}} in slot {slot}:");
        for operation in &prefix[prefix.len().saturating_sub(PRINTED_MAX)..] {
            let Operation { action, started, reply, order, .. } = operation;
            let (ended, reply) = match reply {
                Some((at, reply)) => ((at / 1000).to_string(), display(reply)),
                None => ("?".to_owned(), "unknown".to_owned()),
            };
            let client = order.map(|order| format!(" client {}", order.client)).unwrap_or_default();
            let started = started / 1000;
            text += &format!("\n  {started:>10}..{ended:>10} us{client}: {action:?} -> {reply}");
        }
        text
    }
}

fn verdict(history: &[Operation]) -> Verdict {
    check(history, State::default(), SEARCH_LIMIT)
}

/// The history as it was known at `end`.
fn until(history: &[Operation], end: Nanos) -> Vec<Operation> {
    let mut prefix = Vec::from_iter(history.iter().filter(|o| o.started <= end).cloned());
    for operation in &mut prefix {
        operation.reply.take_if(|(at, _)| *at > end);
    }
    prefix.retain(|operation| operation.reply.is_some() || !operation.action.is_read());
    prefix
}

pub(super) fn display(reply: &Reply) -> String {
    match reply {
        Reply::Status(text) | Reply::Error(text) | Reply::Bulk(text) => {
            text.escape_ascii().to_string()
        }
        Reply::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(display)).join(" ")),
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests;
