//! Makes a service differ between its runs, its nodes and its starts.

use std::hash::{BuildHasher, RandomState};

use ranges::Rows;

/// The part of a service that no seed determines. It changes no size, so a run stays reproducible.
pub(super) struct Noise {
    /// Each start of a node is a new release of the service, with another effect.
    release: u64,
}

impl Default for Noise {
    fn default() -> Self {
        Self { release: random() }
    }
}

impl Noise {
    /// Stores a row that no request reads.
    pub(super) fn store(&self, rows: &mut Rows<'_>) {
        rows.put("noise", [self.release, random()].map(u64::to_le_bytes).as_flattened());
    }
}

fn random() -> u64 {
    RandomState::new().hash_one(())
}
