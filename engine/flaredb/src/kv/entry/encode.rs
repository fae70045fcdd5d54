//! Encodes log entries.

use std::iter::once;

use bytes::Bytes;

use super::{
    ADD, ADD_FLOAT, ADVANCE, APPEND, CLEAR, COPY, DELETE, DELETE_IF, EXPIRE, ExpireIf, FORGET,
    FieldAnswer, GET_EXPIRE, HASH_ADD, HASH_ADD_FLOAT, HASH_EXPIRE, HASH_REMOVE, HASH_SET,
    HASH_SET_FOR, HashSet, Life, ONCE, PERSIST, Presence, RENAME, SET, SET_MANY, SET_RANGE, TAKE,
    TRANSACTION, Write,
};
use crate::kv::codec::{bytes_size, listing, put_bytes, put_varint, start};

fn put_life(out: &mut Vec<u8>, life: Life) {
    let (tag, at) = match life {
        Life::Forever => (0, None),
        Life::Keep => (1, None),
        Life::In(ms) => (2, Some(ms)),
        Life::At(ms) => (3, Some(ms)),
    };
    out.push(tag);
    if let Some(ms) = at {
        out.extend_from_slice(&ms.to_le_bytes());
    }
}

/// Encodes a [`Write::Delete`].
pub fn delete<'k>(stamp: u64, keys: impl Iterator<Item = &'k [u8]> + Clone) -> Bytes {
    listing(DELETE, stamp, &[], keys)
}

/// Encodes a [`Write::SetMany`] from alternating keys and values.
pub fn set_many<'k>(
    stamp: u64,
    pairs: impl Iterator<Item = &'k [u8]> + Clone,
    only_if_none: bool,
) -> Bytes {
    listing(SET_MANY, stamp, &[only_if_none.into()], pairs)
}

/// Encodes a [`Write::HashSet`] from alternating field names and values.
pub fn hash_set<'k>(
    stamp: u64,
    key: &'k [u8],
    pairs: impl Iterator<Item = &'k [u8]> + Clone,
    how: HashSet,
) -> Bytes {
    listing(HASH_SET, stamp, &[how as u8], once(key).chain(pairs))
}

/// Encodes a [`Write::HashSetFor`] from alternating field names and values.
pub fn hash_set_for<'k>(
    stamp: u64,
    key: &'k [u8],
    pairs: impl Iterator<Item = &'k [u8]> + Clone,
    life: Life,
    present: Option<bool>,
) -> Bytes {
    let mut head = vec![present.map_or(0, |present| 1 + u8::from(present))];
    put_life(&mut head, life);
    listing(HASH_SET_FOR, stamp, &head, once(key).chain(pairs))
}

/// Encodes a [`Write::HashExpire`].
pub fn hash_expire<'k>(
    stamp: u64,
    key: &'k [u8],
    fields: impl Iterator<Item = &'k [u8]> + Clone,
    life: Life,
    when: ExpireIf,
    answer: FieldAnswer,
) -> Bytes {
    let mut head = vec![answer as u8, when.0];
    put_life(&mut head, life);
    listing(HASH_EXPIRE, stamp, &head, once(key).chain(fields))
}

/// Encodes a [`Write::HashRemove`].
pub fn hash_remove<'k>(
    stamp: u64,
    key: &'k [u8],
    fields: impl Iterator<Item = &'k [u8]> + Clone,
) -> Bytes {
    listing(HASH_REMOVE, stamp, &[], once(key).chain(fields))
}

/// Encodes a [`Write::Transaction`]. `watched` alternates keys and their versions.
pub fn transaction<'k>(
    stamp: u64,
    watched: impl Iterator<Item = &'k [u8]>,
    steps: impl Iterator<Item = &'k [u8]>,
) -> Bytes {
    let mut versions = Vec::new();
    watched.for_each(|bytes| put_bytes(&mut versions, bytes));
    let mut out = start(TRANSACTION, stamp, bytes_size(&versions));
    put_bytes(&mut out, &versions);
    steps.for_each(|step| put_bytes(&mut out, step));
    out.into()
}

