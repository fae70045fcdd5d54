//! The objects of the workload and their histories.

use std::collections::BTreeSet;
use std::fmt;

use flaredb::resp::reply::Reply;
use flaredb::slots::slot_of;

use super::Count;
use super::clients::CLIENTS;
use super::command::{Command, Key, Request};
use crate::Nanos;
use crate::reshard::history::display;
use crate::reshard::model::key_name;
use crate::rng::Rng;

/// What the keys of an object are used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Append-only lists.
    Lists,
    /// Accounts whose balances sum to zero.
    Bank,
    /// Strings and hashes with few distinct values, which are often absent.
    Cells,
    /// New keys that all clients try to create at once.
    Race,
    /// One client moves a value back and forth between two keys, while another reads both slowly.
    Token,
    /// Each client watches a key of its own while it expires. All write the last key.
    Expiring,
    /// Keys that one MSET creates, and that KEYS and DBSIZE must then see.
    Markers,
}

pub(super) const KINDS: [Kind; 9] = {
    use Kind::{Bank, Cells, Expiring, Lists, Markers, Race, Token};
    [Lists, Lists, Bank, Cells, Cells, Race, Token, Expiring, Markers]
};

impl Kind {
    fn keys(self) -> usize {
        match self {
            Self::Token => 2,
            Self::Cells | Self::Race | Self::Markers => 3,
            Self::Lists | Self::Bank => 4,
            Self::Expiring => CLIENTS + 1,
        }
    }

    /// An object is replaced after this many requests, which keeps its history short.
    fn requests_max(self) -> u64 {
        match self {
            Self::Markers => 1,
            Self::Race => 4,
            Self::Cells => 40,
            Self::Lists | Self::Token => 80,
            Self::Bank | Self::Expiring => 200,
        }
    }

    pub(super) fn count(self) -> Count {
        match self {
            Self::Lists => Count::Lists,
            Self::Bank => Count::Bank,
            Self::Cells => Count::Cells,
            Self::Race => Count::Race,
            Self::Token => Count::Token,
            Self::Expiring => Count::Expiring,
            Self::Markers => Count::Markers,
        }
    }
}

/// What a client learned about a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The time of the reply, and one reply per command. None if a watched key had changed.
    Done(Nanos, Vec<Reply>),
    /// It had no effect.
    Refused,
    Unknown,
}

/// A request in a history.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    /// `None` for a read from a cut.
    pub(super) client: Option<usize>,
    pub(super) request: Request,
    pub(super) started: Nanos,
    pub(super) outcome: Outcome,
    /// The operations with the same number take effect in the order of the history.
    pub(super) pipeline: Option<u64>,
}

impl Operation {
    pub(super) fn ended(&self) -> Option<Nanos> {
        match self.outcome {
            Outcome::Done(ended, _) => Some(ended),
            Outcome::Refused | Outcome::Unknown => None,
        }
    }

    /// The commands that are known to have run, with their replies.
    pub(super) fn results(&self) -> impl Iterator<Item = (&Command, &Reply)> {
        let replies = match &self.outcome {
            Outcome::Done(_, replies) => &replies[..],
            Outcome::Refused | Outcome::Unknown => &[],
        };
        self.request.commands.iter().zip(replies)
    }

    /// The values that its GET and MGET commands returned.
    pub(super) fn values(&self) -> impl Iterator<Item = (Key, &Reply)> {
        self.results().flat_map(|(command, reply)| values(command, reply))
    }
}

