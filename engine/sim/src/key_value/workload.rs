//! Client operations on objects. An object is one key, a set of keys written together, or a hash.

use bytes::Bytes;
use engine::GroupId;

use crate::Nanos;
use crate::faults::Kind;
use crate::rng::Rng;

/// The number of keys in a multi-key object, and of fields in a hash.
pub(crate) const KEYS_MAX: usize = 3;

/// A command on an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Get,
    Set(Bytes),
    /// Sets the key if it is absent. Returns 1 if it was set, otherwise 0.
    SetAbsent(Bytes),
    /// Sets the key if it is present. Returns the old value.
    Swap(Bytes),
    /// Deletes the key, and returns its value.
    Take,
    Append(Bytes),
    Add(i64),
    /// Sets the key with a TTL in milliseconds.
    SetFor(Bytes, i64),
    /// Sets a TTL in milliseconds. Returns whether the key exists.
    Expire(i64),
    /// Removes the TTL. Returns whether the key had one.
    Persist,
    /// Returns all values.
    GetMany,
    /// Returns the number of keys that exist.
    Count,
    /// Sets these keys atomically.
    SetMany(Vec<(usize, Bytes)>),
    /// Sets these keys if none of them exists. Returns 1 if they were set, otherwise 0.
    SetManyAbsent(Vec<(usize, Bytes)>),
    /// Deletes these keys, and returns the number deleted.
    Delete(Vec<usize>),
    /// Deletes a whole hash. Returns whether it existed.
    DeleteAll,
    /// Returns all values and their versions, for a later `Exec`.
    Watch,
    /// Sets keys and returns all values, or returns nil if a watched key has changed.
    Exec(Box<Exec>),
}

/// The condition and the writes of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exec {
    pub(crate) watched: Watched,
    pub(crate) pairs: Vec<(usize, Bytes)>,
}

/// The state of an object when a client watched it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Watched {
    pub(crate) values: Vec<Option<Bytes>>,
    /// The state machine's version of each key.
    pub(crate) versions: Vec<Bytes>,
}

/// The session and sequence number that make a retried write take effect once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    pub(crate) session: u64,
    pub(crate) write: u64,
}

/// A command, with the object and the key that it applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Action {
    pub(crate) object: String,
    pub(crate) keys: usize,
    pub(crate) key: usize,
    pub(crate) command: Command,
    /// The keys are fields of a hash.
    pub(crate) hash: bool,
    pub(crate) once: Option<Once>,
}

impl Action {
    pub(crate) fn is_read(&self) -> bool {
        matches!(self.command, Command::Get | Command::GetMany | Command::Count)
    }
}

/// A decoded reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Done,
    Number(i64),
    Text(Bytes),
    Texts(Vec<Option<Bytes>>),
    Nil,
    Error,
}

impl Kind {
    pub(crate) fn keys(self) -> usize {
        if matches!(self, Self::MultiKey | Self::Hash) { KEYS_MAX } else { 1 }
    }

    /// Draws a command for this kind of object. `value` is unique to the operation.
    pub(crate) fn command(self, value: Bytes, rng: &mut Rng) -> Command {
        let roll = rng.below(10);
        match (self, roll) {
            (Self::MultiKey, 0 | 1) => Command::GetMany,
            (Self::MultiKey, 2 | 3) => Command::Watch,
            (Self::MultiKey, 4) => Command::Count,
            (Self::MultiKey, 5) => Command::Set(value),
            (Self::MultiKey, 6..=7) => Command::SetMany(draw_pairs(&value, rng)),
            (Self::MultiKey, 8) => Command::SetManyAbsent(draw_pairs(&value, rng)),
            (Self::MultiKey, _) => Command::Delete(draw_keys(rng)),
            (Self::Hash, 0..=2) => Command::GetMany,
            (Self::Hash, 3) => Command::Count,
            (Self::Hash, 4) => Command::SetAbsent(value),
            (Self::Hash, 5..=6) => Command::SetMany(draw_pairs(&value, rng)),
            (Self::Hash, 7) => Command::Add(1),
            (Self::Hash, 8) => Command::Delete(draw_keys(rng)),
            (Self::Hash, _) => Command::DeleteAll,
            (_, 0..=2) => Command::Get,
            (Self::Register, 3..=7) => Command::Set(value),
            (Self::Counter, 3..=8) => Command::Add(1),
            (Self::List, 3..=8) => Command::Append([&value[..], b","].concat().into()),
            (Self::Lock, 3..=5) => Command::SetAbsent(value),
            (Self::Lock, 6..=7) => Command::Swap(value),
            (Self::Expiring, 3..=4) => Command::SetFor(value, rng.between(1, 400) as i64),
            (Self::Expiring, 5) => Command::Expire(rng.between(1, 200) as i64),
            (Self::Expiring, 6) if rng.one_in(2) => Command::Persist,
            (Self::Expiring, 6) => Command::SetAbsent(value),
            (Self::Expiring, 7..=8) => Command::Get,
            _ => Command::Take,
        }
    }
}

/// Draws a non-empty subset of an object's keys.
fn draw_keys(rng: &mut Rng) -> Vec<usize> {
    let which = 1 + rng.below((1 << KEYS_MAX) - 1);
    (0..KEYS_MAX).filter(|key| which >> key & 1 == 1).collect()
}

pub(crate) fn draw_pairs(value: &Bytes, rng: &mut Rng) -> Vec<(usize, Bytes)> {
    draw_keys(rng).into_iter().map(|key| (key, value.clone())).collect()
}

/// The state of a sequential client.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    /// The ticket of the request in flight, or 0.
    pub(crate) ticket: u64,
    pub(crate) current: Option<Current>,
    pub(crate) group: GroupId,
    pub(crate) tries: u32,
    /// The last known leader of each group, by group number.
    pub(crate) hints: Vec<usize>,
    /// The node that gets the first attempt of every read, whether or not it leads.
    pub(crate) home: Option<usize>,
    /// A write with an unknown outcome, to be repeated as a new operation.
    pub(crate) again: Option<(Action, GroupId)>,
    /// The `Watch` that has just completed, with its group and result.
    pub(crate) watched: Option<(Action, GroupId, Watched)>,
    /// Its session ID, if its writes must take effect once.
    pub(crate) session: Option<u64>,
    /// The latest sequence number in that session.
    pub(crate) writes: u64,
}

/// A client's operation in progress.
#[derive(Clone, Debug)]
pub(crate) struct Current {
    pub(crate) action: Action,
    pub(crate) started: Nanos,
    /// A lower bound of the group clock when it started.
    pub(crate) floor_ms: u64,
    /// The timestamp of the latest attempt that reached a node.
    pub(crate) stamp_ms: u64,
    /// An earlier attempt had an unknown outcome.
    pub(crate) in_doubt: bool,
}
