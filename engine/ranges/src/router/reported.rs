//! The states in which a router's watches have seen their latest replies.
//!
//! A query may reply differently without a write, as with a random number or a list of the keys of
//! a hash map. Its watcher returns only with the digest of its last reply, and the state of that
//! tells whether the key has been written since.

use std::collections::BTreeMap;

use crate::wire::{Step, Version, item_digest};

/// A watcher whose reply was forgotten may get one that no write has caused.
const GENERATION_MAX: usize = 8192;

#[derive(Debug, Default)]
pub(super) struct Reported {
    /// The newer generation comes first.
    generations: [BTreeMap<u128, Version>; 2],
}

impl Reported {
    pub(super) fn insert(&mut self, step: &Step, digest: u128, version: Version) {
        let [newer, older] = &mut self.generations;
        if newer.len() == GENERATION_MAX {
            *older = std::mem::take(newer);
        }
        newer.insert(id_of(step, digest), version);
    }

    pub(super) fn get(&self, step: &Step, digest: u128) -> Option<Version> {
        let id = id_of(step, digest);
        self.generations.iter().find_map(|generation| generation.get(&id).copied())
    }
}

fn id_of(step: &Step, digest: u128) -> u128 {
    item_digest(&step.key, &step.input).wrapping_add(digest)
}
