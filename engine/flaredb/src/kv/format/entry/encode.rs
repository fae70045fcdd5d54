//! Encodes log entries.

use std::iter::once;

use bytes::Bytes;

use super::{
    ADD, ADD_FLOAT, ADVANCE, APPEND, CLEAR, COPY, DELETE, DELETE_IF, EXPIRE, ExpireIf, FORGET,
    FieldAnswer, GET_EXPIRE, HASH_ADD, HASH_ADD_FLOAT, HASH_EXPIRE, HASH_REMOVE, HASH_SET,
    HASH_SET_FOR, HashSet, Life, ONCE, PERSIST, Presence, RENAME, SET, SET_MANY, SET_RANGE, TAKE,
    TRANSACTION, Write,
};
use crate::kv::format::codec::Operand::{Byte, Fixed, Prefixed, Raw, Varint};
use crate::kv::format::codec::{Operand, bytes_size, encode, listing, put_bytes, start};

/// Returns the tag of an expiry and its time, if it has one.
#[inline]
fn life_operands(life: Life) -> [Operand<'static>; 2] {
    match life {
        Life::Forever => [Byte(0), Raw(&[])],
        Life::Keep => [Byte(1), Raw(&[])],
        Life::In(ms) => [Byte(2), Fixed(ms)],
        Life::At(ms) => [Byte(3), Fixed(ms)],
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
    listing(SET_MANY, stamp, &[Byte(only_if_none.into())], pairs)
}

/// Encodes a [`Write::HashSet`] from alternating field names and values.
pub fn hash_set<'k>(
    stamp: u64,
    key: &'k [u8],
    pairs: impl Iterator<Item = &'k [u8]> + Clone,
    how: HashSet,
) -> Bytes {
    listing(HASH_SET, stamp, &[Byte(how as u8)], once(key).chain(pairs))
}

/// Encodes a [`Write::HashSetFor`] from alternating field names and values.
pub(crate) fn hash_set_for<'k>(
    stamp: u64,
    key: &'k [u8],
    pairs: impl Iterator<Item = &'k [u8]> + Clone,
    life: Life,
    present: Option<bool>,
) -> Bytes {
    let (condition, [tag, time]) = (present.map_or(0, |it| 1 + u8::from(it)), life_operands(life));
    listing(HASH_SET_FOR, stamp, &[Byte(condition), tag, time], once(key).chain(pairs))
}

/// Encodes a [`Write::HashExpire`].
pub(crate) fn hash_expire<'k>(
    stamp: u64,
    key: &'k [u8],
    fields: impl Iterator<Item = &'k [u8]> + Clone,
    life: Life,
    when: ExpireIf,
    answer: FieldAnswer,
) -> Bytes {
    let [tag, time] = life_operands(life);
    let head = [Byte(answer as u8), Byte(when.0), tag, time];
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
        match *self {
            Self::AdvanceClock => encode(ADVANCE, stamp, &[]),
            Self::Clear => encode(CLEAR, stamp, &[]),
            Self::Set { key, value, life, presence, answer } => {
                let (condition, expected) = match presence {
                    Presence::Any => (0, Raw(&[])),
                    Presence::Absent => (1, Raw(&[])),
                    Presence::Present => (2, Raw(&[])),
                    Presence::Equal(expected) => (3, Prefixed(expected)),
                };
                let (flags, [tag, time]) =
                    (Byte(condition << 4 | answer as u8), life_operands(life));
                encode(SET, stamp, &[flags, tag, time, Prefixed(key), expected, Raw(value)])
            }
            Self::Delete(keys) => delete(stamp, keys.iter()),
            Self::SetMany { pairs, only_if_none } => set_many(stamp, pairs.iter(), only_if_none),
            Self::DeleteIf { key, value, equal } => {
                encode(DELETE_IF, stamp, &[Byte(equal.into()), Prefixed(key), Raw(value)])
            }
            Self::Take(key) => encode(TAKE, stamp, &[Raw(key)]),
            Self::Persist(key) => encode(PERSIST, stamp, &[Raw(key)]),
            Self::Add { key, delta } => encode(ADD, stamp, &[Fixed(delta), Raw(key)]),
            Self::AddFloat { key, delta } => encode(ADD_FLOAT, stamp, &[Prefixed(key), Raw(delta)]),
            Self::Append { key, tail, bytes_max } => {
                encode(APPEND, stamp, &[Varint(bytes_max), Prefixed(key), Raw(tail)])
            }
            Self::SetRange { key, offset, part, bytes_max } => {
                let operands = [Varint(bytes_max), Varint(offset), Prefixed(key), Raw(part)];
                encode(SET_RANGE, stamp, &operands)
            }
            Self::Expire { key, life, when } => {
                let [tag, time] = life_operands(life);
                encode(EXPIRE, stamp, &[Byte(when.0), tag, time, Raw(key)])
            }
            Self::GetExpire { key, life } => {
                let [tag, time] = life_operands(life);
                encode(GET_EXPIRE, stamp, &[tag, time, Raw(key)])
            }
            Self::Rename { key, to, only_if_absent } => {
                encode(RENAME, stamp, &[Byte(only_if_absent.into()), Prefixed(key), Raw(to)])
            }
            Self::Copy { key, to, replace } => {
                encode(COPY, stamp, &[Byte(replace.into()), Prefixed(key), Raw(to)])
            }
            Self::HashAddFloat { key, field, delta } => {
                encode(HASH_ADD_FLOAT, stamp, &[Prefixed(key), Prefixed(field), Raw(delta)])
            }
            Self::HashAdd { key, field, delta } => {
                encode(HASH_ADD, stamp, &[Fixed(delta), Prefixed(key), Raw(field)])
            }
            Self::HashSet { key, pairs, how } => hash_set(stamp, key, pairs.iter(), how),
            Self::HashSetFor { key, pairs, life, present } => {
                hash_set_for(stamp, key, pairs.iter(), life, present)
            }
            Self::HashExpire { key, fields, life, when, answer } => {
                hash_expire(stamp, key, fields.iter(), life, when, answer)
            }
            Self::HashRemove { key, fields } => hash_remove(stamp, key, fields.iter()),
            Self::Once { session, write, first, entry } => {
                encode(ONCE, stamp, &[Varint(session), Varint(write), Varint(first), Raw(entry)])
            }
            Self::Forget(session) => encode(FORGET, stamp, &[Varint(session)]),
            Self::Transaction { watched, steps } => {
                transaction(stamp, watched.iter(), steps.iter())
            }
        }
    }
}
