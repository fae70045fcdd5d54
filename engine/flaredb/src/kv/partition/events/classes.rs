//! The value of `notify-keyspace-events`.

use std::fmt;

/// A set of the parameter's letters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Classes(u16);

/// In the order of their bits. Nothing is evicted and there are no modules, so `e` and `d` have no
/// events.
const LETTERS: &[u8; 13] = b"g$lshzxetdnKE";

impl Classes {
    pub(super) const GENERIC: Self = Self::of(b'g');
    pub(super) const STRING: Self = Self::of(b'$');
    pub(super) const LIST: Self = Self::of(b'l');
    pub(super) const SET: Self = Self::of(b's');
    pub(super) const HASH: Self = Self::of(b'h');
    pub(super) const SORTED_SET: Self = Self::of(b'z');
    pub(super) const EXPIRED: Self = Self::of(b'x');
    pub(super) const STREAM: Self = Self::of(b't');
    pub(super) const NEW: Self = Self::of(b'n');
    pub(crate) const KEYSPACE: Self = Self::of(b'K');
    pub(crate) const KEYEVENT: Self = Self::of(b'E');
    /// The letter `A`: all before `n`.
    const ALL: Self = Self(Self::NEW.0 - 1);

    const fn of(letter: u8) -> Self {
        let mut at = 0;
        while LETTERS[at] != letter {
            at += 1;
        }
        Self(1 << at)
    }

    pub(crate) fn parse(text: &[u8]) -> Result<Self, &'static str> {
        let add = |all: Self, letter: &u8| match LETTERS.iter().position(|it| it == letter) {
            Some(at) => Ok(Self(all.0 | 1 << at)),
            None if *letter == b'A' => Ok(Self(all.0 | Self::ALL.0)),
            None => Err("Invalid event class character. Use 'Ag$lshzxeKEtdn'."),
        };
        text.iter().try_fold(Self::default(), add)
    }

    pub(crate) fn from_bits(bits: u16) -> Self {
        Self(bits)
    }

    pub(crate) fn bits(self) -> u16 {
        self.0
    }

    pub(crate) fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether some event has a channel.
    #[inline]
    pub(in crate::kv) fn is_enabled(self) -> bool {
        let channels = Self::KEYSPACE.0 | Self::KEYEVENT.0;
        self.0 & channels != 0 && self.0 & !channels != 0
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.0;
        if self.contains(Self::ALL) {
            rest &= !Self::ALL.0;
            f.write_str("A")?;
        }
        let mut letters = LETTERS.iter().enumerate().filter(|(at, _)| rest >> at & 1 == 1);
        letters.try_for_each(|(_, letter)| write!(f, "{}", char::from(*letter)))
    }
}
