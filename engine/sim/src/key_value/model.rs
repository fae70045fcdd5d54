//! The sequential specification used by the linearizability check.
//!
//! Keys expire by the group clock, which clients cannot observe. The model knows a lower bound (the
//! operation's timestamp and those applied before it started) and an upper bound (the latest
//! timestamp when it ended). A key may expire anywhere between them, but never reappears.

use bytes::Bytes;

use super::workload::{Action, Command, Reply};
use crate::Nanos;

/// The contents of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Cell {
    value: Bytes,
    /// The lower and upper bound of its expiry time on the group clock, if it has a TTL.
    deadline_ms: Option<(u64, u64)>,
}

/// The contents of each key of an object.
pub(crate) type State = Vec<Option<Cell>>;

/// One operation of one client.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) client: usize,
    pub(crate) action: Action,
    pub(crate) started: Nanos,
    /// The reply and its time, or `None` if the outcome is unknown.
    pub(crate) answer: Option<(Nanos, Reply)>,
    /// A lower bound of the group clock when it took effect.
    pub(crate) floor_ms: u64,
    /// The corresponding upper bound.
    pub(crate) ceiling_ms: u64,
}

/// Returns the initial state of an object, in which all keys are absent.
pub(crate) fn initial_state(history: &[Operation]) -> State {
    vec![None; history.first().map_or(1, |operation| operation.action.keys)]
}

impl linearizability::Operation for Operation {
    type State = State;

    fn started(&self) -> u64 {
        self.started
    }

    fn ended(&self) -> Option<u64> {
        self.answer.as_ref().map(|(at, _)| *at)
    }

    fn outcomes(&self, state: &State, next: &mut Vec<State>) {
        let mut consider = |mut state: State| {
            let expected = self.apply(&mut state);
            if self.answer.as_ref().is_none_or(|(_, reply)| *reply == expected) {
                next.push(state);
            }
        };
        // Only objects with a single key get a TTL.
        match state[0].as_ref().and_then(|cell| cell.deadline_ms) {
            None => consider(state.clone()),
            Some((earliest, latest)) => {
                if latest >= self.floor_ms {
                    consider(state.clone());
                }
                if earliest < self.ceiling_ms {
                    consider(vec![None]);
                }
            }
        }
    }

    fn changes_nothing(&self) -> bool {
        let reply = self.answer.as_ref().map(|(_, reply)| reply);
        match self.action.command {
            Command::Take | Command::Swap(_) | Command::Exec(_) => reply == Some(&Reply::Nil),
            Command::Watch => true,
            Command::SetAbsent(_)
            | Command::SetManyAbsent(_)
            | Command::Delete(_)
            | Command::DeleteAll
            | Command::Expire(_)
            | Command::Persist => reply == Some(&Reply::Number(0)),
            _ => self.action.is_read(),
        }
    }

    fn does_the_same(&self, other: &Self) -> bool {
        self.action == other.action
    }
}

fn without_ttl(value: &Bytes) -> Option<Cell> {
    Some(Cell { value: value.clone(), deadline_ms: None })
}

fn text(cell: Option<&Cell>) -> Reply {
    cell.map_or(Reply::Nil, |cell| Reply::Text(cell.value.clone()))
}

impl Operation {
    fn deadline(&self, ms: i64) -> Option<(u64, u64)> {
        let after = |clock: u64| clock.saturating_add_signed(ms);
        Some((after(self.floor_ms), after(self.ceiling_ms)))
    }

    /// Applies the operation to a state in which no key is expired, and returns the reply.
    fn apply(&self, state: &mut State) -> Reply {
        let cell = &mut state[self.action.key];
        match &self.action.command {
            Command::Get => text(cell.as_ref()),
            Command::Set(new) => {
                *cell = without_ttl(new);
                Reply::Done
            }
            Command::SetFor(new, ms) => {
                *cell = Some(Cell { value: new.clone(), deadline_ms: self.deadline(*ms) });
                Reply::Done
            }
            Command::SetAbsent(new) => match cell {
                None => {
                    *cell = without_ttl(new);
                    Reply::Number(1)
                }
                Some(_) => Reply::Number(0),
            },
            Command::Swap(new) => {
                let old = text(cell.as_ref());
                if cell.is_some() {
                    *cell = without_ttl(new);
                }
                old
            }
            Command::Take => text(cell.take().as_ref()),
            Command::Append(tail) => {
                let cell = cell.get_or_insert(Cell { value: Bytes::new(), deadline_ms: None });
                cell.value = [&cell.value[..], tail].concat().into();
                Reply::Number(cell.value.len() as i64)
            }
            Command::Add(delta) => {
                let cell =
                    cell.get_or_insert(Cell { value: Bytes::from_static(b"0"), deadline_ms: None });
                let digits = std::str::from_utf8(&cell.value).ok();
                let Some(n) = digits.and_then(|d| d.parse::<i64>().ok()) else {
                    return Reply::Error;
                };
                cell.value = (n + delta).to_string().into();
                Reply::Number(n + delta)
            }
            Command::Expire(ms) => match cell {
                Some(cell) => {
                    cell.deadline_ms = self.deadline(*ms);
                    Reply::Number(1)
                }
                None => Reply::Number(0),
            },
            Command::Persist => {
                let deadline = cell.as_mut().and_then(|cell| cell.deadline_ms.take());
                Reply::Number(i64::from(deadline.is_some()))
            }
            many => apply_to_many(many, state),
        }
    }
}

fn values(state: &State) -> Vec<Option<Bytes>> {
    state.iter().map(|cell| cell.as_ref().map(|cell| cell.value.clone())).collect()
}

