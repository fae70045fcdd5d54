//! Chooses the key at which a transaction commits. The keys of that range need no locks, so it
//! should be the one that most transactions write.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::claims::Entry;
use crate::range_table::RangeTable;
use crate::wire::Mode;

const SLOTS: usize = 4096;
/// All counts are halved after this many writes, so a slot that shares its count adds little.
const PERIOD: usize = SLOTS / 4;
/// A lower key is chosen only if it is written this many times as often. Routers then rarely
/// disagree about two keys, which would make their transactions wait for each other.
const RATIO_MIN: u32 = 4;

/// Counts the recent writes of transactions by the hashes of their keys. Counting conflicts
/// instead would forget a key as soon as it needs no lock.
#[derive(Debug, Default)]
pub(super) struct Contention {
    counts: Vec<u16>,
    writes: usize,
}

impl Contention {
    /// Counts the writes of a transaction, and returns its commit key.
    pub(super) fn choose(&mut self, entries: &[Entry], table: &RangeTable) -> Option<Bytes> {
        let last = entries.last()?.key();
        self.counts.resize(SLOTS, 0);
        for entry in entries.iter().filter(|entry| entry.claim.mode == Mode::Exclusive) {
            self.add(entry.key());
        }
        let count = |key: &Bytes| u32::from(self.counts[slot(key)]);
        let keys = entries.iter().map(Entry::key);
        let highest = keys.clone().map(count).max()?;
        let hot = keys.rev().find(|key| RATIO_MIN * (count(key) + 1) > highest)?;
        // The last key saves a request with an ID one call.
        Some(if table.owner(hot) == table.owner(last) { last } else { hot }.clone())
    }

    fn add(&mut self, key: &[u8]) {
        self.counts[slot(key)] += 1;
        self.writes += 1;
        if self.writes == PERIOD {
            self.writes = 0;
            self.counts.iter_mut().for_each(|count| *count /= 2);
        }
    }
}

fn slot(key: &[u8]) -> usize {
    xxh3_64(key) as usize % SLOTS
}
