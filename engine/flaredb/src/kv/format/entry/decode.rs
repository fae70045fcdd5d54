//! Decodes log entries.

use super::{
    ADD, ADD_FLOAT, ADVANCE, APPEND, CHECKED_ONCE, CHECKED_TRANSACTION, CLEAR, COPY, DELETE,
    DELETE_IF, EXPIRE, ExpireIf, FORGET, FieldAnswer, GET_EXPIRE, HASH_ADD, HASH_ADD_FLOAT,
    HASH_EXPIRE, HASH_REMOVE, HASH_SET, HASH_SET_FOR, HashSet, LARGE_COPY, Life,
    METERED_TRANSACTION, METERED_V2, METERED_V3, ONCE, PERSIST, Presence, RENAME, SET, SET_MANY,
    SET_RANGE, SetAnswer, Step, TAKE, TRANSACTION, Write, is_metered,
};
use crate::kv::format::codec::{Reader, header};
use crate::kv::format::ordered::plain_operation;

#[inline(always)]
fn life(reader: &mut Reader<'_>) -> Option<Life> {
    Some(match reader.u8()? {
        0 => Life::Forever,
        1 => Life::Keep,
        2 => Life::In(reader.i64()?),
        3 => Life::At(reader.i64()?),
        _ => return None,
    })
}

/// Returns the key of a SET, given the operands after its flags.
#[inline(always)]
fn key_of_set(mut reader: Reader<'_>) -> Option<&[u8]> {
    life(&mut reader)?;
    reader.bytes()
}

impl<'a> Step<'a> {
    /// Returns the key of a valid *blind* SET: one without a condition, whose reply is `OK`.
    /// Routing and planning need to know no more of it, so they skip [`Write::decode`].
    #[inline(always)]
    pub(in crate::kv) fn key_of_blind_set(self) -> Option<&'a [u8]> {
        let Self::Write(entry) = self else { return None };
        let (SET, _, [0, operands @ ..]) = header(entry)? else { return None };
        key_of_set(Reader(operands))
    }
}

impl<'a> Write<'a> {
    /// Returns the entry inside a [`Write::Once`], or else `bytes`. It validates nothing.
    #[inline]
    pub(in crate::kv) fn peek_inner(bytes: &'a [u8]) -> &'a [u8] {
        let Some((ONCE | CHECKED_ONCE, _, operands)) = header(bytes) else { return bytes };
        // The last byte of a varint has no top bit. Three usually end within 16 bytes.
        let front = operands.first_chunk().map_or(u128::MAX, |it| u128::from_le_bytes(*it));
        let ends = !front & u128::from_le_bytes([0x80; 16]);
        let third = (0..2).fold(ends, |ends, _| ends & ends.wrapping_sub(1));
        if third != 0 {
            return &operands[third.trailing_zeros() as usize / 8 + 1..];
        }
        let mut rest = operands.iter();
        rest.by_ref().filter(|byte| **byte < 0x80).nth(2);
        rest.as_slice()
    }

    /// Returns the key of a [`Write::Set`] or a [`Write::Add`], without decoding the rest.
    #[inline(always)]
    pub(in crate::kv) fn peek_key(bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (operation, _, operands) = header(bytes)?;
        let mut reader = Reader(operands);
        match operation {
            SET => reader.u8().and_then(|_flags| key_of_set(reader)),
            ADD => reader.i64().map(|_delta| reader.rest()),
            _ => None,
        }
    }

    /// Decodes a log entry into its timestamp and write. Returns `None` if the entry is malformed
    /// or has an unsupported version.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<(u64, Self)> {
        let (operation, stamp, operands) = header(bytes)?;
        let mut reader = Reader(operands);
        let write = Self::decode_operation(operation, &mut reader)?;
        reader.is_empty().then_some((stamp, write))
    }

