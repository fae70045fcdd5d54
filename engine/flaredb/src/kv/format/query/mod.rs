//! Queries: the encoded form of read commands. They have the same layout as log entries.

mod operands;

pub(crate) use operands::KeyFilter;
pub(crate) use operands::{Drawn, FieldAsk, HashPart, KeyFact, KeyKind, LifeUnit, Only};

use bytes::Bytes;

use super::codec::Operand::{Byte, Fixed, Prefixed, Raw, Varint};
use super::codec::{List, Reader, VERSION, encode, header, listing};

const GET: u8 = 0;
const MANY: u8 = 1;
const COUNT: u8 = 2;
const LENGTH: u8 = 3;
const LIFE: u8 = 4;
const KIND: u8 = 5;
const RANGE: u8 = 6;
const SIZE: u8 = 7;
const SCAN: u8 = 8;
const SLOT_SIZE: u8 = 10;
const HASH_FIELD: u8 = 11;
const HASH_MANY: u8 = 12;
pub(in crate::kv) const HASH_ALL: u8 = 13;
const HASH_SIZE: u8 = 14;
const HASH_SCAN: u8 = 15;
const VERSIONS: u8 = 16;
const RANDOM: u8 = 17;
const FACT: u8 = 18;
const HASH_RANDOM: u8 = 20;
pub(in crate::kv) const RECENT: u8 = 21;
const HASH_LIVES: u8 = 22;
pub(in crate::kv) const DUMP: u8 = 23;
// Operations on the group as a whole. They are not a `Query`.
pub(in crate::kv) const READ_SLOTS: u8 = 24;
pub(in crate::kv) const INSPECT: u8 = 25;
pub(in crate::kv) const READ_KEYS: u8 = 26;
pub(in crate::kv) const HEARTBEAT: u8 = 27;
// A command of a collection. It is an `Operation`, not a `Query`.
pub(in crate::kv) const COLLECTION: u8 = 28;
// A part of a key, for a script. It is an `ExcerptQuery`, not a `Query`.
pub(in crate::kv) const EXCERPT: u8 = 29;
// The poll of a blocked client. It is never logged, so it has no command version.
pub(in crate::kv) const POLL: u8 = 30;
// 31 is retired, and must not be reused.
// `READ_KEYS` with a limit on its reply. It is never logged.
pub(in crate::kv) const READ_KEYS_WITHIN: u8 = 32;
// Reads the user table. It is never logged.
pub(in crate::kv) const USERS: u8 = 33;
// A query over all keys of a database other than 0.
pub(in crate::kv) const IN_DATABASE: u8 = 34;
// The form of `VERSIONS` in `watches.rs`. It decodes to the same `Query`.
pub(in crate::kv) const WATCH: u8 = 35;
// `READ_KEYS_WITHIN` for a first round, which a deposed leader may serve. It is never logged.
pub(in crate::kv) const READ_KEYS_UNCONFIRMED: u8 = 36;
// `READ_KEYS_UNCONFIRMED` that also reads locked keys. It is never logged.
pub(in crate::kv) const READ_LOCKED_KEYS: u8 = 37;

