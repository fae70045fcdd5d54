//! The entries of a packed sorted set.
//!
//! An entry is the member's length, the score's length (one byte each), the member and the score.
//! An integer is stored as its significant bytes after zigzag encoding, little-endian. For a member
//! that is an integer, the top bit of the length is set. A score of 8 bytes is a little-endian
//! double, and a shorter one is an integer.

use std::ops::Range;

use crate::kv::partition::types::set::index::Entry;
use crate::kv::partition::types::set::member::{Member, Scored};
use crate::kv::partition::types::set::packed;
use crate::resp::number::{Decimal, parse_i64};

const INTEGER_MEMBER: u8 = 0x80;

/// Integers below this magnitude are exact as scores, and fit in 7 bytes.
const INTEGER_SCORE_LIMIT: f64 = (1u64 << 53) as f64;

/// One stored entry.
pub(super) struct PackedEntry<'a> {
    /// The entry's offsets within the entries.
    pub(super) offsets: Range<usize>,
    is_integer: bool,
    member: &'a [u8],
    score: &'a [u8],
}

impl<'a> PackedEntry<'a> {
    pub(super) fn member(&self) -> Member<'a> {
        match self.is_integer {
            true => Member::Integer(Decimal::new(integer(self.member))),
            false => Member::Bytes(self.member),
        }
    }

    pub(super) fn score(&self) -> f64 {
        self.score.try_into().map_or_else(|_| integer(self.score) as f64, f64::from_le_bytes)
    }

    pub(super) fn scored(&self) -> Scored<'a> {
        (self.member(), self.score())
    }

    /// Returns whether this entry sorts before that score and member.
    pub(super) fn is_before(&self, member: &[u8], score: f64) -> bool {
        let own = self.score();
        own < score || (own == score && *self.member() < *member)
    }
}

/// Returns the entries of a packed page.
pub(super) fn entries(page: &[u8]) -> impl Iterator<Item = PackedEntry<'_>> {
    let (entries, mut end) = (packed::entries(page), 0);
    std::iter::from_fn(move || {
        let start = end;
        let (&[member_len, score_len], rest) = entries[start..].split_first_chunk()?;
        let (member, rest) = rest.split_at((member_len & !INTEGER_MEMBER).into());
        let score = &rest[..score_len.into()];
        end += 2 + member.len() + score.len();
        let is_integer = member_len & INTEGER_MEMBER != 0;
        Some(PackedEntry { offsets: start..end, is_integer, member, score })
    })
}

/// Returns the rank and entry of `member`.
pub(super) fn find<'a>(page: &'a [u8], member: &[u8]) -> Option<(u64, PackedEntry<'a>)> {
    let number = parse_i64(member);
    (0..).zip(entries(page)).find(|(_, entry)| match number {
        Some(number) => entry.is_integer && integer(entry.member) == number,
        None => !entry.is_integer && entry.member == member,
    })
}

/// Encodes an entry. The member must be short enough for a packed collection.
pub(crate) fn encode(member: &[u8], score: f64) -> Entry {
    let mut entry = Entry::from(&[member.len() as u8, size_of::<f64>() as u8]);
    match parse_i64(member) {
        Some(number) => entry[0] = INTEGER_MEMBER | append_integer(number, &mut entry),
        None => entry.extend_from_slice_copy(member),
    }
    if score.abs() < INTEGER_SCORE_LIMIT && (score as i64) as f64 == score {
        entry[1] = append_integer(score as i64, &mut entry);
    } else {
        entry.extend_from_slice_copy(&score.to_le_bytes());
    }
    entry
}

/// Appends an integer and returns its length.
fn append_integer(number: i64, entry: &mut Entry) -> u8 {
    let zigzag = ((number << 1) ^ (number >> 63)) as u64;
    let len = 8 - zigzag.leading_zeros() as usize / 8;
    entry.extend_from_slice_copy(&zigzag.to_le_bytes()[..len]);
    len as u8
}

fn integer(bytes: &[u8]) -> i64 {
    let zigzag = bytes.iter().rev().fold(0, |word, &byte| (word << 8) | u64::from(byte));
    (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)
}
