//! Operands of queries: units, filters and selectors.

use crate::kv::format::kind::Kind;

/// The unit in which an expiry is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LifeUnit {
    /// Milliseconds if true, otherwise rounded seconds.
    pub(crate) millis: bool,
    /// A Unix time if true, otherwise the remaining TTL.
    pub(crate) absolute: bool,
}

impl LifeUnit {
    pub(super) fn flags(self) -> u8 {
        u8::from(self.millis) | u8::from(self.absolute) << 1
    }

    pub(super) fn of_flags(flags: u8) -> Option<Self> {
        (flags < 4).then_some(Self { millis: flags & 1 != 0, absolute: flags & 2 != 0 })
    }
}

/// The types of values other than collections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyKind {
    /// A byte string.
    String,
    /// Fields with values.
    Hash,
}

impl KeyKind {
    /// Both types.
    pub(crate) const ALL: [Self; 2] = [Self::String, Self::Hash];

    /// Returns the name that TYPE reports.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
        }
    }
}

/// The key filter of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Only {
    /// All keys.
    All,
    /// Keys of this type.
    Kind(KeyKind),
    /// Keys in this slot.
    Slot(u16),
}

impl Only {
    /// The encoding of slot 0. Lower numbers encode the other filters.
    const SLOTS: u64 = 1 << 8;

    pub(super) fn number(self) -> u64 {
        match self {
            Self::All => 0,
            Self::Kind(kind) => kind as u64 + 1,
            Self::Slot(slot) => Self::SLOTS + u64::from(slot),
        }
    }

    pub(super) fn of_number(number: u64) -> Option<Self> {
        Some(match number {
            0 => Self::All,
            1..Self::SLOTS => Self::Kind(*KeyKind::ALL.get(number as usize - 1)?),
            _ => Self::Slot(u16::try_from(number - Self::SLOTS).ok()?),
        })
    }
}

/// Like [`Only`], with the types of collections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyFilter {
    All,
    Kind(KeyKind),
    Collection(Kind),
    Slot(u16),
}

// In a query, which other nodes read, a type of collection is a number above the last slot.
impl From<KeyFilter> for Only {
    fn from(filter: KeyFilter) -> Self {
        match filter {
            KeyFilter::All => Self::All,
            KeyFilter::Kind(kind) => Self::Kind(kind),
            KeyFilter::Collection(kind) => Self::Slot(u16::MAX - kind as u16),
            KeyFilter::Slot(slot) => Self::Slot(slot),
        }
    }
}

impl KeyFilter {
    pub(in crate::kv) fn of(only: Only) -> Self {
        match only {
            Only::All => Self::All,
            Only::Kind(kind) => Self::Kind(kind),
            Only::Slot(slot) => {
                let kind = u8::try_from(u16::MAX - slot).ok().and_then(Kind::from_number);
                kind.map_or(Self::Slot(slot), Self::Collection)
            }
        }
    }
}

/// The property of a hash field that a query returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldAsk {
    /// The field's value, or nil.
    Value,
    /// 1 if the field exists, otherwise 0.
    Presence,
    /// The length of the value, or 0 if the field does not exist.
    Length,
}

/// The parts of a hash that a query returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashPart {
    /// Names and values.
    Both,
    /// Names.
    Names,
    /// Values.
    Values,
}

/// The sampling mode of HRANDFIELD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drawn {
    /// One field name.
    One,
    /// Up to this many distinct fields.
    Different(u64),
    /// This many fields, with repeats allowed.
    Any(u64),
}

/// A property of a key, reported by OBJECT or MEMORY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyFact {
    /// The encoding that Redis would use for the value.
    Encoding,
    /// The reference count, always 1.
    References,
    /// The idle time. It is not tracked, so the reply is an error.
    Idleness,
    /// The access frequency. It is not tracked, so the reply is an error.
    Frequency,
    /// Estimated memory usage, in bytes.
    Memory {
        /// Number of hash fields to sample; 0 means the maximum.
        samples: u64,
    },
}
