//! What queries say beside keys.

/// How a remaining life is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LifeUnit {
    /// In milliseconds, else in seconds, rounded.
    pub millis: bool,
    /// As a point in time, else as time left.
    pub absolute: bool,
}

impl LifeUnit {
    pub(super) fn flags(self) -> u8 {
        u8::from(self.millis) | u8::from(self.absolute) << 1
    }

    pub(super) fn of_flags(flags: u8) -> Option<Self> {
        (flags < 4).then_some(Self { millis: flags & 1 != 0, absolute: flags & 2 != 0 })
    }
}

/// The types of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// A byte string.
    String,
    /// Fields with values.
    Hash,
}

impl KeyKind {
    /// All of them.
    pub const ALL: [Self; 2] = [Self::String, Self::Hash];

    /// The name that clients know.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
        }
    }
}

/// Which keys a scan looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Only {
    /// All.
    All,
    /// Those of this type.
    Kind(KeyKind),
    /// Those of this slot.
    Slot(u16),
}

impl Only {
    /// The first number that means a slot.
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

/// What is asked about a field of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldAsk {
    /// Its value or nil.
    Value,
    /// 1 if it is there, else 0.
    Presence,
    /// The length of its value, 0 if it is not there.
    Length,
}

/// What is asked of all fields of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashPart {
    /// Names and values.
    Both,
    /// Names.
    Names,
    /// Values.
    Values,
}

/// Which fields of a hash are drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drawn {
    /// One, without its value.
    One,
    /// So many different ones.
    Different(u64),
    /// So many, of which some may be the same.
    Any(u64),
}

/// What is asked about how a key is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFact {
    /// The encoding that Redis would have for it.
    Encoding,
    /// How many keys share the value: always this one alone.
    References,
    /// How long it was not used, which nobody notes.
    Idleness,
    /// How often it is used, which nobody notes.
    Frequency,
    /// What it takes in memory, in bytes.
    Memory {
        /// Of how many fields of a hash the size is taken for that of all; 0 means of many.
        samples: u64,
    },
}