/// The values in the reply to a GET or MGET.
pub(super) fn values<'a>(command: &Command, reply: &'a Reply) -> Vec<(Key, &'a Reply)> {
    match (command, reply) {
        (Command::GetMany(keys), Reply::Array(values)) if keys.len() == values.len() => {
            keys.iter().copied().zip(values).collect()
        }
        // A malformed reply to MGET fails the caller's check of the value.
        (Command::GetMany(keys), _) => vec![(keys[0], reply)],
        (Command::Get(key), _) => vec![(*key, reply)],
        _ => Vec::new(),
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ended = self.ended().map_or("?".to_owned(), |ended| (ended / 1000).to_string());
        let client = self.client.map_or("cut".to_owned(), |client| format!("client {client}"));
        write!(f, "{}..{ended} us {client}: {:?}", self.started / 1000, self.request.commands)?;
        if self.request.watch.is_some() {
            write!(f, " after WATCH")?;
        }
        match &self.outcome {
            Outcome::Done(_, replies) => {
                write!(f, " -> {}", display(&Reply::Array(replies.clone())))
            }
            other => write!(f, " -> {other:?}"),
        }
    }
}

/// Keys that requests use together. Most are in different slots.
#[derive(Clone, Debug)]
pub(super) struct Object {
    kind: Kind,
    names: Vec<String>,
    slots: Vec<u16>,
    /// The requests generated for it.
    requests: u64,
    history: Vec<Operation>,
}

impl Object {
    pub(super) fn kind(&self) -> Kind {
        self.kind
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    pub(super) fn slots(&self) -> &[u16] {
        &self.slots
    }

    pub(super) fn history(&self) -> &[Operation] {
        &self.history
    }

    pub(super) fn keys(&self) -> Vec<Key> {
        (0..self.names.len()).collect()
    }

    /// The slot of a request, or `None` if it has several.
    pub(super) fn slot_of(&self, request: &Request) -> Option<u16> {
        let slots = BTreeSet::from_iter(request.keys().into_iter().map(|key| self.slots[key]));
        slots.first().copied().filter(|_| slots.len() == 1)
    }

    /// A request that reads the whole object.
    pub(super) fn read(&self) -> Request {
        let strings = Command::GetMany(self.keys());
        if !matches!(self.kind, Kind::Cells | Kind::Token) {
            return strings.into();
        }
        let hashes = self.keys().into_iter().map(Command::GetFields);
        Request::multi([strings].into_iter().chain(hashes).collect())
    }

    /// Returns the operation's place in the history.
    pub(super) fn record(&mut self, operation: Operation) -> usize {
        self.history.push(operation);
        self.history.len() - 1
    }

    pub(super) fn without_cuts(&self) -> Self {
        let mut object = self.clone();
        object.history.retain(|operation| operation.client.is_some());
        object
    }
}

#[derive(Default)]
pub(super) struct Objects {
    all: Vec<Object>,
    /// The objects that clients currently use.
    active: Vec<usize>,
    last_tag: usize,
    /// Every other object has all its keys in one slot.
    pub(super) shares_slots: bool,
}

impl Objects {
    pub(super) fn all(&self) -> &[Object] {
        &self.all
    }

    pub(super) fn get_mut(&mut self, object: usize) -> &mut Object {
        &mut self.all[object]
    }

    pub(super) fn active(&self) -> impl Iterator<Item = &Object> {
        self.active.iter().map(|object| &self.all[*object])
    }

    /// Puts a new object at this place among the active ones.
    pub(super) fn activate(&mut self, place: usize, kind: Kind, rng: &mut Rng) {
        let object = self.all.len();
        let names = Vec::from_iter((0..kind.keys()).map(|key| {
            let is_shared = self.shares_slots && object.is_multiple_of(2);
            self.last_tag += usize::from(key == 0 || !is_shared && !rng.one_in(8));
            format!("{}:{object}", key_name(self.last_tag, key))
        }));
        let slots = names.iter().map(|name| slot_of(name.as_bytes())).collect();
        self.all.push(Object { kind, names, slots, requests: 0, history: Vec::new() });
        self.active.resize(self.active.len().max(place + 1), object);
        self.active[place] = object;
    }

    /// Returns the active object at `place`, for one more request.
    pub(super) fn next_use(&mut self, place: usize, rng: &mut Rng) -> usize {
        let Object { kind, requests, .. } = self.all[self.active[place]];
        if requests >= kind.requests_max() {
            self.activate(place, kind, rng);
        }
        self.all[self.active[place]].requests += 1;
        self.active[place]
    }
}
