//! The sequential specification of cells, races and tokens, and the check of their histories.

use flaredb::resp::reply::Reply;
use linearizability::{Verdict, check};

use super::command::{Command, FIELDS, Key};
use super::objects::{Object, Operation, Outcome};
use crate::Nanos;
use crate::reshard::model::{NO_SUCH_KEY, ok};

pub(super) const WRONG_TYPE: &[u8] =
    b"WRONGTYPE Operation against a key holding the wrong kind of value";
/// The most keys of an object.
const KEYS: usize = 3;
/// The search limit for one object.
const SEARCH_LIMIT: usize = 20_000;
/// The operations of an invalid history that are printed.
const PRINTED_MAX: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Value {
    Text(i64),
    Hash([Option<i64>; FIELDS.len()]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Watch {
    /// The place of the WATCH in the history.
    place: usize,
    key: Key,
    /// The key was written, so EXEC must abort even if the value is the same again.
    is_touched: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    keys: [Option<Value>; KEYS],
    watches: Vec<Watch>,
}

fn bulk(value: Option<i64>) -> Reply {
    value.map_or(Reply::Nil, |value| Reply::Bulk(value.to_string().into_bytes()))
}

fn count(count: impl TryInto<i64>) -> Reply {
    Reply::Integer(count.try_into().unwrap_or(i64::MAX))
}

impl State {
    fn text(&self, key: Key) -> Option<i64> {
        match self.keys[key] {
            Some(Value::Text(value)) => Some(value),
            _ => None,
        }
    }

    /// `None` if the key holds a string.
    fn fields(&self, key: Key) -> Option<[Option<i64>; FIELDS.len()]> {
        match self.keys[key] {
            Some(Value::Text(_)) => None,
            Some(Value::Hash(fields)) => Some(fields),
            None => Some(Default::default()),
        }
    }

    /// Returns the previous value.
    fn put(&mut self, key: Key, value: Option<Value>) -> Option<Value> {
        if value.or(self.keys[key]).is_some() {
            self.watches.iter_mut().for_each(|watch| watch.is_touched |= watch.key == key);
        }
        std::mem::replace(&mut self.keys[key], value)
    }

    fn set_all(&mut self, pairs: &[(Key, i64)], reply: Reply) -> Reply {
        for (key, value) in pairs {
            self.put(*key, Some(Value::Text(*value)));
        }
        reply
    }

    fn run(&mut self, command: &Command) -> Reply {
        let (wrong_type, keys) = (|| Reply::Error(WRONG_TYPE.to_vec()), self.keys);
        let exists = |key: &Key| keys[*key].is_some();
        match command {
            Command::Get(key) if exists(key) && self.text(*key).is_none() => wrong_type(),
            Command::Get(key) => bulk(self.text(*key)),
            Command::GetMany(all) => {
                Reply::Array(all.iter().map(|k| bulk(self.text(*k))).collect())
            }
            Command::GetFields(key) => {
                self.fields(*key).map_or_else(wrong_type, |all| Reply::Array(all.map(bulk).into()))
            }
            Command::Exists(all) => count(all.iter().copied().filter(exists).count()),
            Command::Set(key, value) => self.set_all(&[(*key, *value)], ok()),
            Command::SetMany(pairs) => self.set_all(pairs, ok()),
            Command::SetManyIfAbsent(pairs) if pairs.iter().any(|(key, _)| exists(key)) => count(0),
            Command::SetManyIfAbsent(pairs) => self.set_all(pairs, count(1)),
            Command::SetField(key, field, value) => {
                let Some(mut fields) = self.fields(*key) else { return wrong_type() };
                let is_new = fields[*field].replace(*value).is_none();
                self.put(*key, Some(Value::Hash(fields)));
                count(is_new)
            }
            Command::Delete(all) => {
                count(all.iter().filter_map(|key| self.put(*key, None)).count())
            }
            Command::Rename { from, .. } if !exists(from) => Reply::Error(NO_SUCH_KEY.to_vec()),
            Command::Rename { from, to, replace } | Command::Copy { from, to, replace }
                if !exists(from) || exists(to) && !replace =>
            {
                count(0)
            }
            Command::Rename { from, to, replace } => {
                let value = self.put(*from, None);
                self.put(*to, value);
                if *replace { ok() } else { count(1) }
            }
            Command::Copy { from, to, .. } => {
                self.put(*to, keys[*from]);
                count(1)
            }
            _ => unreachable!("{command:?} is not sent to cells"),
        }
    }
}

/// An operation as the checker sees it. A WATCH is one step per key.
#[derive(Clone, Copy)]
struct Step<'a> {
    operation: &'a Operation,
    /// The place of a WATCH in the history, and one of its keys.
    watches: Option<(usize, Key)>,
    /// The reply is ignored.
    is_open: bool,
}

impl linearizability::Operation for Step<'_> {
    type State = State;

    fn started(&self) -> u64 {
        self.operation.started
    }

    fn ended(&self) -> Option<u64> {
        self.operation.ended().filter(|_| !self.is_open)
    }

    fn outcomes(&self, state: &State, next: &mut Vec<State>) {
        let (mut state, request) = (state.clone(), &self.operation.request);
        if let Some((place, key)) = self.watches {
            state.watches.push(Watch { place, key, is_touched: false });
            state.watches.sort_by_key(|watch| (watch.place, watch.key));
            return next.push(state);
        }
        let fits = |replies: &[Reply]| match &self.operation.outcome {
            Outcome::Done(_, seen) => self.is_open || seen == replies,
            Outcome::Refused | Outcome::Unknown => true,
        };
        let is_own = |watch: &Watch| Some(watch.place) == request.watch;
        let aborts = state.watches.iter().any(|w| is_own(w) && w.is_touched);
        state.watches.retain(|watch| !is_own(watch));
        let commands = request.commands.iter().filter(|_| !aborts);
        if fits(&Vec::from_iter(commands.map(|command| state.run(command)))) {
            next.push(state);
        }
    }

    fn changes_nothing(&self) -> bool {
        self.operation.request.is_read() && !self.operation.request.is_watching()
    }

    fn does_the_same(&self, other: &Self) -> bool {
        (&self.operation.request, self.watches) == (&other.operation.request, other.watches)
    }
}

