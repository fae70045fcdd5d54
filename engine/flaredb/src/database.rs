//! Numbered databases. They share one key table: a key outside database 0 is stored with a prefix.
//!
//! | bytes | field |
//! |---|---|
//! | 5 | [`MARKER`] |
//! | 2 | the database number, 7 bits per byte, high bits first, with the top bits set |
//! | 1 | the lowest byte from 0x80 on that keeps `{` out of the next field |
//! | 2 | the CRC16 of the bytes before, big-endian |
//!
//! The CRC16 of a whole prefix is 0 and it has no `{`, so a key has the same slot in every
//! database. A key of database 0 gets a prefix only if it begins with one itself.

use std::borrow::Cow;

use crate::slots::crc16;

const MARKER: [u8; 5] = *b"\xffdb\xfe\0";
pub(crate) const PREFIX_BYTES: usize = 10;

/// The number of a database, or [`Database::ALL`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Database(u16);

impl Database {
    pub(crate) const DEFAULT: Self = Self(0);
    /// All databases together, with the keys in their stored form. Restores and imports use it.
    pub(crate) const ALL: Self = Self(Self::COUNT_MAX);
    pub(crate) const COUNT_MAX: u16 = (1 << 14) - 1;
    /// The first byte of every prefix.
    pub(crate) const PREFIX_START: u8 = MARKER[0];

    pub(crate) fn new(number: u64) -> Option<Self> {
        Self::decode(number).filter(|database| *database != Self::ALL)
    }

    /// The inverse of [`Database::number`].
    pub(crate) fn decode(number: u64) -> Option<Self> {
        u16::try_from(number).ok().filter(|number| *number <= Self::COUNT_MAX).map(Self)
    }

    pub(crate) fn number(self) -> u64 {
        self.0.into()
    }

    /// Returns the database and the name of a stored key or pattern.
    #[inline]
    pub(crate) fn split(stored: &[u8]) -> (Self, &[u8]) {
        let found =
            (stored.first() == Some(&Self::PREFIX_START)).then(|| Self::split_prefix(stored));
        found.flatten().unwrap_or((Self::DEFAULT, stored))
    }

    #[inline(never)]
    fn split_prefix(stored: &[u8]) -> Option<(Self, &[u8])> {
        let (prefix, name) = stored.split_first_chunk().filter(|_| stored.starts_with(&MARKER))?;
        let &[.., high, low, _, _, _]: &[u8; PREFIX_BYTES] = prefix;
        let database = Self(u16::from(high & 0x7f) << 7 | u16::from(low & 0x7f));
        (*prefix == database.prefix()).then_some((database, name))
    }

    /// Returns the stored form of a key.
    pub(crate) fn qualify(self, name: &[u8]) -> Cow<'_, [u8]> {
        if self == Self::ALL { name.into() } else { self.qualify_pattern(name) }
    }

    /// Returns the pattern of a scan of this database.
    pub(crate) fn qualify_pattern(self, pattern: &[u8]) -> Cow<'_, [u8]> {
        match self == Self::DEFAULT && Self::split_prefix(pattern).is_none() {
            true => pattern.into(),
            false => [&self.prefix(), pattern].concat().into(),
        }
    }

    /// Returns the name of a stored key, if it is in this database.
    #[inline]
    pub(crate) fn name_of(self, stored: &[u8]) -> Option<&[u8]> {
        let (database, name) = if self == Self::ALL { (self, stored) } else { Self::split(stored) };
        (database == self).then_some(name)
    }

    fn prefix(self) -> [u8; PREFIX_BYTES] {
        let [a, b, c, d, e] = MARKER;
        let (high, low) = ((self.0 >> 7) as u8 | 0x80, self.0 as u8 | 0x80);
        let with_salt = |salt| {
            let [first, second] = crc16(&[a, b, c, d, e, high, low, salt]).to_be_bytes();
            let prefix = [a, b, c, d, e, high, low, salt, first, second];
            (first != b'{' && second != b'{').then_some(prefix)
        };
        (0x80..=0xff).find_map(with_salt).unwrap_or_else(|| unreachable!("tested for all numbers"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::slot_of;

    #[test]
    fn a_key_has_the_same_slot_in_every_database() {
        for database in (0..Database::COUNT_MAX).map(Database) {
            for name in [&b""[..], b"foo", b"a{tag}b", b"}{}{x}", b"x}"] {
                let stored = database.qualify(name);
                assert_eq!(slot_of(&stored), slot_of(name), "{database:?}");
                assert_eq!(Database::split(&stored), (database, name));
            }
        }
    }

    #[test]
    fn no_name_reaches_another_database() {
        let foreign = Database(1).qualify(b"secret");
        for database in [Database::DEFAULT, Database(1), Database(2)] {
            let stored = database.qualify(&foreign);
            assert_eq!(Database::split(&stored), (database, &foreign[..]));
        }
        assert_eq!(Database::ALL.qualify(&foreign), foreign);
        assert_eq!(Database::DEFAULT.qualify(b"\xffdb\xfe\0other"), &b"\xffdb\xfe\0other"[..]);
    }
}
