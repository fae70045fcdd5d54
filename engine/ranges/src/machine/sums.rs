//! The sizes and checksums of a replica's items.
//!
//! The checksum of a set of items is the sum of their hashes, so a write updates it without reading
//! the others. The paths of a replica are divided into *buckets*, each of which starts at a *fence*
//! and has its own sums. Fences differ between replicas, but the sums of all buckets do not.

use std::io;
use std::iter::Peekable;

use serde::ser::SerializeTuple;
use serde::{Deserialize, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::rewrite::has_named_value;
use crate::keys::{Space, parse_path};
use crate::limits::ROW_OVERHEAD_BYTES;
use crate::plant::Plant;
use crate::view::View;
use crate::wire::{self, take_stored};

/// Describes a set of items of one space.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Sum {
    bytes: u64,
    items: u64,
    #[serde(with = "postcard::fixint::le")]
    hash: u64,
    /// The items with a named value. It is only a statistic, which nothing verifies or compares.
    #[serde(skip)]
    named: u64,
}

impl PartialEq for Sum {
    fn eq(&self, other: &Self) -> bool {
        (self.bytes, self.items, self.hash) == (other.bytes, other.items, other.hash)
    }
}

/// Describes a set of items, by their spaces. Release 0.1.3 reads the first number of a stored
/// bucket, the size of its rows, as the weight of a sample.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Sums([Sum; Space::REPLICATED.len()]);

/// The sums of this many spaces are always stored, and the later ones up to the last with items.
const STORED_SPACES_MIN: usize = 3;

impl Serialize for Sums {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let is_used = |sum: &Sum| *sum != Sum::default();
        let more = self.0[STORED_SPACES_MIN..].iter().rposition(is_used).map_or(0, |last| last + 1);
        let mut tuple = serializer.serialize_tuple(STORED_SPACES_MIN + more)?;
        self.0[..STORED_SPACES_MIN + more]
            .iter()
            .try_for_each(|sum| tuple.serialize_element(sum))?;
        tuple.end()
    }
}

/// What the change of one item removes from the sums of its space, and what it adds.
#[derive(Clone, Copy)]
pub(super) struct Replacement {
    space: Space,
    old: Sum,
    new: Sum,
}

impl Sum {
    fn add(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.items = self.items.saturating_add(other.items);
        self.hash = self.hash.wrapping_add(other.hash);
        self.named = self.named.saturating_add(other.named);
    }

    /// A wrong item leaves a wrong hash behind, which the next verification finds.
    fn subtract(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_sub(other.bytes);
        self.items = self.items.saturating_sub(other.items);
        self.hash = self.hash.wrapping_sub(other.hash);
        self.named = self.named.saturating_sub(other.named);
    }
}

impl Replacement {
    #[inline]
    pub(super) fn new(space: Space, path: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) -> Self {
        let seed = xxh3_64_with_seed(path, 0);
        let sum = |value: &[u8]| Sum {
            bytes: (ROW_OVERHEAD_BYTES + path.len() + value.len()) as u64,
            items: 1,
            hash: xxh3_64_with_seed(value, seed),
            named: has_named_value(space, value).into(),
        };
        Self { space, old: old.map(sum).unwrap_or_default(), new: new.map(sum).unwrap_or_default() }
    }

    pub(super) fn space(&self) -> Space {
        self.space
    }

    /// Returns whether the item exists neither before nor after.
    pub(super) fn is_empty(&self) -> bool {
        self.old.items == 0 && self.new.items == 0
    }
}

impl Sums {
    /// Returns the value of a bucket. If it has named values, their numbers follow all sums.
    pub(super) fn encode(&self) -> Vec<u8> {
        match self.0.map(|sum| sum.named) {
            named if named == [0; _] => wire::encode(self),
            named => wire::encode(&(self.0, named)),
        }
    }

    pub(super) fn decode(mut stored: &[u8]) -> io::Result<Self> {
        let mut sums = Self::default();
        for (index, sum) in sums.0.iter_mut().enumerate() {
            if index < STORED_SPACES_MIN || !stored.is_empty() {
                *sum = take_stored(&mut stored)?;
            }
        }
        for sum in &mut sums.0 {
            sum.named = wire::take(&mut stored).unwrap_or(0);
        }
        Ok(sums)
    }