fn apply_to_many(command: &Command, state: &mut State) -> Reply {
    let set_all = |state: &mut State, pairs: &[(usize, Bytes)]| {
        pairs.iter().for_each(|(key, value)| state[*key] = without_ttl(value));
    };
    match command {
        Command::GetMany | Command::Watch => Reply::Texts(values(state)),
        Command::Exec(exec) if exec.watched.values != values(state) => Reply::Nil,
        Command::Exec(exec) => {
            set_all(state, &exec.pairs);
            Reply::Texts(values(state))
        }
        Command::Count => Reply::Number(state.iter().flatten().count() as i64),
        Command::SetMany(pairs) => {
            set_all(state, pairs);
            Reply::Done
        }
        Command::SetManyAbsent(pairs) => {
            let free = pairs.iter().all(|(key, _)| state[*key].is_none());
            if free {
                set_all(state, pairs);
            }
            Reply::Number(i64::from(free))
        }
        Command::Delete(keys) => {
            Reply::Number(keys.iter().filter(|key| state[**key].take().is_some()).count() as i64)
        }
        Command::DeleteAll => {
            let exists = state.iter().any(Option::is_some);
            state.fill(None);
            Reply::Number(i64::from(exists))
        }
        _ => Reply::Error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_value::workload::{Exec, Watched};
    use linearizability::{Verdict, check};

    fn operation(started: u64, ended: u64, command: Command, reply: Reply) -> Operation {
        let object = "o".to_owned();
        let action = Action { object, keys: 1, key: 0, command, hash: false, once: None };
        let answer = Some((ended, reply));
        Operation { client: 0, action, started, answer, floor_ms: started, ceiling_ms: ended }
    }

    fn of_family(at: u64, command: Command, reply: Reply) -> Operation {
        let mut operation = operation(at, at + 1, command, reply);
        operation.action.keys = 3;
        operation
    }

    fn verdict(history: &[Operation]) -> Verdict {
        check(history, initial_state(history), 10_000)
    }

    fn get(at: u64, value: Option<&str>) -> Operation {
        let reply = value.map_or(Reply::Nil, |value| Reply::Text(value.to_owned().into()));
        operation(at, at + 1, Command::Get, reply)
    }

    #[test]
    fn a_key_dies_once_and_in_time() {
        let set = operation(100, 110, Command::SetFor(Bytes::from_static(b"x"), 50), Reply::Done);
        let died = [set.clone(), get(140, Some("x")), get(155, Some("x")), get(158, None)];
        assert_eq!(verdict(&died), Verdict::Linearizable);
        assert_eq!(verdict(&[set.clone(), get(120, None)]), Verdict::Violation, "too early");
        assert_eq!(verdict(&[set.clone(), get(161, Some("x"))]), Verdict::Violation, "too late");
        let revived = [set.clone(), get(155, None), get(157, Some("x"))];
        assert_eq!(verdict(&revived), Verdict::Violation, "not again");
        let kept = operation(120, 121, Command::Persist, Reply::Number(1));
        assert_eq!(verdict(&[set, kept, get(900, Some("x"))]), Verdict::Linearizable);
    }

    #[test]
    fn keys_of_a_family_change_at_once() {
        let both = |text: &str| {
            let text = Bytes::from(text.to_owned());
            Command::SetMany(vec![(0, text.clone()), (2, text)])
        };
        let seen = |values: [Option<&str>; 3]| {
            Reply::Texts(values.iter().map(|value| value.map(|v| v.to_owned().into())).collect())
        };
        let all = |at, values| of_family(at, Command::GetMany, seen(values));
        let set = |at, text| of_family(at, both(text), Reply::Done);
        let whole = [set(0, "a"), set(2, "b"), all(4, [Some("b"), None, Some("b")])];
        assert_eq!(verdict(&whole), Verdict::Linearizable);
        let half = [set(0, "a"), set(2, "b"), all(4, [Some("b"), None, Some("a")])];
        assert_eq!(verdict(&half), Verdict::Violation);
        let count = |n| of_family(9, Command::Count, Reply::Number(n));
        let gone = |n| of_family(6, Command::Delete(vec![0, 1]), Reply::Number(n));
        assert_eq!(verdict(&[set(0, "a"), gone(1), count(1)]), Verdict::Linearizable);
        assert_eq!(verdict(&[set(0, "a"), gone(2)]), Verdict::Violation);
        assert_eq!(verdict(&[set(0, "a"), gone(1), count(2)]), Verdict::Violation);
    }

    #[test]
    fn a_transaction_acts_on_what_it_watched() {
        let text = |text: &str| Some(Bytes::from(text.to_owned()));
        let set = |at, value: &str| {
            let pairs = vec![(0, Bytes::from(value.to_owned()))];
            of_family(at, Command::SetMany(pairs), Reply::Done)
        };
        let exec = |at, saw: &str, reply| {
            let watched = Watched { values: vec![text(saw), None, None], versions: Vec::new() };
            let pairs = vec![(1, Bytes::from_static(b"new"))];
            of_family(at, Command::Exec(Box::new(Exec { watched, pairs })), reply)
        };
        let done = |value| Reply::Texts(vec![text(value), text("new"), None]);
        assert_eq!(verdict(&[set(0, "a"), exec(2, "a", done("a"))]), Verdict::Linearizable);
        assert_eq!(verdict(&[set(0, "a"), exec(2, "a", Reply::Nil)]), Verdict::Violation);
        let late = [set(0, "a"), set(2, "b"), exec(4, "a", Reply::Nil)];
        assert_eq!(verdict(&late), Verdict::Linearizable);
        let lost = [set(0, "a"), set(2, "b"), exec(4, "a", done("b"))];
        assert_eq!(verdict(&lost), Verdict::Violation);
    }
}
