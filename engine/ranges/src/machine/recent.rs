//! The keys that a replica has recently written. A read of several ranges needs to know that its
//! keys have not changed, and equal values do not show that. This state is not replicated.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use xxhash_rust::xxh3::xxh3_64;

use crate::sync::lock;
use crate::wire::{Claim, Mode};

/// A reader's two rounds may be this many writes apart.
const WRITES_MAX: usize = 4096;

/// The index of an entry, and the hash of a key that it has written.
type Write = (u64, u64);

/// The part that read views share. It may be ahead of them, which only makes them more cautious.
#[derive(Debug)]
pub(super) struct History(Mutex<Writes>);

#[derive(Debug)]
struct Writes {
    latest: VecDeque<Write>,
    /// Any key may have been written up to this index.
    floor: u64,
}

pub(super) struct RecentWrites {
    history: Arc<History>,
    /// The writes of the running call of `apply`.
    unpublished: Vec<Write>,
}

impl RecentWrites {
    pub(super) fn new(applied: u64) -> Self {
        let writes = Writes { latest: VecDeque::new(), floor: applied };
        Self { history: Arc::new(History(Mutex::new(writes))), unpublished: Vec::new() }
    }

    pub(super) fn history(&self) -> &Arc<History> {
        &self.history
    }

    #[inline]
    pub(super) fn add(&mut self, index: u64, key: &[u8]) {
        self.unpublished.push((index, xxh3_64(key)));
    }

    pub(super) fn add_all_keys(&mut self, index: u64) {
        lock(&self.history.0).floor = index;
    }

    /// Call it before a read can see the writes.
    pub(super) fn publish(&mut self) {
        if !self.unpublished.is_empty() {
            let writes = &mut *lock(&self.history.0);
            writes
                .forget((writes.latest.len() + self.unpublished.len()).saturating_sub(WRITES_MAX));
            writes.latest.extend(self.unpublished.drain(..));
        }
    }

    /// Frees the memory, so that an idle range keeps none.
    pub(super) fn shrink(&mut self) {
        self.publish();
        let writes = &mut *lock(&self.history.0);
        writes.forget(usize::MAX);
        (writes.latest, self.unpublished) = Default::default();
    }
}

impl Writes {
    /// Drops up to `count` of the oldest writes.
    fn forget(&mut self, count: usize) {
        let last = self.latest.drain(..count.min(self.latest.len())).next_back();
        self.floor = last.map_or(self.floor, |(index, _)| index.max(self.floor));
    }
}

impl History {
    /// Returns true only if no entry after `index` has written a key of the claims.
    pub(super) fn is_unchanged_since(&self, index: u64, claims: &[Claim]) -> bool {
        let mut hashes = Vec::from_iter(claims.iter().map(|claim| xxh3_64(&claim.key)));
        hashes.sort_unstable();
        let has_span = claims.iter().any(|claim| matches!(claim.mode, Mode::Span(_)));
        let writes = lock(&self.0);
        let mut later = writes.latest.iter().rev().take_while(|(at, _)| *at > index);
        writes.floor <= index
            && !later.any(|(_, hash)| has_span || hashes.binary_search(hash).is_ok())
    }
}
