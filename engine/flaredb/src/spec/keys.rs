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
    /// Every other word from word 2, as many as word 1 says.
    CountedPairs,
    /// Word 1, and the word after the last `STORE` or `STOREDIST` option.
    Storing {
        options_from: usize,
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
        !matches!(self, Self::None | Self::Range { .. } | Self::Pairs)
    }

    /// The first, last and step of the keys at fixed positions, as COMMAND reports them.
    pub(crate) fn fixed(self) -> Option<(usize, isize, usize)> {
        match self {
            Self::Range { first, last } => Some((first, last, 1)),
            Self::Pairs => Some((1, -1, 2)),
            Self::Counted { destination: true, .. } | Self::Storing { .. } => Some((1, 1, 1)),
            Self::None | Self::Counted { .. } | Self::CountedPairs | Self::Streams { .. } => None,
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
        if matches!(self, Self::Pairs | Self::CountedPairs) { 2 } else { 1 }
    }

    /// The ascending positions of the keys among `len` words. None if the words are malformed.
    pub(crate) fn positions<'a>(
        self,
        len: usize,
        word: &dyn Fn(usize) -> &'a [u8],
    ) -> impl Iterator<Item = usize> + Clone + use<> {
        let range = self.range(len, word).filter(|range| range.end <= len).unwrap_or_default();
        let has_destination = matches!(self, Self::Counted { destination: true, .. });
        let is_storing = matches!(self, Self::Storing { .. }) && len > 1;
        let first = (has_destination && !range.is_empty() || is_storing).then_some(1);
        first.into_iter().chain(range.step_by(self.step()))
    }

    fn range<'a>(self, len: usize, word: &dyn Fn(usize) -> &'a [u8]) -> Option<Range<usize>> {
        match self {
            Self::None | Self::Range { .. } | Self::Pairs => Some(self.fixed_range(len)),
            Self::Counted { count_at, .. } => {
                let count = (count_at < len).then(|| parse_i64(word(count_at)))??;
                Some(count_at + 1..(count_at + 1).checked_add(usize::try_from(count).ok()?)?)
            }
            Self::CountedPairs => {
                let count = usize::try_from((len > 1).then(|| parse_i64(word(1)))??).ok()?;
                Some(2..count.checked_mul(2)?.checked_add(2)?)
            }
            Self::Storing { options_from } => {
                let names = [&b"store"[..], b"storedist"];
                let is_store =
                    |at: &usize| names.iter().any(|it| word(*at).eq_ignore_ascii_case(it));
                let at = sort_options(options_from, len, word).filter(is_store).last()?;
                Some(at + 1..at + 2)
            }
            Self::Streams { has_group } => {
                let last = stream_options(has_group, len, word).pop();
                let first = last.filter(|at| word(*at).eq_ignore_ascii_case(b"streams"))? + 1;
                (len - first).is_multiple_of(2).then(|| first..first + (len - first) / 2)
            }
        }
    }
}

/// Returns the positions of the options of XREAD or XREADGROUP, up to and including `STREAMS`.
pub(crate) fn stream_options<'a>(
    has_group: bool,
    len: usize,
    word: &dyn Fn(usize) -> &'a [u8],
) -> SmallVec<usize, 8> {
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

/// Returns the positions of the options of SORT or GEORADIUS that have a value.
pub(crate) fn sort_options<'a>(
    mut at: usize,
    len: usize,
    word: &dyn Fn(usize) -> &'a [u8],
) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        while at + 1 < len {
            let (option, is) = (at, |name: &&str| word(at).eq_ignore_ascii_case(name.as_bytes()));
            let has_value = ["by", "get", "count", "store", "storedist"].iter().any(is);
            let values = if is(&"limit") { 2 } else { usize::from(has_value) };
            at += 1 + values;
            if values > 0 {
                return Some(option);
            }
        }
        None
    })
}