/// A read, borrowed from the query's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Query<'a> {
    /// The value of a key, or nil (GET).
    Get(&'a [u8]),
    /// The value or nil for each key (MGET).
    Many(List<'a>),
    /// The number of given keys that exist, counting duplicates (EXISTS).
    Count(List<'a>),
    /// The length of a value.
    Length(&'a [u8]),
    /// The TTL or expiry time of a key: -1 if it has none, -2 if the key does not exist.
    Life {
        /// The key.
        key: &'a [u8],
        /// The unit of the reply.
        unit: LifeUnit,
    },
    /// The type name of a value (TYPE).
    Kind(&'a [u8]),
    /// A substring. Both offsets are inclusive; negative offsets count from the end.
    Range {
        /// The key.
        key: &'a [u8],
        /// The first byte.
        start: i64,
        /// The last byte.
        end: i64,
    },
    /// The number of keys in the group.
    Size,
    /// A page of keys.
    Scan {
        /// The cursor to resume from; 0 starts a scan.
        from: u64,
        /// Approximate number of keys to examine.
        count: u64,
        /// Filter by type or slot.
        only: Only,
        /// Glob pattern that the returned names must match.
        pattern: &'a [u8],
    },
    /// The number of keys in a slot.
    SlotSize(u16),
    /// A property of one hash field.
    HashField {
        /// The key.
        key: &'a [u8],
        /// The field.
        field: &'a [u8],
        /// The property to return.
        ask: FieldAsk,
    },
    /// Values of fields of a hash, or nils.
    HashMany {
        /// The key.
        key: &'a [u8],
        /// The fields.
        fields: List<'a>,
    },
    /// The TTL or expiry time of each hash field, as in [`Query::Life`].
    HashLives {
        /// The key.
        key: &'a [u8],
        /// The unit of the reply.
        unit: LifeUnit,
        /// The fields.
        fields: List<'a>,
    },
    /// All fields of a hash.
    HashAll {
        /// The key.
        key: &'a [u8],
        /// Whether to return names, values or both.
        part: HashPart,
    },
    /// The number of fields in a hash.
    HashSize(&'a [u8]),
    /// A page of the fields of a hash.
    HashScan {
        /// The key.
        key: &'a [u8],
        /// The cursor to resume from; 0 starts a scan.
        from: u64,
        /// Approximate number of fields to examine.
        count: u64,
        /// Glob pattern that the returned names must match.
        pattern: &'a [u8],
    },
    /// Random fields of a hash (HRANDFIELD).
    HashRandom {
        /// The key.
        key: &'a [u8],
        /// The sample size and mode.
        drawn: Drawn,
        /// Whether to include the values.
        values: bool,
        /// The random seed.
        seed: u64,
    },
    /// A bounded-staleness read: evaluates the inner query at the group clock, provided the clock
    /// has reached this query's timestamp.
    Recent(&'a [u8]),
    /// An 8-byte version per key, which changes with the key's value or expiry (WATCH).
    Versions(List<'a>),
    /// The DUMP payload of a key, or nil.
    Dump(&'a [u8]),
    /// The first key at or after this scan position, wrapping around; nil if the group is empty.
    Random(u64),
    /// An OBJECT or MEMORY property of a key, or nil.
    Fact {
        /// The key.
        key: &'a [u8],
        /// The property to return.
        fact: KeyFact,
    },
}

/// Appends the encoding of a [`Query::Get`].
#[inline]
pub(crate) fn put_get(out: &mut Vec<u8>, stamp: u64, key: &[u8]) {
    out.extend_from_slice(&[VERSION, GET]);
    out.extend_from_slice(&stamp.to_le_bytes());
    out.extend_from_slice(key);
}

/// Returns the timestamp of a query for strings or hashes, or `None` if it is malformed.
#[must_use]
pub fn stamp_of(query: &[u8]) -> Option<u64> {
    Query::decode(query).map(|(stamp, _)| stamp)
}

/// Encodes the query for the value of a string.
#[must_use]
pub fn get(stamp: u64, key: &[u8]) -> Bytes {
    Query::Get(key).encode(stamp)
}

/// Encodes the query for the number of fields of a hash.
#[must_use]
pub fn hash_size(stamp: u64, key: &[u8]) -> Bytes {
    Query::HashSize(key).encode(stamp)
}

/// Encodes the query for the values of several strings.
pub fn many<'k>(stamp: u64, keys: impl Iterator<Item = &'k [u8]> + Clone) -> Bytes {
    listing(MANY, stamp, &[], keys)
}

/// Encodes the query for the number of `keys` that exist.
pub fn count<'k>(stamp: u64, keys: impl Iterator<Item = &'k [u8]> + Clone) -> Bytes {
    listing(COUNT, stamp, &[], keys)
}

/// Encodes the query for the versions of keys that are watched.
pub fn versions<'k>(stamp: u64, keys: impl Iterator<Item = &'k [u8]> + Clone) -> Bytes {
    listing(VERSIONS, stamp, &[], keys)
}

/// Like [`versions`], but the leader logs the query, which registers its keys.
pub(crate) fn watch<'k>(stamp: u64, keys: impl Iterator<Item = &'k [u8]> + Clone) -> Bytes {
    listing(WATCH, stamp, &[], keys)
}

#[inline]
pub(crate) fn is_watch(query: &[u8]) -> bool {
    query.get(1) == Some(&WATCH)
}

/// Encodes the query for the values of several fields of a hash.
pub fn hash_many<'k>(
    stamp: u64,
    key: &'k [u8],
    fields: impl Iterator<Item = &'k [u8]> + Clone,
) -> Bytes {
    listing(HASH_MANY, stamp, &[], std::iter::once(key).chain(fields))
}

/// Encodes a [`Query::HashLives`].
pub(crate) fn hash_lives<'k>(
    stamp: u64,
    key: &'k [u8],
    unit: LifeUnit,
    fields: impl Iterator<Item = &'k [u8]> + Clone,
) -> Bytes {
    listing(HASH_LIVES, stamp, &[Byte(unit.flags())], std::iter::once(key).chain(fields))
}

impl<'a> Query<'a> {
    /// Encodes the query. `stamp` is the requesting node's clock in Unix milliseconds.
    #[must_use]
    pub(crate) fn encode(&self, stamp: u64) -> Bytes {
        match *self {
            Self::Get(key) => encode(GET, stamp, &[Raw(key)]),
            Self::Length(key) => encode(LENGTH, stamp, &[Raw(key)]),
            Self::Kind(key) => encode(KIND, stamp, &[Raw(key)]),
            Self::Dump(key) => encode(DUMP, stamp, &[Raw(key)]),
            Self::Recent(query) => encode(RECENT, stamp, &[Raw(query)]),
            Self::Many(keys) => many(stamp, keys.iter()),
            Self::Count(keys) => count(stamp, keys.iter()),
            Self::Life { key, unit } => encode(LIFE, stamp, &[Byte(unit.flags()), Raw(key)]),
            Self::Range { key, start, end } => {
                encode(RANGE, stamp, &[Fixed(start), Fixed(end), Raw(key)])
            }
            Self::Size => encode(SIZE, stamp, &[]),
            Self::Scan { from, count, only, pattern } => {
                let operands = [Varint(only.number()), Varint(from), Varint(count), Raw(pattern)];
                encode(SCAN, stamp, &operands)
            }
            Self::SlotSize(slot) => encode(SLOT_SIZE, stamp, &[Varint(slot.into())]),
            Self::HashSize(key) => encode(HASH_SIZE, stamp, &[Raw(key)]),
            Self::HashField { key, field, ask } => {
                encode(HASH_FIELD, stamp, &[Byte(ask as u8), Prefixed(key), Raw(field)])
            }
            Self::HashMany { key, fields } => hash_many(stamp, key, fields.iter()),
            Self::HashLives { key, unit, fields } => hash_lives(stamp, key, unit, fields.iter()),
            Self::HashAll { key, part } => encode(HASH_ALL, stamp, &[Byte(part as u8), Raw(key)]),
            Self::HashScan { key, from, count, pattern } => encode(
                HASH_SCAN,
                stamp,
                &[Varint(from), Varint(count), Prefixed(key), Raw(pattern)],
            ),
            Self::HashRandom { key, drawn, values, seed } => {
                let (tag, count) = match drawn {
                    Drawn::One => (0, 1),
                    Drawn::Different(count) => (1, count),
                    Drawn::Any(count) => (2, count),
                };
                let flags = Byte(tag << 1 | u8::from(values));
                encode(HASH_RANDOM, stamp, &[flags, Varint(count), Varint(seed), Raw(key)])
            }
            Self::Versions(keys) => versions(stamp, keys.iter()),
            Self::Random(from) => encode(RANDOM, stamp, &[Varint(from)]),
            Self::Fact { key, fact } => {
                let (tag, samples) = match fact {
                    KeyFact::Encoding => (0, 0),
                    KeyFact::References => (1, 0),
                    KeyFact::Idleness => (2, 0),
                    KeyFact::Frequency => (3, 0),
                    KeyFact::Memory { samples } => (4, samples),
                };
                encode(FACT, stamp, &[Byte(tag), Varint(samples), Raw(key)])
            }
        }
    }

    /// Decodes a query and its timestamp. Returns `None` if it is malformed.
    #[must_use]
    #[inline(always)]
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<(u64, Self)> {
        match header(bytes)? {
            (GET, stamp, key) => Some((stamp, Self::Get(key))),
            (operation, stamp, operands) => Self::decode_other(operation, stamp, operands),
        }
    }

    fn decode_other(operation: u8, stamp: u64, operands: &'a [u8]) -> Option<(u64, Self)> {
        let mut reader = Reader(operands);
        let query = match operation {
            LENGTH => Self::Length(reader.rest()),
            KIND => Self::Kind(reader.rest()),
            DUMP => Self::Dump(reader.rest()),
            RECENT => Self::Recent(reader.rest()),
            MANY => Self::Many(reader.list()?),
            COUNT => Self::Count(reader.list()?),
            LIFE => {
                let unit = LifeUnit::of_flags(reader.u8()?)?;
                Self::Life { key: reader.rest(), unit }
            }
            HASH_LIVES => {
                let unit = LifeUnit::of_flags(reader.u8()?)?;
                Self::HashLives { unit, key: reader.bytes()?, fields: reader.list()? }
            }
            RANGE => {
                let (start, end) = (reader.i64()?, reader.i64()?);
                Self::Range { key: reader.rest(), start, end }
            }
            SIZE => Self::Size,
            SCAN => {
                let only = Only::of_number(reader.varint()?)?;
                let (from, count) = (reader.varint()?, reader.varint()?);
                Self::Scan { from, count, only, pattern: reader.rest() }
            }
            SLOT_SIZE => Self::SlotSize(u16::try_from(reader.varint()?).ok()?),
            HASH_FIELD => {
                let ask = match reader.u8()? {
                    0 => FieldAsk::Value,
                    1 => FieldAsk::Presence,
                    2 => FieldAsk::Length,
                    _ => return None,
                };
                Self::HashField { ask, key: reader.bytes()?, field: reader.rest() }
            }
            HASH_MANY => Self::HashMany { key: reader.bytes()?, fields: reader.list()? },
            HASH_ALL => {
                let part = match reader.u8()? {
                    0 => HashPart::Both,
                    1 => HashPart::Names,
                    2 => HashPart::Values,
                    _ => return None,
                };
                Self::HashAll { part, key: reader.rest() }
            }
            HASH_SIZE => Self::HashSize(reader.rest()),
            HASH_SCAN => {
                let (from, count) = (reader.varint()?, reader.varint()?);
                Self::HashScan { from, count, key: reader.bytes()?, pattern: reader.rest() }
            }
            HASH_RANDOM => {
                let (flags, count) = (reader.u8()?, reader.varint()?);
                let drawn = match flags >> 1 {
                    0 => Drawn::One,
                    1 => Drawn::Different(count),
                    2 => Drawn::Any(count),
                    _ => return None,
                };
                let seed = reader.varint()?;
                Self::HashRandom { drawn, values: flags & 1 == 1, seed, key: reader.rest() }
            }
            VERSIONS | WATCH => Self::Versions(reader.list()?),
            RANDOM => Self::Random(reader.varint()?),
            FACT => {
                let (tag, samples) = (reader.u8()?, reader.varint()?);
                let fact = match tag {
                    0 => KeyFact::Encoding,
                    1 => KeyFact::References,
                    2 => KeyFact::Idleness,
                    3 => KeyFact::Frequency,
                    4 => KeyFact::Memory { samples },
                    _ => return None,
                };
                Self::Fact { fact, key: reader.rest() }
            }
            _ => return None,
        };
        reader.is_empty().then_some((stamp, query))
    }
}

/// Returns the timestamp of an encoded query.
pub(crate) fn stamp(bytes: &[u8]) -> Option<u64> {
    header(bytes).map(|(_, stamp, _)| stamp)
}
