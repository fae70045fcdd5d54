//! Client operations on objects. An object is one key, a set of keys written together, or a hash.

use bytes::Bytes;
use engine::GroupId;

use crate::Nanos;
use crate::rng::Rng;

/// How many keys a family has, and how many fields a hash.
pub(crate) const FAMILY: usize = 3;

/// What an object is for; each kind has deeds of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Register,
    Counter,
    List,
    /// Set if absent, replaced if present.
    Lock,
    /// Several keys of one slot.
    Family,
    /// One key with several fields, which are to the model what keys are.
    Hash,
    /// A key that dies by itself.
    Mortal,
}

pub(crate) const KINDS: [Kind; 7] =
    [Kind::Register, Kind::Counter, Kind::List, Kind::Lock, Kind::Family, Kind::Mortal, Kind::Hash];

/// A thing done to an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Deed {
    Get,
    Set(Bytes),
    /// Sets if the key is absent; answers 1 or 0.
    SetAbsent(Bytes),
    /// Sets if the key is present; answers the old value.
    Swap(Bytes),
    /// Removes the key; answers its value.
    Take,
    Append(Bytes),
    Add(i64),
    /// Sets with a life of so many milliseconds.
    SetFor(Bytes, i64),
    /// Gives the key a life of so many milliseconds; answers whether it is there.
    Expire(i64),
    /// Lets the key live for ever; answers whether it was to die.
    Persist,
    /// Answers all values.
    GetMany,
    /// Answers how many of the keys are there.
    Count,
    /// Sets these keys, at once.
    SetMany(Vec<(usize, Bytes)>),
    /// Sets these keys if none of them is there; answers 1 or 0.
    SetManyAbsent(Vec<(usize, Bytes)>),
    /// Removes these keys; answers how many there were.
    Delete(Vec<usize>),
    /// Removes a hash with all its fields; answers 1 or 0.
    DeleteAll,
    /// Answers all values, and what a transaction needs to know that they are still there.
    Watch,
    /// Sets keys if what was watched is still there; answers all values, or nothing if it is not.
    Exec(Box<Exec>),
}

/// A transaction: what it depends on, and what it does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exec {
    pub(crate) watched: Watched,
    pub(crate) pairs: Vec<(usize, Bytes)>,
}

/// What a client saw of an object that it watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Watched {
    pub(crate) values: Vec<Option<Bytes>>,
    /// What the state machine calls these values.
    pub(crate) versions: Vec<Bytes>,
}

/// What makes a write take effect once, however often it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    pub(crate) session: u64,
    pub(crate) write: u64,
}

/// A deed, the object and the key of it that it is done to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Action {
    pub(crate) object: String,
    pub(crate) keys: usize,
    pub(crate) key: usize,
    pub(crate) deed: Deed,
    /// The keys are fields of a hash.
    pub(crate) hash: bool,
    pub(crate) once: Option<Once>,
}

impl Action {
    pub(crate) fn is_read(&self) -> bool {
        matches!(self.deed, Deed::Get | Deed::GetMany | Deed::Count)
    }
}

/// What an object answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Said {
    Done,
    Number(i64),
    Text(Bytes),
    Texts(Vec<Option<Bytes>>),
    Nil,
    Wrong,
}

impl Kind {
    pub(crate) fn keys(self) -> usize {
        if matches!(self, Self::Family | Self::Hash) { FAMILY } else { 1 }
    }

    /// A deed of this kind with a value of its own.
    pub(crate) fn deed(self, value: Bytes, rng: &mut Rng) -> Deed {
        let roll = rng.below(10);
        match (self, roll) {
            (Self::Family, 0 | 1) => Deed::GetMany,
            (Self::Family, 2 | 3) => Deed::Watch,
            (Self::Family, 4) => Deed::Count,
            (Self::Family, 5) => Deed::Set(value),
            (Self::Family, 6..=7) => Deed::SetMany(some_with(&value, rng)),
            (Self::Family, 8) => Deed::SetManyAbsent(some_with(&value, rng)),
            (Self::Family, _) => Deed::Delete(some(rng)),
            (Self::Hash, 0..=2) => Deed::GetMany,
            (Self::Hash, 3) => Deed::Count,
            (Self::Hash, 4) => Deed::SetAbsent(value),
            (Self::Hash, 5..=6) => Deed::SetMany(some_with(&value, rng)),
            (Self::Hash, 7) => Deed::Add(1),
            (Self::Hash, 8) => Deed::Delete(some(rng)),
            (Self::Hash, _) => Deed::DeleteAll,
            (_, 0..=2) => Deed::Get,
            (Self::Register, 3..=7) => Deed::Set(value),
            (Self::Counter, 3..=8) => Deed::Add(1),
            (Self::List, 3..=8) => Deed::Append([&value[..], b","].concat().into()),
            (Self::Lock, 3..=5) => Deed::SetAbsent(value),
            (Self::Lock, 6..=7) => Deed::Swap(value),
            (Self::Mortal, 3..=4) => Deed::SetFor(value, rng.between(1, 400) as i64),
            (Self::Mortal, 5) => Deed::Expire(rng.between(1, 200) as i64),
            (Self::Mortal, 6) if rng.one_in(2) => Deed::Persist,
            (Self::Mortal, 6) => Deed::SetAbsent(value),
            (Self::Mortal, 7..=8) => Deed::Get,
            _ => Deed::Take,
        }
    }
}

/// Some keys of a family, at least one, each once.
fn some(rng: &mut Rng) -> Vec<usize> {
    let which = 1 + rng.below((1 << FAMILY) - 1);
    (0..FAMILY).filter(|key| which >> key & 1 == 1).collect()
}

pub(crate) fn some_with(value: &Bytes, rng: &mut Rng) -> Vec<(usize, Bytes)> {
    some(rng).into_iter().map(|key| (key, value.clone())).collect()
}

/// A client under way.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    /// The request that is waited for; zero if none.
    pub(crate) ticket: u64,
    pub(crate) current: Option<Current>,
    pub(crate) group: GroupId,
    pub(crate) tries: u32,
    /// Where the leader of each group was last.
    pub(crate) hints: Vec<usize>,
    /// It asks this node first whatever it reads, as one that does not know the leader would.
    pub(crate) home: Option<usize>,
    /// An action whose fate is unknown, to be done once more as a new one.
    pub(crate) again: Option<(Action, GroupId)>,
    /// What it watches since its last answer, and where.
    pub(crate) watched: Option<(Action, GroupId, Watched)>,
    /// The number of its session, if its writes are to take effect once.
    pub(crate) session: Option<u64>,
    /// How many writes it has made in it.
    pub(crate) writes: u64,
}

/// What a client is about.
#[derive(Clone, Debug)]
pub(crate) struct Current {
    pub(crate) action: Action,
    pub(crate) started: Nanos,
    /// The group's clock had come so far before, for certain.
    pub(crate) floor_ms: u64,
    /// The stamp of the request that is under way, once it has one.
    pub(crate) stamp_ms: u64,
    /// It was sent before, and nobody knows what came of that.
    pub(crate) in_doubt: bool,
}
