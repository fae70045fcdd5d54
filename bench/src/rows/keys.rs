//! The keys that a row uses.

use std::ops::Range;
use std::sync::Arc;

use crate::error::BenchError;
use crate::load::{Keys, Routing, SLOTS, Target, key, slot};

/// The number of groups for which pairs are chosen: the default for three nodes with one core each.
pub(crate) const GROUPS: usize = 6;
/// The size of a block of spare keys. The blocks follow the keys that a fill writes, because a
/// counter needs a key that holds no other value.
const BLOCK_KEYS: u64 = 1000;
const CONTENDED_KEYS: usize = 4;

/// A choice of keys. The two keys of a pair are in different groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeySet {
    All,
    /// The keys that the first endpoint leads.
    OneLeader,
    /// Pairs that no two clients share.
    OwnPairs,
    /// The same, of spare keys.
    OwnCounterPairs,
    /// All ordered pairs of four keys.
    ContendedPairs,
    /// The block of spare keys with this index.
    Counters(u64),
    /// One pair from the block of spare keys with this index.
    OnePair(u64),
}

impl KeySet {
    /// Returns the key numbers. A fill writes the first `count` keys.
    pub(super) fn resolve(self, count: u64, target: &Target) -> Result<Keys, BenchError> {
        let block = |index: u64| count + index * BLOCK_KEYS;
        Ok(match self {
            Self::All => Keys::First(count),
            Self::OneLeader => led_by_first(count, target)?,
            Self::OwnPairs => Keys::PrivatePairs(disjoint_pairs(0..count, &group_of)),
            Self::OwnCounterPairs => {
                Keys::PrivatePairs(disjoint_pairs(count..2 * count, &group_of))
            }
            Self::ContendedPairs => Keys::SharedPairs(contended_pairs(&group_of)),
            Self::Counters(index) => Keys::Listed((block(index)..block(index + 1)).collect()),
            Self::OnePair(index) => Keys::SharedPairs([first_pair(block(index))].into()),
        })
    }
}

fn led_by_first(count: u64, target: &Target) -> Result<Keys, BenchError> {
    let Routing::Slots(leaders) = &target.routing else { return Ok(Keys::First(count)) };
    let led = Vec::from_iter((0..count).filter(|number| leaders[slot(&key(*number))] == 0));
    if led.is_empty() {
        let leader = target.endpoints[0];
        return Err(BenchError::Usage(format!("{leader} leads no key; raise --keys")));
    }
    Ok(Keys::Listed(led.into()))
}

/// Returns the key number `first`, and the next one that is in another group.
pub(crate) fn first_pair(first: u64) -> [u64; 2] {
    contended_pairs(&|offset| group_of(first + offset))[0].map(|offset| first + offset)
}

/// Returns the group of a key number in a new cluster, counted from 0.
fn group_of(number: u64) -> usize {
    slot(&key(number)) * GROUPS / SLOTS
}

/// Returns pairs of keys in different groups. No key is in two pairs.
fn disjoint_pairs(numbers: Range<u64>, group_of: &dyn Fn(u64) -> usize) -> Arc<[[u64; 2]]> {
    let pairs = (numbers.start..numbers.end - 1).step_by(2).map(|first| [first, first + 1]);
    pairs.filter(|[first, second]| group_of(*first) != group_of(*second)).collect()
}

/// Returns every ordered pair of a few keys, each of which is in another group.
fn contended_pairs(group_of: &dyn Fn(u64) -> usize) -> Arc<[[u64; 2]]> {
    let mut keys: Vec<u64> = Vec::new();
    for number in 0..BLOCK_KEYS {
        let is_new = keys.iter().all(|key| group_of(*key) != group_of(number));
        if is_new && keys.len() < CONTENDED_KEYS {
            keys.push(number);
        }
    }
    let pairs = keys.iter().flat_map(|first| keys.iter().map(|second| [*first, *second]));
    pairs.filter(|[first, second]| first != second).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_span_two_groups() {
        let group_of = |number| number as usize / 3;
        assert_eq!(*disjoint_pairs(0..11, &group_of), [[2, 3], [8, 9]]);
        let contended = contended_pairs(&group_of);
        assert_eq!(contended.len(), 12);
        assert!(contended.iter().flatten().all(|key| [0, 3, 6, 9].contains(key)));
    }
}
