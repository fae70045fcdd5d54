//! The types of collections.

/// The type of a collection. The numbers are part of the log and snapshot formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    List = 0,
    Set = 1,
    SortedSet = 2,
    Stream = 3,
}

impl Kind {
    pub(crate) const ALL: [Self; 4] = [Self::List, Self::Set, Self::SortedSet, Self::Stream];

    pub(crate) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }

    /// The name that TYPE reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
        }
    }
}
