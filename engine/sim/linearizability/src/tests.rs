use super::*;

const SEARCH_LIMIT: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Command {
    Get(Option<u32>),
    Set(u32),
    Add(Option<u32>),
    SetAbsent(bool),
    /// Sets a value that may expire at any later time.
    SetExpiring(u32),
}

#[derive(Clone, Debug)]
struct Step {
    started: u64,
    ended: Option<u64>,
    command: Command,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Register {
    value: Option<u32>,
    may_expire: bool,
}

impl Register {
    fn of(value: Option<u32>) -> Self {
        Self { value, may_expire: false }
    }
}

impl Operation for Step {
    type State = Register;

    fn started(&self) -> u64 {
        self.started
    }

    fn ended(&self) -> Option<u64> {
        self.ended
    }

    fn outcomes(&self, state: &Register, next: &mut Vec<Register>) {
        let known = self.ended.is_some();
        match &self.command {
            Command::Get(None) if state.may_expire => next.push(Register::of(None)),
            Command::Get(reply) if !known || *reply == state.value => next.push(state.clone()),
            Command::Set(new) => next.push(Register::of(Some(*new))),
            Command::SetExpiring(new) => {
                next.push(Register { value: Some(*new), may_expire: true })
            }
            Command::Add(reply) => {
                let sum = state.value.unwrap_or(0) + 1;
                if !known || *reply == Some(sum) {
                    next.push(Register::of(Some(sum)));
                }
            }
            Command::SetAbsent(done) if !known || *done == state.value.is_none() => {
                next.push(Register::of(state.value.or(Some(77))));
            }
            Command::Get(_) | Command::SetAbsent(_) => {}
        }
    }

    fn changes_nothing(&self) -> bool {
        matches!(self.command, Command::Get(_) | Command::SetAbsent(false))
    }

    fn does_the_same(&self, other: &Self) -> bool {
        self.command == other.command
    }
}

fn step(started: u64, ended: u64, command: Command) -> Step {
    Step { started, ended: Some(ended), command }
}

fn unknown(started: u64, command: Command) -> Step {
    Step { started, ended: None, command }
}

fn set(started: u64, ended: u64, value: u32) -> Step {
    step(started, ended, Command::Set(value))
}

fn get(started: u64, ended: u64, value: u32) -> Step {
    step(started, ended, Command::Get(Some(value)))
}

fn add(at: u64, sum: u32) -> Step {
    step(at, at + 1, Command::Add(Some(sum)))
}

fn verdict_of(history: &[Step]) -> Verdict {
    check(history, Register::of(None), SEARCH_LIMIT)
}

#[test]
fn orders_that_exist_are_found() {
    assert_eq!(verdict_of(&[set(0, 10, 1), set(1, 9, 2), get(11, 12, 1)]), Verdict::Linearizable);
    let late = [set(0, 1, 1), unknown(2, Command::Set(2)), get(3, 4, 1), get(90, 91, 2)];
    assert_eq!(verdict_of(&late), Verdict::Linearizable);
    let counted = [add(0, 1), unknown(3, Command::Add(None)), add(5, 3)];
    assert_eq!(verdict_of(&counted), Verdict::Linearizable);
    let never = [unknown(0, Command::Set(1)), step(1, 2, Command::Get(None))];
    assert_eq!(verdict_of(&never), Verdict::Linearizable);
}

#[test]
fn a_write_that_changes_nothing_at_first_may_be_needed_later() {
    let again = [set(0, 1, 1), set(2, 9, 1), set(3, 8, 2), get(10, 11, 1)];
    assert_eq!(verdict_of(&again), Verdict::Linearizable);
}

#[test]
fn planted_violations_are_found() {
    assert_eq!(verdict_of(&[set(0, 1, 1), set(2, 3, 2), get(4, 5, 1)]), Verdict::Violation);
    let flips = [set(0, 1, 1), unknown(2, Command::Set(2)), get(3, 4, 2), get(5, 6, 1)];
    assert_eq!(verdict_of(&flips), Verdict::Violation);
    assert_eq!(verdict_of(&[add(0, 1), add(2, 3)]), Verdict::Violation);
    assert_eq!(
        verdict_of(&[add(0, 1), unknown(1, Command::Add(None)), add(3, 4)]),
        Verdict::Violation
    );
    assert_eq!(verdict_of(&[set(0, 1, 1), step(2, 3, Command::Get(None))]), Verdict::Violation);
    assert_eq!(verdict_of(&[get(0, 1, 5), set(2, 3, 5)]), Verdict::Violation);
    let both = |at| step(at, at + 1, Command::SetAbsent(true));
    assert_eq!(verdict_of(&[both(0), both(2)]), Verdict::Violation);
}

#[test]
fn one_operation_may_have_several_outcomes() {
    let expiring = step(0, 1, Command::SetExpiring(1));
    let gone = |at| step(at, at + 1, Command::Get(None));
    assert_eq!(verdict_of(&[expiring.clone(), get(2, 3, 1), gone(4)]), Verdict::Linearizable);
    assert_eq!(verdict_of(&[expiring, gone(2), get(4, 5, 1)]), Verdict::Violation);
}

#[test]
fn too_much_to_look_at_is_said() {
    let mut history: Vec<_> = (0..40).map(|n| unknown(n, Command::Set(n as u32))).collect();
    history.push(get(100, 101, 99));
    assert_eq!(check(&history, Register::of(None), 1000), Verdict::Undecided);
}

#[test]
fn a_history_may_begin_in_one_of_several_states() {
    let firsts = [Register::of(Some(3)), Register::of(Some(4))];
    let (verdict, states) =
        check_from(&[get(0, 1, 4), set(2, 3, 5), get(4, 5, 5)], &firsts, SEARCH_LIMIT);
    assert_eq!(verdict, Verdict::Linearizable);
    assert!(states.contains(&Register::of(Some(5))), "{states:?}");
    let (verdict, _) = check_from(&[get(0, 1, 5)], &firsts, SEARCH_LIMIT);
    assert_eq!(verdict, Verdict::Violation);
}
