//! What entries say beside keys and values.

/// When a key is to die.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    /// Never.
    Forever,
    /// When it would have died anyway.
    Keep,
    /// So many milliseconds after the group clock at apply.
    In(i64),
    /// At this millisecond since 1970.
    At(i64),
}

/// What must be at a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence<'a> {
    /// Either way.
    Any,
    /// Only if the key is absent (NX).
    Absent,
    /// Only if the key is present (XX).
    Present,
    /// Only if the key has this value (IFEQ).
    Equal(&'a [u8]),
}

/// What SET and its kin answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetAnswer {
    /// `OK`, or nil if the presence forbade it.
    Status,
    /// The old value or nil.
    Old,
    /// 1 if the value was set, else 0.
    Flag,
}

/// How fields of a hash are set, and what is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashSet {
    /// All; answers how many are new (HSET).
    Count,
    /// All; answers `OK` (HMSET).
    Status,
    /// Only if the first is absent; answers 1 if so, else 0 (HSETNX).
    Absent,
}

/// What is answered for each field that is given a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldAnswer {
    /// 1 if it has it now, 2 if that removed it, 0 if the condition forbade it, -2 if there is no
    /// such field. -1 if it is to live for ever and was to anyway.
    Fate,
    /// Its value or nil.
    Value,
}

/// Whether an expiry may replace the one there is: a set of flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireIf(pub u8);

impl ExpireIf {
    /// Only if the key has no expiry.
    pub const NX: u8 = 1;
    /// Only if the key has an expiry.
    pub const XX: u8 = 2;
    /// Only if the new expiry is later; no expiry counts as the latest.
    pub const GT: u8 = 4;
    /// Only if the new expiry is earlier; no expiry counts as the latest.
    pub const LT: u8 = 8;

    /// The condition that a client's word means.
    #[must_use]
    pub fn of(word: &[u8]) -> Option<Self> {
        let all = [("nx", Self::NX), ("xx", Self::XX), ("gt", Self::GT), ("lt", Self::LT)];
        let found = all.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, flag)| Self(flag))
    }

    /// Whether a deadline may follow another one.
    #[must_use]
    pub fn allows(self, before: Option<u64>, after: Option<u64>) -> bool {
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
    /// An entry, but no transaction.
    Write(&'a [u8]),
    /// A query.
    Read(&'a [u8]),
    /// A reply that was known before: it is given back as it is.
    Known(&'a [u8]),
}

impl<'a> Step<'a> {
    /// The step's bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (kind, bytes) = match *self {
            Self::Write(bytes) => (0, bytes),
            Self::Read(bytes) => (1, bytes),
            Self::Known(bytes) => (2, bytes),
        };
        [&[kind][..], bytes].concat()
    }

    /// The step in these bytes; none if they are not one.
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
