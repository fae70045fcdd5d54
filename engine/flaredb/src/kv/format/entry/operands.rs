//! Operands of writes: expiry, conditions, reply forms and transaction steps.

use crate::kv::format::codec::put_varint;

/// The expiry of a key or hash field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    /// No expiry.
    Forever,
    /// Keeps the current expiry (KEEPTTL).
    Keep,
    /// A TTL in milliseconds, counted from the group clock when the entry is applied.
    In(i64),
    /// A Unix time in milliseconds.
    At(i64),
}

impl Life {
    /// Whether this sets an expiry time.
    pub(crate) fn is_timed(self) -> bool {
        matches!(self, Self::In(_) | Self::At(_))
    }
}

/// The condition of a SET.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence<'a> {
    /// Unconditional.
    Any,
    /// Only if the key is absent (NX).
    Absent,
    /// Only if the key is present (XX).
    Present,
    /// Only if the key has this value (IFEQ).
    Equal(&'a [u8]),
}

/// The form of the reply to a SET-family command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetAnswer {
    /// `OK`, or nil if the condition was not met.
    Status,
    /// The old value or nil.
    Old,
    /// 1 if the value was set, else 0.
    Flag,
}

/// The variant of an HSET-family command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashSet {
    /// Sets all fields and returns the number added (HSET).
    Count,
    /// Sets all fields and returns `OK` (HMSET).
    Status,
    /// Sets the field only if it is absent. Returns 1 if it was set, otherwise 0 (HSETNX).
    Absent,
}

/// The per-field reply to a change of expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldAnswer {
    /// A status code: 1 expiry updated, 2 field deleted, 0 condition not met, -1 no expiry to
    /// remove, -2 no such field.
    Fate,
    /// The field's value, or nil.
    Value,
}

/// The condition flags of an EXPIRE-family command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireIf(pub u8);

impl ExpireIf {
    /// Only if the key has no expiry.
    pub(crate) const NX: u8 = 1;
    /// Only if the key has an expiry.
    pub(crate) const XX: u8 = 2;
    /// Only if the new expiry is later; no expiry counts as the latest.
    pub(crate) const GT: u8 = 4;
    /// Only if the new expiry is earlier; no expiry counts as the latest.
    pub(crate) const LT: u8 = 8;
    /// No condition: a script repeats an expiry that it has set, which sends no keyspace event.
    pub(in crate::kv) const REPEATED: u8 = 0x80;

    /// Parses `NX`, `XX`, `GT` or `LT`, ignoring case.
    #[must_use]
    pub fn of(word: &[u8]) -> Option<Self> {
        let all = [("nx", Self::NX), ("xx", Self::XX), ("gt", Self::GT), ("lt", Self::LT)];
        let found = all.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, flag)| Self(flag))
    }

    /// Returns whether the expiry `after` may replace `before`. `None` means no expiry.
    #[must_use]
    pub(crate) fn allows(self, before: Option<u64>, after: Option<u64>) -> bool {
        let latest = |deadline: Option<u64>| deadline.unwrap_or(u64::MAX);
        let forbidden = (self.has(Self::NX) && before.is_some())
            || (self.has(Self::XX) && before.is_none())
            || (self.has(Self::GT) && (before.is_none() || latest(after) <= latest(before)))
            || (self.has(Self::LT) && before.is_some() && latest(after) >= latest(before));
        !forbidden
    }

    /// Whether the flag is set.
    #[must_use]
    pub fn has(self, flag: u8) -> bool {
        self.0 & flag != 0
    }
}

/// A step of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// An encoded write. Transactions and session operations cannot be nested.
    Write(&'a [u8]),
    /// An encoded query.
    Read(&'a [u8]),
    /// A RESP reply computed before the proposal and returned unchanged.
    Known(&'a [u8]),
}

impl<'a> Step<'a> {
    /// Encodes the step.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (kind, bytes) = self.parts();
        [&[kind][..], bytes].concat()
    }

    /// Appends the step to the entry of a transaction.
    pub(in crate::kv) fn append_to(&self, entry: &mut Vec<u8>) {
        let (kind, bytes) = self.parts();
        put_varint(entry, 1 + bytes.len() as u64);
        entry.push(kind);
        entry.extend_from_slice(bytes);
    }

    fn parts(&self) -> (u8, &'a [u8]) {
        match *self {
            Self::Write(bytes) => (0, bytes),
            Self::Read(bytes) => (1, bytes),
            Self::Known(bytes) => (2, bytes),
        }
    }

    /// Decodes a step. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        match bytes.split_first()? {
            (0, bytes) => Some(Self::Write(bytes)),
            (1, bytes) => Some(Self::Read(bytes)),
            (2, bytes) => Some(Self::Known(bytes)),
            _ => None,
        }
    }
}
