//! The sequential specification used by the linearizability check.
//!
//! Keys expire by the group clock, which clients cannot observe. The model knows a lower bound (the
//! operation's timestamp and those applied before it started) and an upper bound (the latest
//! timestamp when it ended). A key may expire anywhere between them, but never reappears.

use bytes::Bytes;

use crate::Nanos;
use crate::workload::{Action, Deed, Said};

/// The contents of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Cell {
    value: Bytes,
    /// The lower and upper bound of its expiry time on the group clock, if it has a TTL.
    dies_ms: Option<(u64, u64)>,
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
    pub(crate) answer: Option<(Nanos, Said)>,
    /// A lower bound of the group clock when it took effect.
    pub(crate) floor_ms: u64,
    /// The corresponding upper bound.
    pub(crate) ceiling_ms: u64,
}

/// Returns the initial state of an object, in which all keys are absent.
pub(crate) fn untouched(history: &[Operation]) -> State {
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
            let would_say = self.apply(&mut state);
            if self.answer.as_ref().is_none_or(|(_, said)| *said == would_say) {
                next.push(state);
            }
        };
        // Only objects with a single key get a TTL.
        match state[0].as_ref().and_then(|cell| cell.dies_ms) {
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
        let said = self.answer.as_ref().map(|(_, said)| said);
        match self.action.deed {
            Deed::Take | Deed::Swap(_) | Deed::Exec(_) => said == Some(&Said::Nil),
            Deed::Watch => true,
            Deed::SetAbsent(_)
            | Deed::SetManyAbsent(_)
            | Deed::Delete(_)
            | Deed::DeleteAll
            | Deed::Expire(_)
            | Deed::Persist => said == Some(&Said::Number(0)),
            _ => self.action.is_read(),
        }
    }

    fn does_the_same(&self, other: &Self) -> bool {
        self.action == other.action
    }
}

fn forever(value: &Bytes) -> Option<Cell> {
    Some(Cell { value: value.clone(), dies_ms: None })
}

fn text(cell: Option<&Cell>) -> Said {
    cell.map_or(Said::Nil, |cell| Said::Text(cell.value.clone()))
}

impl Operation {
    fn deadline(&self, ms: i64) -> Option<(u64, u64)> {
        let after = |clock: u64| clock.saturating_add_signed(ms);
        Some((after(self.floor_ms), after(self.ceiling_ms)))
    }

    /// Applies the operation to a state in which no key is expired, and returns the reply.
    fn apply(&self, state: &mut State) -> Said {
        let cell = &mut state[self.action.key];
        match &self.action.deed {
            Deed::Get => text(cell.as_ref()),
            Deed::Set(new) => {
                *cell = forever(new);
                Said::Done
            }
            Deed::SetFor(new, ms) => {
                *cell = Some(Cell { value: new.clone(), dies_ms: self.deadline(*ms) });
                Said::Done
            }
            Deed::SetAbsent(new) => match cell {
                None => {
                    *cell = forever(new);
                    Said::Number(1)
                }
                Some(_) => Said::Number(0),
            },
            Deed::Swap(new) => {
                let old = text(cell.as_ref());
                if cell.is_some() {
                    *cell = forever(new);
                }
                old
            }
            Deed::Take => text(cell.take().as_ref()),
            Deed::Append(tail) => {
                let cell = cell.get_or_insert(Cell { value: Bytes::new(), dies_ms: None });
                cell.value = [&cell.value[..], tail].concat().into();
                Said::Number(cell.value.len() as i64)
            }
            Deed::Add(delta) => {
                let cell =
                    cell.get_or_insert(Cell { value: Bytes::from_static(b"0"), dies_ms: None });
                let digits = std::str::from_utf8(&cell.value).ok();
                let Some(n) = digits.and_then(|d| d.parse::<i64>().ok()) else {
                    return Said::Wrong;
                };
                cell.value = (n + delta).to_string().into();
                Said::Number(n + delta)
            }
            Deed::Expire(ms) => match cell {
                Some(cell) => {
                    cell.dies_ms = self.deadline(*ms);
                    Said::Number(1)
                }
                None => Said::Number(0),
            },
            Deed::Persist => {
                let mortal = cell.as_mut().and_then(|cell| cell.dies_ms.take());
                Said::Number(i64::from(mortal.is_some()))
            }
            many => apply_to_many(many, state),
        }
    }
}

fn values(state: &State) -> Vec<Option<Bytes>> {
    state.iter().map(|cell| cell.as_ref().map(|cell| cell.value.clone())).collect()
}