    pub(super) fn named_in(&self, space: Space) -> u64 {
        self.0[index(space)].named
    }

    #[inline]
    pub(super) fn items_in(&self, space: Space) -> u64 {
        self.0[index(space)].items
    }

    #[inline]
    pub(super) fn bytes_in(&self, space: Space) -> u64 {
        self.0[index(space)].bytes
    }

    pub(super) fn of_item(space: Space, path: &[u8], value: &[u8]) -> Self {
        let mut sums = Self::default();
        sums.replace(&Replacement::new(space, path, None, Some(value)));
        sums
    }

    #[inline]
    pub(super) fn replace(&mut self, Replacement { space, old, new }: &Replacement) {
        self.0[index(*space)].add(*new);
        self.0[index(*space)].subtract(*old);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|sum| sum.bytes).fold(0, u64::saturating_add)
    }

    pub(super) fn items(&self) -> u64 {
        self.0.iter().map(|sum| sum.items).fold(0, u64::saturating_add)
    }

    /// Returns the part for one space.
    pub(super) fn only(&self, space: Space) -> Self {
        let mut sums = Self::default();
        sums.0[index(space)] = self.0[index(space)];
        sums
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, other)| sum.add(other));
    }

    pub(super) fn subtract(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, other)| sum.subtract(other));
    }

    /// Fails unless the items that were `found` from the path `start` on have these sums.
    pub(super) fn require(&self, found: &Self, start: &[u8]) -> io::Result<()> {
        if self == found || Plant::SumsNotVerified.is_enabled() {
            return Ok(());
        }
        let message = format!(
            "the items from key \"{}\" on do not match their checksum: {} were written, and {} \
             were read",
            parse_path(start).0.escape_ascii(),
            self.items(),
            found.items()
        );
        Err(io::Error::new(io::ErrorKind::InvalidData, message))
    }
}

#[inline]
fn index(space: Space) -> usize {
    let is_after_buckets = space as usize > Space::Buckets as usize;
    space as usize - Space::Rows as usize - usize::from(is_after_buckets)
}

/// Reads the items of some spaces from `start` to `end`, and returns their sums.
pub(super) fn measure(
    view: View<'_>,
    spaces: &[Space],
    start: &[u8],
    end: Option<&[u8]>,
) -> io::Result<Sums> {
    let mut sums = Sums::default();
    for space in spaces {
        for item in view.range(*space, start, end) {
            let (path, value) = item?;
            sums.add(&Sums::of_item(*space, &path, &value));
        }
    }
    Ok(sums)
}

/// Reads the items from `start` to `end`, and divides them into buckets. Each has at most `bytes`,
/// or only one path. The first fence is `start`.
pub(super) fn divide(
    view: View<'_>,
    start: &[u8],
    end: Option<&[u8]>,
    bytes: u64,
) -> io::Result<Vec<(Vec<u8>, Sums)>> {
    let mut spaces =
        Space::REPLICATED.map(|space| (space, view.range(space, start, end).peekable()));
    let (mut buckets, mut current) = (Vec::new(), (start.to_vec(), Sums::default()));
    let mut previous = Vec::new();
    while let Some((space, items)) = lowest(&mut spaces) {
        let Some((path, value)) = items.next().transpose()? else { break };
        let item = Sums::of_item(*space, &path, &value);
        if current.1.items() > 0 && current.1.bytes() + item.bytes() > bytes && path > previous {
            buckets.push(std::mem::replace(&mut current, (path.clone(), Sums::default())));
        }
        current.1.add(&item);
        previous = path;
    }
    buckets.push(current);
    Ok(buckets)
}

/// Returns the space whose next item is an error, or else has the lowest path.
fn lowest<I: Iterator<Item = io::Result<(Vec<u8>, Vec<u8>)>>>(
    spaces: &mut [(Space, Peekable<I>)],
) -> Option<&mut (Space, Peekable<I>)> {
    let heads = spaces.iter_mut().enumerate().filter_map(|(index, (_, items))| {
        Some((items.peek()?.as_ref().ok().map(|(path, _)| path), index))
    });
    let (_, index) = heads.min()?;
    Some(&mut spaces[index])
}
