//! A node's table of contended slots. It only directs work: correctness rests on the locks.
//!
//! Of two anchors the lower one wins, so clients whose keys overlap end up at the same sequencer.

use std::cmp::Ordering;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::slots::{SLOTS, slot_of};

/// How long a hint lasts, in milliseconds. It is renewed after half of that.
const TTL_MS: u64 = 5000;

/// A slot that names a queue of contended work. The queue is on the node that leads its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u16")]
pub(crate) struct Anchor(u16);

impl From<u16> for Anchor {
    fn from(slot: u16) -> Self {
        Self(slot % SLOTS)
    }
}

impl Anchor {
    pub(crate) const LOWEST: Self = Self(0);

    pub(crate) fn slot(self) -> u16 {
        self.0
    }

    /// The core of its queue, modulo the node's number of cores.
    pub(crate) fn core(self) -> usize {
        self.0.into()
    }

    /// Returns a key in its slot that ends with `suffix`.
    pub(crate) fn key(self, suffix: &[u8]) -> Bytes {
        // A CRC of 16 bits maps the last two bytes of a key one to one, but they may be braces.
        static TAGS: OnceLock<Vec<[u8; 2]>> = OnceLock::new();
        let tags = TAGS.get_or_init(|| {
            let mut tags = vec![[0; 2]; SLOTS as usize];
            for tag in (0..=u16::MAX).map(u16::to_le_bytes).filter(|tag| !tag.contains(&b'}')) {
                tags[usize::from(slot_of(&tag))] = tag;
            }
            tags
        });
        [b"{", &tags[usize::from(self.0)][..], b"}", suffix].concat().into()
    }
}

/// A fixed permutation of the slots, so that the lowest anchors are not all in the first group.
impl Ord for Anchor {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |anchor: &Self| anchor.0.wrapping_mul(40_503);
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for Anchor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// For each slot, the time of its hint in Unix milliseconds, and the anchor in the low 16 bits.
/// Allocated at the first hint.
#[derive(Debug, Default)]
pub(crate) struct Hints(OnceLock<Box<[AtomicU64]>>);

impl Hints {
    /// The anchor of a slot and the age of that hint, unless it has expired.
    fn get(&self, slot: u16, unix_ms: u64) -> Option<(Anchor, u64)> {
        let word = self.0.get()?.get(usize::from(slot))?.load(Relaxed);
        let age = unix_ms.abs_diff(word >> 16);
        (word != 0 && age < TTL_MS).then_some((Anchor(word as u16), age))
    }

    /// Returns the anchor for a run on these slots, if one of them is contended.
    pub(crate) fn anchor_of(&self, slots: &[u16], unix_ms: u64) -> Option<Anchor> {
        slots.iter().filter_map(|slot| Some(self.get(*slot, unix_ms)?.0)).min()
    }

    /// Returns whether a hint would be new, lower, or due for its renewal.
    pub(crate) fn is_needed(&self, slot: u16, anchor: Anchor, unix_ms: u64) -> bool {
        self.get(slot, unix_ms)
            .is_none_or(|(old, age)| anchor < old || anchor == old && age > TTL_MS / 2)
    }

    /// Directs the slots to `anchor`, except those that have a lower one.
    pub(crate) fn set(&self, slots: &[u16], anchor: Anchor, unix_ms: u64) {
        let table = self.0.get_or_init(|| (0..SLOTS).map(|_| AtomicU64::new(0)).collect());
        let yields = |slot: &&u16| self.get(**slot, unix_ms).is_none_or(|(old, _)| anchor <= old);
        for word in slots.iter().filter(yields).filter_map(|slot| table.get(usize::from(*slot))) {
            word.store(unix_ms << 16 | u64::from(anchor.0), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_anchor_has_keys_in_its_slot() {
        for slot in 0..SLOTS {
            assert_eq!(slot_of(&Anchor::from(slot).key(b"}{x}")), slot);
        }
    }

    #[test]
    fn the_lower_anchor_wins_until_it_expires() {
        let (hints, mut anchors) = (Hints::default(), [1, 2].map(Anchor::from));
        anchors.sort();
        let [low, high] = anchors;
        hints.set(&[7, u16::MAX], low, 100);
        hints.set(&[7, 8], high, 200);
        assert_eq!(
            [7, 8, 9].map(|slot| hints.anchor_of(&[slot], 300)),
            [Some(low), Some(high), None]
        );
        assert_eq!(hints.anchor_of(&[8, 7], 300), Some(low));
        assert_eq!([300, TTL_MS].map(|now| hints.is_needed(7, low, now)), [false, true]);
        assert_eq!(hints.anchor_of(&[8, 7], 100 + TTL_MS), Some(high));
    }
}