    fn decode_operation(operation: u8, reader: &mut Reader<'a>) -> Option<Self> {
        Some(match operation {
            ADVANCE => Self::AdvanceClock,
            CLEAR => Self::Clear,
            SET => {
                let flags = reader.u8()?;
                let (tag, answer) = (flags >> 4, set_answer(flags & 0xf)?);
                let life = life(reader)?;
                let key = reader.bytes()?;
                let presence = match tag {
                    0 => Presence::Any,
                    1 => Presence::Absent,
                    2 => Presence::Present,
                    3 => Presence::Equal(reader.bytes()?),
                    _ => return None,
                };
                Self::Set { key, value: reader.rest(), life, presence, answer }
            }
            DELETE => Self::Delete(reader.list()?),
            DELETE_IF => {
                let equal = flag(reader)?;
                Self::DeleteIf { equal, key: reader.bytes()?, value: reader.rest() }
            }
            TAKE => Self::Take(reader.rest()),
            PERSIST => Self::Persist(reader.rest()),
            ADD => Self::Add { delta: reader.i64()?, key: reader.rest() },
            ADD_FLOAT => Self::AddFloat { key: reader.bytes()?, delta: reader.rest() },
            APPEND => {
                let bytes_max = reader.varint()?;
                Self::Append { bytes_max, key: reader.bytes()?, tail: reader.rest() }
            }
            SET_RANGE => {
                let (bytes_max, offset) = (reader.varint()?, reader.varint()?);
                Self::SetRange { bytes_max, offset, key: reader.bytes()?, part: reader.rest() }
            }
            SET_MANY => {
                let only_if_none = flag(reader)?;
                let pairs = reader.list()?;
                (pairs.len() % 2 == 0).then_some(Self::SetMany { pairs, only_if_none })?
            }
            EXPIRE => {
                let when = ExpireIf(reader.u8()?);
                Self::Expire { when, life: life(reader)?, key: reader.rest() }
            }
            GET_EXPIRE => Self::GetExpire { life: life(reader)?, key: reader.rest() },
            RENAME => {
                let only_if_absent = flag(reader)?;
                Self::Rename { only_if_absent, key: reader.bytes()?, to: reader.rest() }
            }
            HASH_SET => {
                let how = match reader.u8()? {
                    0 => HashSet::Count,
                    1 => HashSet::Status,
                    2 => HashSet::Absent,
                    _ => return None,
                };
                let (key, pairs) = (reader.bytes()?, reader.list()?);
                let is_valid = !pairs.is_empty() && pairs.len() % 2 == 0;
                is_valid.then_some(Self::HashSet { key, pairs, how })?
            }
            HASH_SET_FOR => {
                let present = match reader.u8()? {
                    0 => None,
                    1 => Some(false),
                    2 => Some(true),
                    _ => return None,
                };
                let life = life(reader)?;
                let (key, pairs) = (reader.bytes()?, reader.list()?);
                let is_valid = !pairs.is_empty() && pairs.len() % 2 == 0;
                is_valid.then_some(Self::HashSetFor { key, pairs, life, present })?
            }
            HASH_EXPIRE => {
                let answer = if flag(reader)? { FieldAnswer::Value } else { FieldAnswer::Fate };
                let (when, life) = (ExpireIf(reader.u8()?), life(reader)?);
                let (key, fields) = (reader.bytes()?, reader.list()?);
                Self::HashExpire { key, fields, life, when, answer }
            }
            HASH_REMOVE => Self::HashRemove { key: reader.bytes()?, fields: reader.list()? },
            HASH_ADD => {
                let delta = reader.i64()?;
                Self::HashAdd { delta, key: reader.bytes()?, field: reader.rest() }
            }
            HASH_ADD_FLOAT => {
                let (key, field) = (reader.bytes()?, reader.bytes()?);
                Self::HashAddFloat { key, field, delta: reader.rest() }
            }
            COPY | LARGE_COPY => {
                let replace = flag(reader)?;
                Self::Copy { replace, key: reader.bytes()?, to: reader.rest() }
            }
            ONCE | CHECKED_ONCE => {
                let (session, write) = (reader.varint()?, reader.varint()?);
                Self::Once { session, write, first: reader.varint()?, entry: reader.rest() }
            }
            FORGET => Self::Forget(reader.varint()?),
            TRANSACTION | CHECKED_TRANSACTION | METERED_TRANSACTION | METERED_V2 | METERED_V3 => {
                if is_metered(operation) {
                    u32::try_from(reader.varint()?).ok()?;
                }
                let watched = Reader(reader.bytes()?).list()?;
                let steps = reader.list()?;
                let is_valid = watched.len() % 2 == 0;
                is_valid.then_some(Self::Transaction { watched, steps })?
            }
            _ => return Self::decode_operation(plain_operation(operation)?, reader),
        })
    }
}

fn flag(reader: &mut Reader<'_>) -> Option<bool> {
    match reader.u8()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

fn set_answer(tag: u8) -> Option<SetAnswer> {
    Some(match tag {
        0 => SetAnswer::Status,
        1 => SetAnswer::Old,
        2 => SetAnswer::Flag,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded_key(entry: &[u8]) -> Option<&[u8]> {
        match Write::decode(entry)?.1 {
            Write::Set { key, presence: Presence::Any, answer: SetAnswer::Status, .. } => Some(key),
            _ => None,
        }
    }

    #[test]
    fn a_blind_set_is_recognised_exactly_if_it_decodes_as_one() {
        let (life, presence, answer) = (Life::In(1), Presence::Any, SetAnswer::Status);
        let valid = Write::Set { key: b"key", value: b"v", life, presence, answer }.encode(1);
        assert_eq!(Step::Write(&valid).key_of_blind_set(), Some(&b"key"[..]));
        assert_eq!(Step::Read(&valid).key_of_blind_set(), None);
        for place in 0..valid.len() {
            for byte in 0..=u8::MAX {
                let mut changed = valid.to_vec();
                changed[place] = byte;
                for entry in [&changed[..], &changed[..=place]] {
                    assert_eq!(Step::Write(entry).key_of_blind_set(), decoded_key(entry));
                }
            }
        }
    }
}
