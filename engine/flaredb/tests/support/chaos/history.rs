//! The operations of clients, and the sequential model of a key that they are checked against.

use std::fmt;

use test_support::resp::Reply;

/// When a SET takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Always,
    Absent,
    Present,
}

/// A command on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Get,
    Set { value: String, when: Condition, get: bool },
    Delete,
    Append(String),
    Increment,
}

impl Action {
    /// An unconditional SET.
    pub(crate) fn set(value: &str) -> Self {
        Self::Set { value: value.to_owned(), when: Condition::Always, get: false }
    }

    /// Returns the words of the command.
    pub(crate) fn words<'a>(&'a self, key: &'a str) -> Vec<&'a str> {
        match self {
            Self::Get => vec!["GET", key],
            Self::Delete => vec!["DEL", key],
            Self::Append(token) => vec!["APPEND", key, token],
            Self::Increment => vec!["INCR", key],
            Self::Set { value, when, get } => {
                let mut words = vec!["SET", key, value];
                match when {
                    Condition::Always => {}
                    Condition::Absent => words.push("NX"),
                    Condition::Present => words.push("XX"),
                }
                if *get {
                    words.push("GET");
                }
                words
            }
        }
    }

    /// Returns the model's next state and its reply.
    pub(crate) fn apply(&self, state: &Option<String>) -> (Option<String>, Reply) {
        let text = |value: &Option<String>| value.clone().map_or(Reply::Nil, Reply::Text);
        match self {
            Self::Get => (state.clone(), text(state)),
            Self::Delete => (None, Reply::Integer(i64::from(state.is_some()))),
            Self::Append(token) => {
                let value = state.clone().unwrap_or_default() + token;
                let length = value.len() as i64;
                (Some(value), Reply::Integer(length))
            }
            Self::Increment => match state.as_deref().unwrap_or("0").parse::<i64>() {
                Ok(number) => (Some((number + 1).to_string()), Reply::Integer(number + 1)),
                Err(_) => (state.clone(), Reply::Error("not an integer".to_owned())),
            },
            Self::Set { value, when, get } => {
                let does = match when {
                    Condition::Always => true,
                    Condition::Absent => state.is_none(),
                    Condition::Present => state.is_some(),
                };
                let after = if does { Some(value.clone()) } else { state.clone() };
                let reply = match (get, does) {
                    (true, _) => text(state),
                    (false, true) => Reply::Text("OK".to_owned()),
                    (false, false) => Reply::Nil,
                };
                (after, reply)
            }
        }
    }
}

/// How an operation ended, as far as its client knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Completion {
    /// It took effect before `ended`, with this reply.
    Known { ended: u64, reply: Reply },
    /// It takes effect at any time after its start, or never.
    Unknown(String),
}

/// One operation of one client; times are nanoseconds since the start of the test.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) client: usize,
    pub(crate) started: u64,
    pub(crate) action: Action,
    pub(crate) completion: Completion,
}

impl Operation {
    /// Returns an operation that has no reply yet.
    pub(crate) fn new(client: usize, started: u64, action: Action) -> Self {
        Self { client, started, action, completion: Completion::Unknown(String::new()) }
    }

    /// Returns the time of the reply, or `u64::MAX` if the outcome is unknown.
    pub(crate) fn ended(&self) -> u64 {
        match self.completion {
            Completion::Known { ended, .. } => ended,
            Completion::Unknown(_) => u64::MAX,
        }
    }

    pub(crate) fn is_known(&self) -> bool {
        matches!(self.completion, Completion::Known { .. })
    }
}

impl linearizability::Operation for Operation {
    type State = Option<String>;

    fn started(&self) -> u64 {
        self.started
    }

    fn ended(&self) -> Option<u64> {
        self.is_known().then(|| self.ended())
    }

    fn outcomes(&self, state: &Self::State, next: &mut Vec<Self::State>) {
        let (after, would_reply) = self.action.apply(state);
        match &self.completion {
            Completion::Known { reply, .. } if *reply != would_reply => {}
            Completion::Known { .. } | Completion::Unknown(_) => next.push(after),
        }
    }

    fn changes_nothing(&self) -> bool {
        let Completion::Known { reply, .. } = &self.completion else { return false };
        match &self.action {
            Action::Get => true,
            Action::Delete => *reply == Reply::Integer(0),
            Action::Set { get: false, .. } => *reply == Reply::Nil,
            _ => false,
        }
    }

    fn does_the_same(&self, other: &Self) -> bool {
        self.action == other.action
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |nanos: u64| format!("{:11.6}", nanos as f64 / 1e9);
        let ended = if self.is_known() { seconds(self.ended()) } else { "          ?".to_owned() };
        let words = self.action.words("_").join(" ");
        write!(f, "{} ..{ended}  client {}: {words}", seconds(self.started), self.client)?;
        match &self.completion {
            Completion::Known { reply: Reply::Text(text), .. } => write!(f, " -> {text:?}"),
            Completion::Known { reply, .. } => write!(f, " -> {reply:?}"),
            Completion::Unknown(why) => write!(f, " -> ? ({why})"),
        }
    }
}
