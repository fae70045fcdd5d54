//! Small sets of integers.
//!
//! Page 0 is the width of an integer in bytes (2, 4 or 8), then the integers in ascending order,
//! little-endian. The width grows when a member needs it.

use super::packed;
use crate::kv::partition::types::{CollectionMut, Pages, PagesMut};

/// The most members of an integer set.
pub(crate) const MEMBERS_MAX: u64 = 512;

/// A view of an integer set.
#[derive(Clone, Copy)]
pub(crate) struct Integers<'a> {
    width: usize,
    bytes: &'a [u8],
}

impl<'a> Integers<'a> {
    /// Reads page 0. The empty page of a new set has width 0.
    pub(super) fn new(page: &'a [u8]) -> Self {
        let (&width, bytes) = page.split_first().unwrap_or((&0, &[]));
        Self { width: width.into(), bytes }
    }

    pub(super) fn len(self) -> usize {
        self.bytes.len().checked_div(self.width).unwrap_or(0)
    }

    pub(super) fn at(self, rank: usize) -> i64 {
        let mut word = [0; 8];
        word[8 - self.width..].copy_from_slice(&self.bytes[rank * self.width..][..self.width]);
        i64::from_le_bytes(word) >> (64 - 8 * self.width)
    }

    pub(super) fn iter(self) -> impl Iterator<Item = i64> {
        (0..self.len()).map(move |rank| self.at(rank))
    }

    /// Returns the rank of `value`, or as an error the rank that it would get.
    pub(super) fn search(self, value: i64) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.at(middle).cmp(&value) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }
}

/// Inserts `value` at the rank that [`Integers::search`] returned.
pub(super) fn insert(pages: &mut CollectionMut<'_>, rank: usize, value: i64) {
    let old = Integers::new(pages.view().page(0));
    let width = old.width.max(width_of(value));
    if width > old.width {
        let mut page = smallvec::SmallVec::<u8, 64>::from(&[width as u8]);
        old.iter().for_each(|member| page.extend_from_slice_copy(&member.to_le_bytes()[..width]));
        packed::reset(pages, &page);
    }
    packed::insert_bytes(pages, 1 + rank * width, &value.to_le_bytes()[..width]);
}

pub(super) fn remove(pages: &mut CollectionMut<'_>, rank: usize) {
    let width = Integers::new(pages.view().page(0)).width;
    packed::remove_bytes(pages, 1 + rank * width..1 + (rank + 1) * width);
}

pub(crate) fn width_of(value: i64) -> usize {
    if i16::try_from(value).is_ok() {
        2
    } else if i32::try_from(value).is_ok() {
        4
    } else {
        8
    }
}