fn apply_to_many(deed: &Deed, state: &mut State) -> Said {
    let set_all = |state: &mut State, pairs: &[(usize, Bytes)]| {
        pairs.iter().for_each(|(key, value)| state[*key] = forever(value));
    };
    match deed {
        Deed::GetMany | Deed::Watch => Said::Texts(values(state)),
        Deed::Exec(exec) if exec.watched.values != values(state) => Said::Nil,
        Deed::Exec(exec) => {
            set_all(state, &exec.pairs);
            Said::Texts(values(state))
        }
        Deed::Count => Said::Number(state.iter().flatten().count() as i64),
        Deed::SetMany(pairs) => {
            set_all(state, pairs);
            Said::Done
        }
        Deed::SetManyAbsent(pairs) => {
            let free = pairs.iter().all(|(key, _)| state[*key].is_none());
            if free {
                set_all(state, pairs);
            }
            Said::Number(i64::from(free))
        }
        Deed::Delete(keys) => {
            Said::Number(keys.iter().filter(|key| state[**key].take().is_some()).count() as i64)
        }
        Deed::DeleteAll => {
            let there = state.iter().any(Option::is_some);
            state.fill(None);
            Said::Number(i64::from(there))
        }
        _ => Said::Wrong,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{Exec, Watched};
    use linearizability::{Verdict, check};

    fn operation(started: u64, ended: u64, deed: Deed, said: Said) -> Operation {
        let object = "o".to_owned();
        let action = Action { object, keys: 1, key: 0, deed, hash: false, once: None };
        let answer = Some((ended, said));
        Operation { client: 0, action, started, answer, floor_ms: started, ceiling_ms: ended }
    }

    fn of_family(at: u64, deed: Deed, said: Said) -> Operation {
        let mut operation = operation(at, at + 1, deed, said);
        operation.action.keys = 3;
        operation
    }

    fn judge(history: &[Operation]) -> Verdict {
        check(history, untouched(history), 10_000)
    }

    fn get(at: u64, value: Option<&str>) -> Operation {
        let said = value.map_or(Said::Nil, |value| Said::Text(value.to_owned().into()));
        operation(at, at + 1, Deed::Get, said)
    }

    #[test]
    fn a_key_dies_once_and_in_time() {
        let set = operation(100, 110, Deed::SetFor(Bytes::from_static(b"x"), 50), Said::Done);
        let died = [set.clone(), get(140, Some("x")), get(155, Some("x")), get(158, None)];
        assert_eq!(judge(&died), Verdict::Linearizable);
        assert_eq!(judge(&[set.clone(), get(120, None)]), Verdict::Violation, "too early");
        assert_eq!(judge(&[set.clone(), get(161, Some("x"))]), Verdict::Violation, "too late");
        let revived = [set.clone(), get(155, None), get(157, Some("x"))];
        assert_eq!(judge(&revived), Verdict::Violation, "not again");
        let kept = operation(120, 121, Deed::Persist, Said::Number(1));
        assert_eq!(judge(&[set, kept, get(900, Some("x"))]), Verdict::Linearizable);
    }

    #[test]
    fn keys_of_a_family_change_at_once() {
        let both = |text: &str| {
            let text = Bytes::from(text.to_owned());
            Deed::SetMany(vec![(0, text.clone()), (2, text)])
        };
        let seen = |values: [Option<&str>; 3]| {
            Said::Texts(values.iter().map(|value| value.map(|v| v.to_owned().into())).collect())
        };
        let all = |at, values| of_family(at, Deed::GetMany, seen(values));
        let set = |at, text| of_family(at, both(text), Said::Done);
        let whole = [set(0, "a"), set(2, "b"), all(4, [Some("b"), None, Some("b")])];
        assert_eq!(judge(&whole), Verdict::Linearizable);
        let half = [set(0, "a"), set(2, "b"), all(4, [Some("b"), None, Some("a")])];
        assert_eq!(judge(&half), Verdict::Violation);
        let count = |n| of_family(9, Deed::Count, Said::Number(n));
        let gone = |n| of_family(6, Deed::Delete(vec![0, 1]), Said::Number(n));
        assert_eq!(judge(&[set(0, "a"), gone(1), count(1)]), Verdict::Linearizable);
        assert_eq!(judge(&[set(0, "a"), gone(2)]), Verdict::Violation);
        assert_eq!(judge(&[set(0, "a"), gone(1), count(2)]), Verdict::Violation);
    }

    #[test]
    fn a_transaction_acts_on_what_it_watched() {
        let text = |text: &str| Some(Bytes::from(text.to_owned()));
        let set = |at, value: &str| {
            let pairs = vec![(0, Bytes::from(value.to_owned()))];
            of_family(at, Deed::SetMany(pairs), Said::Done)
        };
        let exec = |at, saw: &str, said| {
            let watched = Watched { values: vec![text(saw), None, None], versions: Vec::new() };
            let pairs = vec![(1, Bytes::from_static(b"new"))];
            of_family(at, Deed::Exec(Box::new(Exec { watched, pairs })), said)
        };
        let done = |value| Said::Texts(vec![text(value), text("new"), None]);
        assert_eq!(judge(&[set(0, "a"), exec(2, "a", done("a"))]), Verdict::Linearizable);
        assert_eq!(judge(&[set(0, "a"), exec(2, "a", Said::Nil)]), Verdict::Violation);
        let late = [set(0, "a"), set(2, "b"), exec(4, "a", Said::Nil)];
        assert_eq!(judge(&late), Verdict::Linearizable);
        let lost = [set(0, "a"), set(2, "b"), exec(4, "a", done("b"))];
        assert_eq!(judge(&lost), Verdict::Violation);
    }
}