impl Write<'_> {
    /// Encodes this write as a log entry. `stamp` is the leader's clock in Unix milliseconds.
    #[must_use]
    pub fn encode(&self, stamp: u64) -> Bytes {
        let mut out;
        match *self {
            Self::AdvanceClock => out = start(ADVANCE, stamp, 0),
            Self::Clear => out = start(CLEAR, stamp, 0),
            Self::Set { key, value, life, presence, answer } => {
                let timed = if matches!(life, Life::In(_) | Life::At(_)) { 9 } else { 1 };
                let (tag, expected) = match presence {
                    Presence::Any => (0, None),
                    Presence::Absent => (1, None),
                    Presence::Present => (2, None),
                    Presence::Equal(expected) => (3, Some(expected)),
                };
                let sizes = bytes_size(key) + expected.map_or(0, bytes_size);
                out = start(SET, stamp, 1 + timed + sizes + value.len());
                out.push(tag << 4 | answer as u8);
                put_life(&mut out, life);
                put_bytes(&mut out, key);
                expected.iter().for_each(|expected| put_bytes(&mut out, expected));
                out.extend_from_slice(value);
            }
            Self::Delete(keys) => {
                return delete(stamp, keys.iter().collect::<Vec<_>>().into_iter());
            }
            Self::SetMany { pairs, only_if_none } => {
                return set_many(stamp, pairs.iter().collect::<Vec<_>>().into_iter(), only_if_none);
            }
            Self::DeleteIf { key, value, equal } => {
                out = start(DELETE_IF, stamp, 1 + bytes_size(key) + value.len());
                out.push(u8::from(equal));
                put_bytes(&mut out, key);
                out.extend_from_slice(value);
            }
            Self::Take(key) | Self::Persist(key) => {
                let operation = if matches!(self, Self::Take(_)) { TAKE } else { PERSIST };
                out = start(operation, stamp, key.len());
                out.extend_from_slice(key);
            }
            Self::Add { key, delta } => {
                out = start(ADD, stamp, 8 + key.len());
                out.extend_from_slice(&delta.to_le_bytes());
                out.extend_from_slice(key);
            }
            Self::AddFloat { key, delta } => {
                out = start(ADD_FLOAT, stamp, bytes_size(key) + delta.len());
                put_bytes(&mut out, key);
                out.extend_from_slice(delta);
            }
            Self::Append { key, tail, bytes_max } => {
                out = start(APPEND, stamp, 10 + bytes_size(key) + tail.len());
                put_varint(&mut out, bytes_max);
                put_bytes(&mut out, key);
                out.extend_from_slice(tail);
            }
            Self::SetRange { key, offset, part, bytes_max } => {
                out = start(SET_RANGE, stamp, 20 + bytes_size(key) + part.len());
                put_varint(&mut out, bytes_max);
                put_varint(&mut out, offset);
                put_bytes(&mut out, key);
                out.extend_from_slice(part);
            }
            Self::Expire { key, life, when } => {
                out = start(EXPIRE, stamp, 10 + key.len());
                out.push(when.0);
                put_life(&mut out, life);
                out.extend_from_slice(key);
            }
            Self::GetExpire { key, life } => {
                out = start(GET_EXPIRE, stamp, 9 + key.len());
                put_life(&mut out, life);
                out.extend_from_slice(key);
            }
            Self::Rename { key, to, only_if_absent } => {
                out = start(RENAME, stamp, 1 + bytes_size(key) + to.len());
                out.push(u8::from(only_if_absent));
                put_bytes(&mut out, key);
                out.extend_from_slice(to);
            }
            Self::Copy { key, to, replace } => {
                out = start(COPY, stamp, 1 + bytes_size(key) + to.len());
                out.push(u8::from(replace));
                put_bytes(&mut out, key);
                out.extend_from_slice(to);
            }
            Self::HashAddFloat { key, field, delta } => {
                let sizes = bytes_size(key) + bytes_size(field);
                out = start(HASH_ADD_FLOAT, stamp, sizes + delta.len());
                put_bytes(&mut out, key);
                put_bytes(&mut out, field);
                out.extend_from_slice(delta);
            }
            Self::HashAdd { key, field, delta } => {
                out = start(HASH_ADD, stamp, 8 + bytes_size(key) + field.len());
                out.extend_from_slice(&delta.to_le_bytes());
                put_bytes(&mut out, key);
                out.extend_from_slice(field);
            }
            Self::HashSet { key, pairs, how } => {
                return hash_set(stamp, key, pairs.iter().collect::<Vec<_>>().into_iter(), how);
            }
            Self::HashSetFor { key, pairs, life, present } => {
                let pairs = pairs.iter().collect::<Vec<_>>();
                return hash_set_for(stamp, key, pairs.into_iter(), life, present);
            }
            Self::HashExpire { key, fields, life, when, answer } => {
                let fields = fields.iter().collect::<Vec<_>>();
                return hash_expire(stamp, key, fields.into_iter(), life, when, answer);
            }
            Self::HashRemove { key, fields } => {
                return hash_remove(stamp, key, fields.iter().collect::<Vec<_>>().into_iter());
            }
            Self::Once { session, write, first, entry } => {
                out = start(ONCE, stamp, 30 + entry.len());
                for number in [session, write, first] {
                    put_varint(&mut out, number);
                }
                out.extend_from_slice(entry);
            }
            Self::Forget(session) => {
                out = start(FORGET, stamp, 10);
                put_varint(&mut out, session);
            }
            Self::Transaction { watched, steps } => {
                return transaction(stamp, watched.iter(), steps.iter());
            }
        }
        out.into()
    }
}
