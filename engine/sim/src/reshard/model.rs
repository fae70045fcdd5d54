//! The commands of the workload and their sequential specification.
//!
//! An *object* is two keys with one hash tag. Clients know only bounds on the partition clock, so a
//! deadline is a range, and a key or field may expire anywhere in it.

use std::collections::BTreeMap;

use flaredb::resp::reply::Reply;

use super::connection::{Words, words};

/// The keys of an object.
pub(super) const KEYS: usize = 2;
pub(super) const NO_SUCH_KEY: &[u8] = b"ERR no such key";

/// The earliest and latest value of the partition clock, in milliseconds.
pub(super) type Bounds = (u64, u64);

/// A value with an optional deadline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Expiring<T> {
    value: T,
    deadline: Option<Bounds>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Value {
    Text(String),
    Hash(BTreeMap<char, Expiring<String>>),
}

/// The contents of a key.
pub(super) type Key = Option<Expiring<Value>>;

/// What a command does to its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Get,
    GetAll,
    Exists,
    /// With an optional TTL in milliseconds.
    Set(String, Option<u64>),
    Append(String),
    Increment(i64),
    Delete,
    Expire(u64),
    Persist,
    /// Renames the key to the other one.
    Rename,
    /// Replaces the other key with a copy.
    Copy,
    /// Sets each named field to the value.
    SetFields(Vec<char>, String),
    DeleteField(char),
    ExpireField(char, u64),
    PersistField(char),
}

/// A command on one key of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Command {
    pub(super) key: usize,
    pub(super) verb: Verb,
}

pub(super) fn key_name(object: usize, key: usize) -> String {
    format!("key{{{object}}}{key}")
}

/// Finds the key names in arbitrary bytes, except in the RESP replies that sessions cache.
pub(super) fn key_names(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"key{")).filter_map(|at| {
        let digits = bytes[at + 4..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (name, rest) = bytes[at..].split_at_checked(digits + 6)?;
        (digits > 0 && name[digits + 4] == b'}' && !rest.starts_with(b"\r\n")).then_some(name)
    })
}

pub(super) fn ok() -> Reply {
    Reply::Status(b"OK".to_vec())
}

fn flag(is_set: bool) -> Reply {
    Reply::Integer(is_set.into())
}

fn bulk(text: &impl ToString) -> Reply {
    Reply::Bulk(text.to_string().into_bytes())
}

fn persistent<T>(value: T) -> Expiring<T> {
    Expiring { value, deadline: None }
}

fn after(clock: Bounds, ms: u64) -> Bounds {
    (clock.0.saturating_add(ms), clock.1.saturating_add(ms))
}

impl Command {
    pub(super) fn is_read(&self) -> bool {
        matches!(self.verb, Verb::Get | Verb::GetAll | Verb::Exists)
    }

    pub(super) fn touches(&self, key: usize) -> bool {
        key == self.key || matches!(self.verb, Verb::Rename | Verb::Copy)
    }

    pub(super) fn words(&self, object: usize) -> Words {
        let (key, other) = (key_name(object, self.key), key_name(object, 1 - self.key));
        words(&match &self.verb {
            Verb::Get => format!("GET {key}"),
            Verb::GetAll => format!("HGETALL {key}"),
            Verb::Exists => format!("EXISTS {key}"),
            Verb::Set(value, None) => format!("SET {key} {value}"),
            Verb::Set(value, Some(ms)) => format!("SET {key} {value} PX {ms}"),
            Verb::Append(tail) => format!("APPEND {key} {tail}"),
            Verb::Increment(by) => format!("INCRBY {key} {by}"),
            Verb::Delete => format!("DEL {key}"),
            Verb::Expire(ms) => format!("PEXPIRE {key} {ms}"),
            Verb::Persist => format!("PERSIST {key}"),
            Verb::Rename => format!("RENAME {key} {other}"),
            Verb::Copy => format!("COPY {key} {other} REPLACE"),
            Verb::SetFields(fields, value) => fields
                .iter()
                .fold(format!("HSET {key}"), |command, field| format!("{command} {field} {value}")),
            Verb::DeleteField(field) => format!("HDEL {key} {field}"),
            Verb::ExpireField(field, ms) => format!("HPEXPIRE {key} {ms} FIELDS 1 {field}"),
            Verb::PersistField(field) => format!("HPERSIST {key} FIELDS 1 {field}"),
        })
    }

    /// Sorts the parts of a reply whose order is unspecified.
    pub(super) fn normalize(&self, reply: &mut Reply) {
        if let (Verb::GetAll, Reply::Array(items)) = (&self.verb, reply) {
            let mut pairs = Vec::from_iter(items.chunks(2));
            pairs.sort_by_key(|pair| pair[0].as_bytes());
            *items = pairs.concat();
        }
    }

