//! Raft identifiers, each a distinct type so that a term cannot be mistaken for an index.

use core::fmt;

/// Exclusive bound on indexes, so that their sums cannot overflow, whatever a peer sends.
pub(crate) const INDEX_END: u64 = 1 << 62;
/// Exclusive bound on message terms, so that a next term always exists, whatever a peer sends.
pub(crate) const TERM_END: Term = Term(1 << 62);

macro_rules! identity {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }
    };
}

identity! {
    /// Identifies a node. Zero is invalid. A node that lost its data must rejoin under a new ID,
    /// because its earlier acknowledgements still count under the old one.
    NodeId
}
identity! {
    /// Identifies a Raft group: a 40-bit number with a 24-bit generation above it. IDs are unique
    /// in the cluster and never reused. A group that replaces a destroyed one has the same number
    /// and a later generation, so leftover state and messages cannot be mistaken for its own.
    GroupId
}
identity! {
    /// A term, Raft's logical clock of leaderships (thesis 3.3). Zero means "before the first
    /// election".
    Term
}
identity! {
    /// A position in the log, from 1; zero is the position before the first entry (thesis 3.5).
    Index
}
identity! {
    /// A point in time, in ticks. The caller chooses the length of a tick.
    Tick
}

impl GroupId {
    /// Width of the group number; the generation occupies the higher bits.
    const NUMBER_BITS: u32 = 40;
    /// The highest group number.
    pub const NUMBER_MAX: u64 = (1 << Self::NUMBER_BITS) - 1;
    /// The highest generation.
    pub const GENERATION_MAX: u64 = u64::MAX >> Self::NUMBER_BITS;

    /// Returns the group number, which determines placement and is shown to operators.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.0 & Self::NUMBER_MAX
    }

    /// Returns the generation: how many earlier groups with this number were destroyed.
    #[must_use]
    pub const fn generation(self) -> u64 {
        self.0 >> Self::NUMBER_BITS
    }

    /// Returns the ID with the same number and the next generation, or `None` at
    /// [`Self::GENERATION_MAX`].
    #[must_use]
    pub const fn next_generation(self) -> Option<Self> {
        if self.generation() < Self::GENERATION_MAX {
            Some(Self(self.0 + Self::NUMBER_MAX + 1))
        } else {
            None
        }
    }
}

impl Index {
    /// Returns the next index, saturating at `u64::MAX`.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the previous index, saturating at zero.
    #[must_use]
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl Term {
    /// Returns the next term, saturating at `u64::MAX`.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// The identity of a log entry: no two different entries of a group ever share one (thesis 3.5, Log
/// Matching).
///
/// Ordered by term, then index: the order in which a vote compares logs (thesis 3.6.1). Prints as
/// `7/42`.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's position in the log.
    pub index: Index,
}

impl LogId {
    /// Creates an ID from a term and an index.
    #[must_use]
    pub const fn new(term: Term, index: Index) -> Self {
        Self { term, index }
    }

    /// Returns an upper bound for the IDs of all entries of `term`; `0/0` for term zero, which has
    /// no entries.
    #[must_use]
    pub const fn end_of(term: Term) -> Self {
        let last = if term.0 == 0 { 0 } else { u64::MAX };
        Self { term, index: Index(last) }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.term, self.index)
    }
}

impl fmt::Debug for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::GroupId;

    #[test]
    fn the_next_generation_keeps_the_group_number() {
        let group = GroupId(7);
        let later = group.next_generation().unwrap();
        assert_eq!((group.number(), group.generation()), (7, 0));
        assert_eq!((later.number(), later.generation()), (7, 1));
        assert!(later > GroupId(8) && later != group);
        assert_eq!(GroupId(u64::MAX).next_generation(), None);
    }
}
