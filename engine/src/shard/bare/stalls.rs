//! The inputs of a simulated shard that concern slow work.

use raft_core::{NodeId, Storage, Tick};

use super::BareShard;
use crate::api::slice::SliceLength;

impl<S: Storage> BareShard<S> {
    /// Ends each time slice after `steps` entries and reads, and leaves the rest for later turns.
    /// By default slices are unlimited.
    pub fn limit_slices(&mut self, steps: u32) {
        self.shard.limits = self.shard.limits.with_slice(SliceLength::Steps(steps));
    }

    /// Reports that `node` is alive at tick `at`, although it may be silent. Call it for a busy
    /// notice, and for each connected peer before time advances to `at` after a stall of half
    /// an election timeout.
    pub fn peer_busy(&mut self, node: NodeId, at: Tick) {
        self.shard.peer_busy(node, at);
    }
}