    /// Runs the command on keys in which nothing is expired, and returns the reply.
    pub(super) fn apply(&self, keys: &mut [Key; KEYS], clock: Bounds) -> Reply {
        let key = &mut keys[self.key];
        match &self.verb {
            Verb::Exists => flag(key.is_some()),
            Verb::Delete => flag(key.take().is_some()),
            Verb::Set(value, ms) => {
                let deadline = ms.map(|ms| after(clock, ms));
                *key = Some(Expiring { value: Value::Text(value.clone()), deadline });
                ok()
            }
            Verb::Expire(ms) => {
                key.iter_mut().for_each(|key| key.deadline = Some(after(clock, *ms)));
                flag(key.is_some())
            }
            Verb::Persist => flag(key.as_mut().and_then(|key| key.deadline.take()).is_some()),
            Verb::Rename if key.is_none() => Reply::Error(NO_SUCH_KEY.to_vec()),
            Verb::Rename => {
                keys[1 - self.key] = key.take();
                ok()
            }
            Verb::Copy if key.is_none() => flag(false),
            Verb::Copy => {
                keys[1 - self.key] = key.clone();
                flag(true)
            }
            Verb::Get if key.is_none() => Reply::Nil,
            Verb::Get | Verb::Append(_) | Verb::Increment(_) => self.apply_to_text(key),
            _ => {
                let reply = self.apply_to_hash(key, clock);
                drop_empty_hash(key);
                reply
            }
        }
    }

    fn apply_to_text(&self, key: &mut Key) -> Reply {
        let Value::Text(text) =
            &mut key.get_or_insert(persistent(Value::Text(String::new()))).value
        else {
            unreachable!("{self:?} was sent to a hash");
        };
        match &self.verb {
            Verb::Append(tail) => {
                *text += tail;
                Reply::Integer(text.len() as i64)
            }
            Verb::Increment(by) => {
                let sum = text.parse().unwrap_or(0) + by;
                *text = sum.to_string();
                Reply::Integer(sum)
            }
            _ => bulk(text),
        }
    }

    fn apply_to_hash(&self, key: &mut Key, clock: Bounds) -> Reply {
        let Value::Hash(hash) = &mut key.get_or_insert(persistent(Value::Hash([].into()))).value
        else {
            unreachable!("{self:?} was sent to a string");
        };
        let code = |code: Option<i64>| Reply::Array(vec![Reply::Integer(code.unwrap_or(-2))]);
        match &self.verb {
            Verb::SetFields(fields, value) => {
                let before = hash.len();
                hash.extend(fields.iter().map(|field| (*field, persistent(value.clone()))));
                Reply::Integer((hash.len() - before) as i64)
            }
            Verb::DeleteField(field) => flag(hash.remove(field).is_some()),
            Verb::ExpireField(field, ms) => code(hash.get_mut(field).map(|field| {
                field.deadline = Some(after(clock, *ms));
                1
            })),
            Verb::PersistField(field) => {
                code(hash.get_mut(field).map(|field| field.deadline.take().map_or(-1, |_| 1)))
            }
            _ => Reply::Array(hash.iter().flat_map(|(n, f)| [bulk(n), bulk(&f.value)]).collect()),
        }
    }
}

fn drop_empty_hash(key: &mut Key) {
    key.take_if(|key| matches!(&key.value, Value::Hash(hash) if hash.is_empty()));
}

/// Whether something with this deadline may be alive, and whether it may have expired.
fn possible_liveness(deadline: Option<Bounds>, clock: Bounds) -> (bool, bool) {
    deadline.map_or((true, false), |(earliest, latest)| (latest >= clock.0, earliest < clock.1))
}

/// The contents that `key` may have after expiry at a clock within these bounds.
pub(super) fn after_expiry(key: &Key, clock: Bounds) -> Vec<Key> {
    let Some(Expiring { value, deadline }) = key else { return vec![None] };
    let (may_live, may_expire) = possible_liveness(*deadline, clock);
    let mut all = Vec::from_iter(may_live.then(|| key.clone()));
    if let Value::Hash(hash) = value {
        for (name, field) in hash {
            let (may_live, may_expire) = possible_liveness(field.deadline, clock);
            let mut without = if may_expire { all.clone() } else { Vec::new() };
            for key in &mut without {
                if let Some(Expiring { value: Value::Hash(hash), .. }) = key {
                    hash.remove(name);
                }
                drop_empty_hash(key);
            }
            all.retain(|_| may_live);
            all.extend(without);
        }
    }
    all.extend(may_expire.then_some(None));
    all
}

/// Whether the key or one of its fields has a deadline.
pub(super) fn may_expire(key: &Key) -> bool {
    key.as_ref().is_some_and(|key| match &key.value {
        Value::Hash(hash) if hash.values().any(|field| field.deadline.is_some()) => true,
        _ => key.deadline.is_some(),
    })
}

/// Whether two keys are equal apart from their deadlines.
pub(super) fn same_value(one: &Key, other: &Key) -> bool {
    match (one.as_ref().map(|key| &key.value), other.as_ref().map(|key| &key.value)) {
        (Some(Value::Hash(one)), Some(Value::Hash(other))) => {
            let other = other.iter().map(|(name, field)| (name, &field.value));
            one.iter().map(|(name, field)| (name, &field.value)).eq(other)
        }
        (one, other) => one == other,
    }
}
