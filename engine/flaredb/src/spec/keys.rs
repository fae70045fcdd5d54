//! The positions of a command's keys.

use std::ops::Range;

use smallvec::SmallVec;

use crate::resp::number::parse_i64;

/// Which words of a command are keys. The name is at position 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keys {
    None,
    /// From `first` through `last`, which counts from the end if it is negative.
    Range {
        first: usize,
        last: isize,
    },
    /// Every other word, from word 1.
    Pairs,
    /// As many as the word at `count_at` says, right after it. With `destination`, also word 1.
    Counted {
        destination: bool,
        count_at: usize,
    },
    /// The first half of the words after `STREAMS`.
    Streams {
        has_group: bool,
    },
}

impl Keys {
    pub(crate) const FIRST: Self = Self::at(1);
    pub(crate) const TWO: Self = Self::Range { first: 1, last: 2 };
    pub(crate) const ALL: Self = Self::Range { first: 1, last: -1 };
    pub(crate) const ALL_BUT_LAST: Self = Self::Range { first: 1, last: -2 };

    pub(crate) const fn at(position: usize) -> Self {
        Self::Range { first: position, last: position as isize }
    }

    pub(crate) const fn counted(count_at: usize) -> Self {
        Self::Counted { destination: false, count_at }
    }

    /// Whether the positions depend on the contents of the words.
    pub(crate) const fn are_movable(self) -> bool {
        matches!(self, Self::Counted { .. } | Self::Streams { .. })
    }

    /// The first, last and step of the keys at fixed positions, as COMMAND reports them.
    pub(crate) fn fixed(self) -> Option<(usize, isize, usize)> {
        match self {
            Self::Range { first, last } => Some((first, last, 1)),
            Self::Pairs => Some((1, -1, 2)),
            Self::Counted { destination: true, .. } => Some((1, 1, 1)),
            Self::None | Self::Counted { .. } | Self::Streams { .. } => None,
        }
    }

    /// The span of the keys at fixed positions among `len` words. Empty if words are missing.
    #[inline]
    pub(crate) fn fixed_range(self, len: usize) -> Range<usize> {
        let Some((first, last, _)) = self.fixed() else { return 0..0 };
        let end = if last < 0 { len.saturating_add_signed(last + 1) } else { last as usize + 1 };
        if end <= len { first..end } else { 0..0 }
    }

    /// The distance from one key to the next.
    pub(crate) fn step(self) -> usize {
        if self == Self::Pairs { 2 } else { 1 }
    }

    /// The ascending positions of the keys among `len` words. None if the words are malformed.
    pub(crate) fn positions<'a>(
        self,
        len: usize,
        word: &dyn Fn(usize) -> &'a [u8],
    ) -> impl Iterator<Item = usize> + Clone + use<> {
        let range = self.range(len, word).filter(|range| range.end <= len).unwrap_or_default();
        let has_destination = matches!(self, Self::Counted { destination: true, .. });
        let destination = (has_destination && !range.is_empty()).then_some(1);
        destination.into_iter().chain(range.step_by(self.step()))
    }

    fn range<'a>(self, len: usize, word: &dyn Fn(usize) -> &'a [u8]) -> Option<Range<usize>> {
        match self {
            Self::None | Self::Range { .. } | Self::Pairs => Some(self.fixed_range(len)),
            Self::Counted { count_at, .. } => {
                let count = (count_at < len).then(|| parse_i64(word(count_at)))??;
                Some(count_at + 1..(count_at + 1).checked_add(usize::try_from(count).ok()?)?)
            }
            Self::Streams { has_group } => {
                let last = stream_options(has_group, len, word).pop();
                let first = last.filter(|at| word(*at).eq_ignore_ascii_case(b"streams"))? + 1;
                ((len - first) % 2 == 0).then(|| first..first + (len - first) / 2)
            }
        }
    }
}

/// Returns the positions of the options of XREAD or XREADGROUP, up to and including `STREAMS`.
pub(crate) fn stream_options<'a>(
    has_group: bool,
    len: usize,
    word: &dyn Fn(usize) -> &'a [u8],
) -> SmallVec<[usize; 8]> {
    let (mut all, mut at) = (SmallVec::new(), 1);
    while at < len {
        all.push(at);
        let is = |name: &[u8]| word(at).eq_ignore_ascii_case(name);
        at += match has_group {
            _ if is(b"streams") => break,
            true if is(b"group") => 3,
            true if is(b"noack") => 1,
            _ => 2,
        };
    }
    all
}
