//! Members as they are read from sets and sorted sets.

use std::borrow::Cow;
use std::ops::Deref;

use crate::resp::number::Decimal;

/// A member: borrowed from a page, or formatted from a stored integer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Member<'a> {
    Bytes(&'a [u8]),
    Integer(Decimal),
}

impl Deref for Member<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Integer(decimal) => decimal.as_bytes(),
        }
    }
}

impl<'a> From<Member<'a>> for Cow<'a, [u8]> {
    fn from(member: Member<'a>) -> Self {
        match member {
            Member::Bytes(bytes) => Self::Borrowed(bytes),
            Member::Integer(decimal) => Self::Owned(decimal.as_bytes().to_vec()),
        }
    }
}

/// A member and its score. Members of a set have the score 1.
pub(crate) type Scored<'a> = (Member<'a>, f64);

/// An iterator over any of the encodings.
pub(crate) type Iter<'a, T> = Box<dyn Iterator<Item = T> + 'a>;

/// Read access that sets and sorted sets have in common.
pub(crate) trait Members<'a>: Copy {
    fn len(self) -> u64;

    /// Returns the score of `member`, or `None` if it is not a member.
    fn score(self, member: &[u8]) -> Option<f64>;

    /// Returns the score of each of `members`, faster than [`Members::score`] if they are many.
    fn scores(self, members: &[Member<'_>]) -> Vec<Option<f64>>;

    /// Returns all members in the order of their ranks.
    fn iter(self) -> Iter<'a, Scored<'a>> {
        self.iter_from(0)
    }

    /// Returns the members from this rank on.
    fn iter_from(self, rank: u64) -> Iter<'a, Scored<'a>>;
}

/// Access by rank and by scan position.
pub(crate) trait Ranked<'a>: Members<'a> {
    /// Returns the member with this rank.
    fn get(self, rank: u64) -> Option<Scored<'a>>;

    /// Returns the members from scan position `cursor` on, each with its position.
    ///
    /// A small collection returns all of its members at position 0, whatever the cursor.
    fn scan(self, cursor: u64) -> Iter<'a, (u64, Scored<'a>)>;
}
