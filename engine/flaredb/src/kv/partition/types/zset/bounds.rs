//! The bounds of a range by rank, score or member, and the ranks that they select.

use std::ops::Range;

use super::storage::SortedSet;
use crate::kv::partition::types::set::member::Members;
use crate::kv::partition::types::{Error, Result, double};
use crate::resp::number::parse_i64;

/// What the bounds of a range are compared with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Lex,
}

/// One end of a range by score or member.
#[derive(Clone, Copy)]
pub(super) enum Bound<'a> {
    Score { score: f64, inclusive: bool },
    Member { member: &'a [u8], inclusive: bool },
    BeforeAll,
    AfterAll,
}

impl<'a> Bound<'a> {
    fn parse_score(text: &[u8]) -> Result<Self> {
        let number = text.strip_prefix(b"(").unwrap_or(text);
        // Unlike a score, a bound may be empty, follow white space, overflow or underflow.
        let lenient = || match number {
            [] => Some(0.0),
            _ => std::str::from_utf8(number.trim_ascii_start()).ok()?.parse().ok(),
        };
        let score = double::parse(number).or_else(lenient).filter(|score: &f64| !score.is_nan());
        let score = score.ok_or(Error::new("ERR min or max is not a float"))?;
        Ok(Self::Score { score, inclusive: number.len() == text.len() })
    }

    fn parse_member(text: &'a [u8]) -> Result<Self> {
        match text {
            b"-" => Ok(Self::BeforeAll),
            b"+" => Ok(Self::AfterAll),
            [b'[', member @ ..] => Ok(Self::Member { member, inclusive: true }),
            [b'(', member @ ..] => Ok(Self::Member { member, inclusive: false }),
            _ => Err(Error::new("ERR min or max not valid string range item")),
        }
    }

    /// Returns the first rank in the range, or the first rank after it if `is_max`.
    fn rank(self, set: SortedSet<'_>, is_max: bool) -> u64 {
        match self {
            Self::Score { score, inclusive } => set.count_below_score(score, inclusive == is_max),
            Self::Member { member, inclusive } => {
                set.count_below_member(member, inclusive == is_max)
            }
            Self::BeforeAll => 0,
            Self::AfterAll => set.len(),
        }
    }
}

/// Both ends of a range.
#[derive(Clone, Copy)]
pub(super) enum Bounds<'a> {
    /// Inclusive indexes. Negative ones count from the end.
    Indexes {
        start: i64,
        stop: i64,
        reverse: bool,
    },
    Values {
        min: Bound<'a>,
        max: Bound<'a>,
    },
}

impl<'a> Bounds<'a> {
    /// Parses the bounds in argument order: a reverse range names its highest member first.
    pub(super) fn parse(by: By, first: &'a [u8], second: &'a [u8], reverse: bool) -> Result<Self> {
        let (min, max) = if reverse { (second, first) } else { (first, second) };
        let index = |text| parse_i64(text).ok_or(Error::NOT_AN_INTEGER);
        Ok(match by {
            By::Rank => Self::Indexes { start: index(first)?, stop: index(second)?, reverse },
            By::Score => {
                Self::Values { min: Bound::parse_score(min)?, max: Bound::parse_score(max)? }
            }
            By::Lex => {
                Self::Values { min: Bound::parse_member(min)?, max: Bound::parse_member(max)? }
            }
        })
    }

    /// Returns the selected ranks, with `start <= end <= len`.
    pub(super) fn ranks(self, set: SortedSet<'_>) -> Range<u64> {
        match self {
            Self::Indexes { start, stop, reverse } => {
                let len = set.len() as i64;
                let absolute = |index: i64| if index < 0 { index + len } else { index };
                let start = absolute(start).clamp(0, len);
                let end = absolute(stop).saturating_add(1).clamp(start, len);
                let (start, end) = if reverse { (len - end, len - start) } else { (start, end) };
                start as u64..end as u64
            }
            Self::Values { min, max } => {
                let start = min.rank(set, false);
                start..max.rank(set, true).max(start)
            }
        }
    }
}