/// The history as it was known at `end`.
fn steps_until(history: &[Operation], end: Nanos) -> Vec<Step<'_>> {
    let is_relevant = |o: &Operation| o.outcome != Outcome::Refused && o.started <= end;
    let mut steps = Vec::new();
    for (place, operation) in history.iter().enumerate().filter(|(_, o)| is_relevant(o)) {
        let is_open = operation.ended().is_none_or(|ended| ended > end);
        let step = Step { operation, watches: None, is_open };
        match &operation.request.commands[..] {
            [Command::Watch(keys)] => {
                if history.iter().any(|o| o.request.watch == Some(place) && is_relevant(o)) {
                    steps.extend(keys.iter().map(|k| Step { watches: Some((place, *k)), ..step }));
                }
            }
            _ if is_open && operation.request.is_read() => {}
            _ => steps.push(step),
        }
    }
    steps.sort_by_key(|step| step.operation.started);
    steps
}

/// Returns whether the search decided, or the history up to the first impossible reply.
pub(super) fn check_history(object: &Object) -> Result<bool, String> {
    let history = object.history();
    let verdict = |end| check(&steps_until(history, end), State::default(), SEARCH_LIMIT);
    match verdict(Nanos::MAX) {
        Verdict::Linearizable => return Ok(true),
        Verdict::Undecided => return Ok(false),
        Verdict::Violation => {}
    }
    let mut ends = Vec::from_iter(history.iter().filter_map(Operation::ended));
    ends.sort_unstable();
    let first = ends.partition_point(|end| verdict(*end) != Verdict::Violation);
    let steps = steps_until(history, ends.get(first).copied().unwrap_or(Nanos::MAX));
    let printed = &steps[steps.len().saturating_sub(PRINTED_MAX)..];
    Err(printed
        .iter()
        .fold("no valid order:".to_owned(), |text, step| format!("{text}\n  {}", step.operation)))
}
