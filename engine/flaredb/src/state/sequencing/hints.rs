//! A node's table of contended keys. It only directs work: correctness rests on the locks.
//!
//! Of two anchors the lower one wins, so clients whose keys overlap end up at the same sequencer.

use std::cmp::Ordering;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::kv::hash;
use crate::slots::{SLOTS, slot_of};

/// How long a hint lasts, in milliseconds. It is renewed after half of that.
const TTL_MS: u64 = 5000;
/// Keys share this many entries of the table. A new hint evicts that of another key.
const KEY_ENTRIES: usize = 1 << 16;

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
    /// It is not slot 0, which is that of scripts without keys.
    pub(crate) const LOWEST: Self = Self(1);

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
        let rank = |anchor: &Self| anchor.0.wrapping_sub(Self::LOWEST.0).wrapping_mul(40_503);
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for Anchor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// What a hint is about. Node messages carry it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Subject {
    /// The hash of a key.
    Key(u32),
    /// A slot. Only runs with many slots follow its hint.
    Slot(u16),
}

impl Subject {
    pub(crate) fn of_key(key: &[u8]) -> Self {
        Self::Key(hash(0, key) as u32)
    }

    /// Returns its index in the table, and a fingerprint that tells it from others with that index.
    fn entry(self) -> (usize, u16) {
        match self {
            Self::Key(hash) => (hash as usize % KEY_ENTRIES, (hash >> 16) as u16),
            Self::Slot(slot) => (KEY_ENTRIES + usize::from(slot % SLOTS), 0),
        }
    }
}

/// Directs the runs on some subjects to the queue of an anchor. Node messages carry it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hint {
    pub(crate) anchor: Anchor,
    /// An anchor that gives way even if it is lower.
    pub(crate) replaces: Option<Anchor>,
    pub(crate) subjects: Vec<Subject>,
}

#[derive(Debug, Default)]
pub(crate) struct Hints {
    /// An entry has the low 32 bits of its time, then a fingerprint and an anchor of 16 bits each.
    /// Allocated at the first hint.
    table: OnceLock<Box<[AtomicU64]>>,
    /// The time of the latest hint, in Unix milliseconds.
    latest_ms: AtomicU64,
}

impl Hints {
    /// The anchor of a subject and the age of that hint, unless it has expired.
    fn get(&self, subject: Subject, unix_ms: u64) -> Option<(Anchor, u64)> {
        let (index, fingerprint) = subject.entry();
        let word = self.table.get()?[index].load(Relaxed);
        let age = (unix_ms as i32).wrapping_sub((word >> 32) as i32).unsigned_abs().into();
        let is_valid = word != 0 && (word >> 16) as u16 == fingerprint && age < TTL_MS;
        is_valid.then_some((Anchor(word as u16), age))
    }

    /// Returns whether all hints have expired.
    pub(crate) fn is_empty(&self, unix_ms: u64) -> bool {
        unix_ms.abs_diff(self.latest_ms.load(Relaxed)) >= TTL_MS
    }

    /// Returns the lowest anchor of these subjects, if one of them is contended.
    pub(crate) fn anchor_of(&self, subjects: &[Subject], unix_ms: u64) -> Option<Anchor> {
        subjects.iter().filter_map(|subject| Some(self.get(*subject, unix_ms)?.0)).min()
    }

    /// Returns whether a hint would be new, lower, or due for its renewal.
    pub(crate) fn is_needed(&self, subject: Subject, anchor: Anchor, unix_ms: u64) -> bool {
        self.get(subject, unix_ms)
            .is_none_or(|(old, age)| anchor < old || anchor == old && age > TTL_MS / 2)
    }

    /// Returns whether a subject's hint has missed its renewal and is about to expire.
    pub(crate) fn is_overdue(&self, subject: Subject, unix_ms: u64) -> bool {
        self.get(subject, unix_ms).is_some_and(|(_, age)| age > TTL_MS * 3 / 4)
    }

    /// Stores a hint, except for the subjects that have a lower anchor.
    pub(crate) fn apply(&self, Hint { anchor, replaces, subjects }: &Hint, unix_ms: u64) {
        let entries = 0..KEY_ENTRIES + usize::from(SLOTS);
        let table = self.table.get_or_init(|| entries.map(|_| AtomicU64::new(0)).collect());
        let gives_way = |(old, _)| *anchor <= old || Some(old) == *replaces;
        for subject in subjects.iter().filter(|it| self.get(**it, unix_ms).is_none_or(gives_way)) {
            let (index, fingerprint) = subject.entry();
            table[index]
                .store(unix_ms << 32 | u64::from(fingerprint) << 16 | u64::from(anchor.0), Relaxed);
        }
        self.latest_ms.store(unix_ms, Relaxed);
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
        let [a, b, same_entry] = [7, 8, 7 + KEY_ENTRIES as u32].map(Subject::Key);
        let hint = |anchor, subjects| Hint { anchor, replaces: None, subjects };
        hints.apply(&hint(low, vec![a, Subject::Slot(u16::MAX)]), 100);
        hints.apply(&hint(high, vec![a, b]), 200);
        assert_eq!(
            [a, b, same_entry].map(|subject| hints.anchor_of(&[subject], 300)),
            [Some(low), Some(high), None]
        );
        assert_eq!(hints.anchor_of(&[b, a], 300), Some(low));
        assert_eq!([300, TTL_MS].map(|now| hints.is_needed(a, low, now)), [false, true]);
        assert_eq!(hints.anchor_of(&[b, a], 100 + TTL_MS), Some(high));
    }
}
