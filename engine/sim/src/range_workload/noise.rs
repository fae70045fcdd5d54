//! Makes a service differ between its calls, its nodes and its starts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ranges::Rows;

use crate::rng::Rng;

/// A source of random numbers that all nodes of a run share, so that no two calls get the same. It
/// has a seed only so that a failure can be replayed.
pub(super) struct Noise {
    state: Arc<AtomicU64>,
    /// Each start of a node is a new release of the service, with another effect.
    release: u64,
}

impl Noise {
    pub(super) fn new(seed: u64) -> Self {
        Self { state: Arc::new(seed.into()), release: 0 }
    }

    /// Returns the noise for a node that starts.
    pub(super) fn next_release(&self) -> Self {
        Self { state: Arc::clone(&self.state), release: self.random() }
    }

    /// Stores a row that no request reads.
    pub(super) fn store(&self, rows: &mut Rows<'_>) {
        rows.put("noise", [self.release, self.random()].map(u64::to_le_bytes).as_flattened());
    }

    fn random(&self) -> u64 {
        Rng::new(self.state.fetch_add(1, Relaxed)).next()
    }
}
